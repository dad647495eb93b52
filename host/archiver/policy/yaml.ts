/**
 * Reads a YAML file as nodes that know their position, so that every error has a line and column.
 *
 * Invariants
 *   - all scalars are strings (the failsafe schema): `no` and `010` are not converted
 *   - aliases are followed only as the caller descends, and the number of visited nodes is
 *     limited, so an alias bomb costs no more than a plain file
 *   - messages quote the input only with control characters escaped
 */
import type * as Yaml from 'yaml';
import { archiveLibs } from '../../env/load_archive_libs.js';
import { decodeSavedText } from '../../env/os/saved_text.js';
import { ScoutfsError } from '../../observe/errors.js';
import { nearest } from './values.js';

const VISITS_MAX = 20_000;
/** A rule has about 25. Bounds the time for malformed input, where each token can be an error. */
const TOKENS_MAX = 40_000;
const DEPTH_MAX = 32;
const QUOTED_CHARS_MAX = 60;
const SCALAR_CHARS_MAX = 4096;
const QUOTE_HINT = 'a pattern that begins with *, ! or { needs quotes: "**/*.tmp"';

/** Escapes what a terminal would interpret or not show. */
function visible(text: string): string {
  return text.replace(/[\p{C}\p{Z}]/gu,
    (c) => c === ' ' ? c : `\\u{${(c.codePointAt(0) ?? 0).toString(16)}}`);
}

export function quote(text: string): string {
  const rest = text.length > QUOTED_CHARS_MAX ? '...' : '';
  return `'${visible(text.slice(0, QUOTED_CHARS_MAX))}${rest}'`;
}

export function policyError(fileName: string, message: string, data = {}): ScoutfsError {
  return new ScoutfsError('BAD_POLICY', 'EINVAL',
    { message: visible(`${fileName}: ${message}`), data });
}

class Source {
  readonly aliases = new Map<unknown, unknown>();
  visits = 0;

  constructor(readonly fileName: string, readonly text: string) {}

  error(offset: number, message: string): ScoutfsError {
    const lines = this.text.slice(0, offset).split('\n');
    const [line, column] = [lines.length, (lines.at(-1)?.length ?? 0) + 1];
    return policyError(this.fileName, `line ${line}, column ${column}: ${message}`,
      { line, column });
  }
}

/** A node of the document, with the key under which it was found. */
export class Value {
  private readonly node: unknown;
  private readonly offset: number;

  constructor(private readonly source: Source, readonly key: string, node: unknown,
    parentOffset: number) {
    this.offset = (node as Yaml.Node | null)?.range?.[0] ?? parentOffset;
    this.node = source.aliases.get(node) ?? node;
    if (++source.visits > VISITS_MAX) {
      throw this.error(`the policy expands to more than ${VISITS_MAX} values; simplify it`);
    }
  }

  error(message: string): ScoutfsError {
    return this.source.error(this.offset, message);
  }

  text(): string {
    if (!archiveLibs().yaml.isScalar(this.node) && this.node !== null) {
      throw this.error(`${this.key} must be a single value, not a list or mapping`);
    }
    const value = this.node?.value;
    const text = typeof value === 'string' ? value.trim() : '';
    if (text === '') throw this.error(`${this.key} has no value`);
    if (text.length > SCALAR_CHARS_MAX) {
      throw this.error(`${this.key} is longer than ${SCALAR_CHARS_MAX} characters`);
    }
    return text;
  }

  /** Converts a scalar. `expected` completes the sentence "KEY must be ...". */
  parse<T>(convert: (text: string) => T | null, expected: string): T {
    const text = this.text();
    const result = text.length > QUOTED_CHARS_MAX ? null : convert(text.replace(/\s+/g, ' '));
    if (result === null) throw this.error(`${this.key} must be ${expected}, not ${quote(text)}`);
    return result;
  }

  /** One of `words`, in any letter case. */
  choice<T extends string>(words: readonly T[], expected: string): T {
    return this.parse(
      (text) => words.find((word) => word.toLowerCase() === text.toLowerCase()) ?? null, expected);
  }

  /** A single value counts as a list of one. */
  items(key = this.key): Value[] {
    const nodes = archiveLibs().yaml.isSeq(this.node) ? this.node.items : [this.node];
    return nodes.map((node) => new Value(this.source, key, node, this.offset));
  }

  isMapping(): boolean {
    return archiveLibs().yaml.isMap(this.node);
  }

  entries(): [key: Value, value: Value][] {
    if (!archiveLibs().yaml.isMap(this.node)) {
      throw this.error(`${this.key} must be a mapping of the form 'key: value'`);
    }
    const seen = new Set<string>();
    return this.node.items.map((pair) => {
      const key = new Value(this.source, 'a key', pair.key, this.offset);
      const name = key.text();
      if (seen.has(name)) throw key.error(`duplicate key ${quote(name)}`);
      seen.add(name);
      return [key, new Value(this.source, name, pair.value, key.offset)];
    });
  }

  /** The entries of a mapping that may only have these keys. */
  fields<K extends string>(keys: readonly K[]): Partial<Record<K, Value>> {
    return Object.fromEntries(this.entries().map(([key, value]) => {
      if (keys.some((valid) => valid === value.key)) return [value.key, value];
      // Only the part before a colon is shown: the rest could be a misplaced secret.
      const [name = '', rest] = value.key.split(/[:=]/);
      if (rest !== undefined) throw key.error(`write ${quote(`${name.trim()}: `)} before a value`);
      throw key.error(`unknown key ${quote(name)} in ${this.key} (did you mean '${
        nearest(name, keys)}'?); valid keys: ${keys.join(', ')}`);
    })) as Partial<Record<K, Value>>;
  }
}

/** Refuses deep nesting and excessive length before the expensive part of the parser runs. */
function checkComplexity(source: Source): void {
  const { Lexer, Parser } = archiveLibs().yaml;
  const parser = new Parser();
  let tokens = 0;
  for (const lexeme of new Lexer().lex(source.text)) {
    if (++tokens > TOKENS_MAX) {
      throw source.error(parser.offset, `more than ${TOKENS_MAX} YAML tokens; simplify the policy`);
    }
    Array.from(parser.next(lexeme));
    if (parser.stack.length > DEPTH_MAX) throw source.error(parser.offset, 'nested too deeply');
  }
}

function syntaxMessage(source: Source, { code, message, pos }: Yaml.YAMLError): string {
  if (code === 'MULTIPLE_DOCS') return 'a policy is a single YAML document; remove the ---';
  if (code === 'TAB_AS_INDENT') return 'indent with spaces; YAML does not allow tabs';
  if (source.text.startsWith('```', pos[0])) return 'remove the ``` lines of Markdown';
  const hint = /[*!]/.test(source.text.slice(Math.max(0, pos[0] - 1), pos[1]));
  return `invalid YAML: ${message.slice(0, 200)}${hint ? `; ${QUOTE_HINT}` : ''}`;
}

/** The root of the document. @throws BAD_POLICY */
export function readYaml(bytes: Uint8Array, fileName: string): Value {
  const { yaml } = archiveLibs();
  // Text pasted from a web page has no-break spaces, which YAML does not take for white space.
  const source = new Source(fileName, decodeSavedText(bytes).replace(
    /^[ \u00a0-]*(?:[\w-]{1,32}:[ \u00a0]*)?/gm, (start) => start.replaceAll('\u00a0', ' ')));
  const binary = source.text.search(/(?![\t\n])\p{Cc}/u);
  if (binary >= 0) throw source.error(binary, 'control character; a policy is a YAML text file');
  checkComplexity(source);
  const doc = yaml.parseDocument(source.text,
    { schema: 'failsafe', prettyErrors: false, uniqueKeys: false, logLevel: 'error' });
  const problem = doc.errors[0] ?? doc.warnings[0];
  if (problem !== undefined) throw source.error(problem.pos[0], syntaxMessage(source, problem));
  const anchors = new Map<string, unknown>();
  yaml.visit(doc, { Node(_, node) {
    const offset = node.range?.[0] ?? 0;
    if (yaml.isAlias(node)) {
      if (!anchors.has(node.source)) throw source.error(offset, `unknown alias; ${QUOTE_HINT}`);
      source.aliases.set(node, anchors.get(node.source));
    } else if (yaml.isScalar(node) && String(node.value).includes('\ufffd')) {
      // Only in values: a comment may be in any encoding.
      throw source.error(offset, 'invalid UTF-8; save the file as UTF-8');
    }
    if (node.anchor !== undefined) anchors.set(node.anchor, node);
  } });
  if (doc.contents === null) {
    throw source.error(0, 'the policy is empty; the smallest is: targets: {near: {folder: /PATH}}');
  }
  return new Value(source, 'the policy', doc.contents, 0);
}
