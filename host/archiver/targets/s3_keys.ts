/**
 * The file with the access keys of an S3 target: a credentials or config file of the AWS CLI, or
 * the assignments, CSV or JSON that other tools write.
 *
 * Invariants
 *   - keys come from this file or its program: never from the environment or a metadata service
 *   - the file is a regular file that only its owner can access, and its owner is root or this user
 *   - no error quotes the file's contents
 */
import type { TargetIo } from '../../env/archive_io.js';
import { decodeSavedText } from '../../env/os/saved_text.js';
import { TargetError } from './target.js';

export interface S3Keys {
  accessKeyId: string;
  secretAccessKey: string;
  sessionToken?: string;
}

/** `command` is a `credential_process`. `warning` names a setting that has no effect. */
export type KeySource = (S3Keys & { warning?: string }) | { command: string[] };

type Field = keyof S3Keys | 'command';

interface Line {
  line: string;
  nr: number;
}

const FILE_BYTES_MAX = 64 * 1024;
/** Names as the AWS tools, rclone, s3cmd and Garage write them, without case and separators. */
const NAMES: readonly [RegExp, Field][] = [
  [/^(?:aws)?(?:accesskey(?:id)?|keyid)$/, 'accessKeyId'],
  [/^(?:aws)?secret(?:access)?key$/, 'secretAccessKey'],
  [/^(?:aws)?sessiontoken$/, 'sessionToken'],
  [/^credentialprocess$/, 'command'],
];
/** These need requests to STS, a sign-in service or a metadata service. */
const UNSUPPORTED = new RegExp('^(?:role_arn|source_profile|credential_source|login_session|'
  + 'web_identity_token_file|sso_(?:session|start_url|account_id|role_name))(?=\\s*[=:])', 'i');
const EXPORT_ADVICE =
  "use a profile with 'credential_process = aws configure export-credentials --profile NAME'";
const FORMAT = "expected the lines 'aws_access_key_id = ID' and 'aws_secret_access_key = SECRET'";

function fieldOf(name: string): Field | undefined {
  const plain = name.toLowerCase().replace(/^export\s/, '').replace(/[^a-z]/g, '');
  return NAMES.find(([pattern]) => pattern.test(plain))?.[1];
}

/** Without quotes, a trailing comment, or the comma of JSON. */
function valueOf(text: string): string {
  return text.replace(/\s[#;].*/, '').trim().replace(/^(["'])(.*)\1,?$/, '$2').trim();
}

/** Splits a command as a shell does, but expands nothing. @returns null if it is malformed */
function wordsOf(text: string): string[] | null {
  const word = /(?:[^\s'"\\\0]|\\[^\0]|'[^'\0]*'|"(?:[^"\\\0]|\\[^\0])*")+/g;
  const words = text.match(word)?.map((each) => each.replace(/\\(.)|'([^']*)'|"((?:[^"\\]|\\.)*)"/g,
    (_, escaped?: string, single?: string, double?: string) =>
      escaped ?? single ?? double?.replace(/\\(["\\])/g, '$1') ?? ''));
  return words === undefined || words[0] === '' || text.replace(word, '').trim() !== '' ? null
    : words;
}

/** By name. The lines before the first header have the empty name. */
function sectionsOf(text: string): Map<string, Line[]> {
  const isJson = /^[ \t[]*\{/m.test(text);
  let lines: Line[] = [];
  const sections = new Map([['', lines]]);
  for (const [i, line] of text.split('\n').map((each) => each.trim()).entries()) {
    const header = /^\[([^\]]*)\]\s*(?:[#;].*)?$/.exec(line)?.[1];
    if (isJson) {
      for (const [pair] of line.matchAll(/"[^"]*"\s*:\s*"[^"]*"/g)) {
        lines.push({ line: pair.replaceAll('\\/', '/'), nr: i + 1 });
      }
    } else if (header !== undefined) {
      const name = valueOf(header.replace(/^\s*profile\s+/, ''));
      sections.set(name, lines = sections.get(name) ?? []);
    } else if (!/^(?:$|#|;\s)/.test(line)) {
      lines.push({ line, nr: i + 1 });
    }
  }
  return sections;
}

export const profilesIn = (text: string): string[] => [...sectionsOf(text).keys()];

type Assignment = [field: Field | undefined, value: string, lineNr: number];

function assignments(lines: readonly Line[]): Assignment[] {
  const [first, ...others] = lines;
  if (first === undefined) return [];
  // The CSV file that the AWS console offers for download.
  for (const separator of [',', ';', '\t']) {
    const rows = lines.map(({ line, nr }) => ({ cells: line.split(separator), nr }));
    const header = rows.findIndex(({ cells }) => cells.map(fieldOf).includes('accessKeyId') &&
      cells.map(fieldOf).includes('secretAccessKey'));
    const columns = rows[header]?.cells.map(fieldOf);
    if (columns === undefined) continue;
    return rows.slice(header + 1).flatMap(({ cells, nr }) =>
      cells.map((cell, i): Assignment => [columns[i], valueOf(cell), nr]));
  }
  const named = lines.map(({ line, nr }): Assignment => {
    const at = line.search(/[=:]/);
    const field = at < 0 || line.startsWith(';') ? undefined : fieldOf(line.slice(0, at));
    return [field, field === 'command' ? line.slice(at + 1) : valueOf(line.slice(at + 1)), nr];
  });
  const pair = /^([^\s:=]+):([^\s:]+)$/.exec(first.line);
  return others.length === 0 && named[0]?.[0] === undefined && pair !== null
    ? [['accessKeyId', pair[1] ?? '', first.nr], ['secretAccessKey', pair[2] ?? '', first.nr]]
    : named;
}

/** @returns the source, or what is wrong with the settings */
function sourceOf(settings: readonly Assignment[]): KeySource | string {
  const found: Partial<Record<Field, string>> = {};
  for (const [field, value, nr] of settings) {
    if (field === undefined || value === '') continue;
    if (field !== 'command' && (!/^[!-~]+$/.test(value) || /^["']|["']$/.test(value))) {
      return `line ${nr}: the key has a space, an unmatched quote or a non-ASCII character`;
    }
    if ((found[field] ?? value) !== value) {
      return `line ${nr}: a second set of keys; give each set a [NAME] line, and select one with `
        + "'profile: NAME' in the policy";
    }
    found[field] = value;
  }
  const { command: text, ...keys } = found;
  const { accessKeyId, secretAccessKey } = keys;
  if (accessKeyId === undefined && text !== undefined) {
    const command = wordsOf(text);
    return command === null ? 'credential_process has an unmatched quote or no program'
      : { command };
  }
  if (accessKeyId === undefined) return `no access key id; ${FORMAT}`;
  if (secretAccessKey === undefined) return `no secret key; ${FORMAT}`;
  return { ...keys, accessKeyId, secretAccessKey };
}

function isKeys(source: KeySource | string): source is S3Keys {
  return typeof source !== 'string' && !('command' in source);
}

/**
 * @param profile without it, `default` applies if it has keys, and else the only set in the file
 * @returns the source of the keys, or what is wrong with the file
 */
export function parseKeys(bytes: Uint8Array, profile?: string): KeySource | string {
  const sections = sectionsOf(decodeSavedText(bytes));
  const named = sections.get(profile ?? 'default');
  if (named === undefined && profile !== undefined) {
    return `it has no section [${profile}] or [profile ${profile}]; correct profile in the policy`;
  }
  const all = [...sections.values()].flat();
  const lines = named !== undefined && (profile !== undefined ||
    assignments(named).some(([field, value]) => field !== undefined && value !== ''))
    ? named : all;
  const source = sourceOf(assignments(lines));
  // An archive that runs on the only access keys of its file must keep them.
  const only = sourceOf(assignments(all).filter(([field]) => field !== 'command'));
  if (profile === undefined && !isKeys(source) && isKeys(only)) {
    return { ...only, warning: 'its only access keys are used; to run a credential_process '
      + "instead, select its section with 'profile: NAME' in the policy" };
  }
  const [unsupported] = lines.flatMap(({ line, nr }) =>
    UNSUPPORTED.exec(line)?.map((name) => `line ${nr}: ${name} is not supported`) ?? []);
  if (unsupported === undefined) return source;
  // An archive that runs on the keys beside such a setting must keep running.
  return profile === undefined && isKeys(source)
    ? { ...source, warning: `${unsupported}, so the keys are used directly; ${EXPORT_ADVICE}` }
    : `${unsupported}; ${EXPORT_ADVICE}, and select it with profile in the policy`;
}

/** @throws refused */
export async function readKeys(target: string, path: string, io: TargetIo, profile?: string):
Promise<KeySource> {
  const refuse = (why: string): TargetError =>
    new TargetError('refused', target, `keys file ${path}: ${why}`);
  const parse = (bytes: Uint8Array): KeySource => {
    const keys = parseKeys(bytes, profile);
    if (typeof keys === 'string') throw refuse(keys);
    return keys;
  };
  const given = io.givenFiles?.get(path);
  if (given !== undefined) return parse(Buffer.from(given));
  try {
    // Opening a FIFO would block.
    if (!(await io.files.stat(path)).isFile()) throw refuse('not a regular file');
    const file = await io.files.open(path, 'r');
    try {
      const { mode, uid, size } = await file.stat();
      if ((mode & 0o077) !== 0) {
        throw refuse(
          `mode 0${(mode & 0o777).toString(8)} gives other users access; run chmod 600 on it`);
      }
      if (uid !== 0 && uid !== io.uid()) {
        throw refuse(`owned by uid ${uid}; it must belong to root or to the agent's user`);
      }
      if (size > FILE_BYTES_MAX) throw refuse(`too large; ${FORMAT}`);
      return parse(await file.readFile());
    } finally {
      await file.close();
    }
  } catch (e) {
    if (e instanceof TargetError) throw e;
    throw refuse(`${(e as Error).message.replace(/^\w+: ([^,]+),.*/s, '$1')}; every node that ` +
      'runs an agent needs this file');
  }
}
