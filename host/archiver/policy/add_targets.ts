/**
 * Adds targets to the text of a policy.
 *
 * Invariants
 *   - the text is only inserted into, so its comments and layout stay
 *   - the result is parsed, and accepted only if it differs from the original as intended
 *   - a rule that keeps some files off a target on purpose does not get the new ones
 */
import { isDeepStrictEqual } from 'node:util';
import type * as Yaml from 'yaml';
import { archiveLibs } from '../../env/load_archive_libs.js';
import { parsePolicy } from './parser.js';
import type { Policy } from './policy.js';

export interface NewTarget {
  name: string;
  /** The keys of the target in the policy. */
  fields: Record<string, string | readonly string[] | undefined>;
}

export interface ExtendedPolicy {
  text: string;
  /** The numbers, from 1, of the rules that require copies, but none on the new targets. */
  skippedRules: number[];
}

interface Insertion {
  offset: number;
  text: string;
}

const startOf = (node: unknown): number => (node as Yaml.Node).range?.[0] ?? 0;
const endOf = (node: unknown): number => (node as Yaml.Node).range?.[1] ?? 0;

/** The lines of a target in block style, without indentation. */
export function targetLines({ name, fields }: NewTarget): string[] {
  return [`${name}:`, ...Object.entries(fields).filter(([, value]) => value !== undefined)
    .map(([key, value]) => `  ${key}: ${JSON.stringify(value)}`)];
}

/** Appends to a block collection, after the line of its last value. */
function afterBlock(text: string, block: Yaml.YAMLMap | Yaml.YAMLSeq, lines: readonly string[]):
Insertion {
  const indent = ' '.repeat(startOf(block) - text.lastIndexOf('\n', startOf(block)) - 1);
  const lineEnd = text.indexOf('\n', endOf(block) - 1);

  return { offset: lineEnd < 0 ? text.length : lineEnd,
    text: lines.map((line) => `\n${indent}${line}`).join('') };
}

function targetInsertions(text: string, node: unknown, added: readonly NewTarget[]): Insertion[] {
  if (!archiveLibs().yaml.isMap(node)) return [];
  if (node.flow !== true) return [afterBlock(text, node, added.flatMap(targetLines))];

  return [{ offset: endOf(node.items.at(-1)?.value),
    text: added.map(({ name, fields }) => `, ${name}: ${JSON.stringify(fields)}`).join('') }];
}

/** An alias gets none: it changes with the list that it refers to. */
function copiesInsertions(text: string, node: unknown, names: readonly string[]): Insertion[] {
  const { isScalar, isSeq } = archiveLibs().yaml;
  const more = names.map((name) => `, ${name}`).join('');
  if (isScalar(node)) {
    return [{ offset: startOf(node), text: '[' }, { offset: endOf(node), text: `${more}]` }];
  }
  if (!isSeq(node)) return [];

  return [node.flow === true ? { offset: endOf(node.items.at(-1)), text: more }
    : afterBlock(text, node, names.map((name) => `- ${name}`))];
}

function parseOrNull(text: string): Policy | null {
  try {
    return parsePolicy(Buffer.from(text), 'the policy');
  } catch {
    return null;
  }
}

/**
 * The new targets join each rule that names all present targets, and the last rule unless it
 * requires no copy.
 * @param policy the parsed `text`
 * @returns null if the layout of the text does not allow that
 */
export function addTargets(text: string, policy: Policy, added: readonly NewTarget[]):
ExtendedPolicy | null {
  const names = added.map(({ name }) => name);
  const extended = policy.rules.map(({ copies }, i) => copies.length > 0 &&
    (copies.length === policy.targets.length || i === policy.rules.length - 1));

  const doc = archiveLibs().yaml.parseDocument(text, { schema: 'failsafe' });
  const insertions = [...targetInsertions(text, doc.get('targets', true), added),
    ...extended.flatMap((isExtended, i) =>
      (isExtended ? copiesInsertions(text, doc.getIn(['rules', i, 'copies'], true), names) : []))];
  const result = insertions.sort((a, b) => b.offset - a.offset)
    .reduce((all, each) => all.slice(0, each.offset) + each.text + all.slice(each.offset), text);

  const next = parseOrNull(result);
  const specs = next?.targets.filter(({ name }) => names.includes(name)) ?? [];
  const rules = policy.rules.map((rule, i) =>
    ({ ...rule, copies: extended[i] === true ? [...rule.copies, ...names] : rule.copies }));
  const intended = { ...policy, targets: [...policy.targets, ...specs], rules };
  if (specs.length < names.length || !isDeepStrictEqual(next, intended)) return null;

  return { text: result, skippedRules: policy.rules.flatMap(({ copies }, i) =>
    (copies.length > 0 && extended[i] !== true ? i + 1 : [])) };
}
