/**
 * The file with the access keys of an S3 target.
 *
 * Invariants
 *   - keys come from this file only: never from the environment or a metadata service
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

const FILE_BYTES_MAX = 64 * 1024;
/** Names as the AWS tools, rclone, s3cmd and Garage write them, without case and separators. */
const NAMES: readonly [RegExp, keyof S3Keys][] = [
  [/^(?:aws)?(?:accesskey(?:id)?|keyid)$/, 'accessKeyId'],
  [/^(?:aws)?secret(?:access)?key$/, 'secretAccessKey'],
  [/^(?:aws)?sessiontoken$/, 'sessionToken'],
];
const FORMAT = "expected the lines 'aws_access_key_id = ID' and 'aws_secret_access_key = SECRET'";

function fieldOf(name: string): keyof S3Keys | undefined {
  const plain = name.toLowerCase().replace(/^export\s/, '').replace(/[^a-z]/g, '');
  return NAMES.find(([pattern]) => pattern.test(plain))?.[1];
}

/** Without quotes, a trailing comment, or the comma of JSON. */
function valueOf(text: string): string {
  return text.replace(/\s[#;].*/, '').trim().replace(/^(["'])(.*)\1,?$/, '$2').trim();
}

type Assignment = [field: keyof S3Keys | undefined, value: string, lineNr: number];

function assignments(text: string): Assignment[] {
  const lines = text.split('\n').map((line, i) => ({ line: line.trim(), nr: i + 1 }))
    .filter(({ line }) => !/^(?:$|#|;\s|\[.*\]$)/.test(line));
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
    return [at < 0 || line.startsWith(';') ? undefined : fieldOf(line.slice(0, at)),
      valueOf(line.slice(at + 1)), nr];
  });
  const pair = /^([^\s:=]+):([^\s:]+)$/.exec(first.line);
  return others.length === 0 && named[0]?.[0] === undefined && pair !== null
    ? [['accessKeyId', pair[1] ?? '', first.nr], ['secretAccessKey', pair[2] ?? '', first.nr]]
    : named;
}

/** @returns the keys, or what is wrong with the file */
export function parseKeys(bytes: Uint8Array): S3Keys | string {
  const keys: Partial<S3Keys> = {};
  for (const [field, value, nr] of assignments(decodeSavedText(bytes))) {
    if (field === undefined || value === '') continue;
    if (!/^[!-~]+$/.test(value) || /^["']|["']$/.test(value)) {
      return `line ${nr}: the key has a space, an unmatched quote or a non-ASCII character`;
    }
    if ((keys[field] ?? value) !== value) {
      return `line ${nr}: a second set of keys; the file must hold only those of this target`;
    }
    keys[field] = value;
  }
  const { accessKeyId, secretAccessKey } = keys;
  if (accessKeyId === undefined) return `no access key id; ${FORMAT}`;
  if (secretAccessKey === undefined) return `no secret key; ${FORMAT}`;
  return { ...keys, accessKeyId, secretAccessKey };
}

/** @throws refused */
export async function readKeys(target: string, path: string, io: TargetIo): Promise<S3Keys> {
  const refuse = (why: string): TargetError =>
    new TargetError('refused', target, `keys file ${path}: ${why}`);
  try {
    // Opening a FIFO would block.
    if (!(await io.files.stat(path)).isFile()) throw refuse('not a regular file');
    const file = await io.files.open(path, 'r');
    try {
      const { mode, uid, size } = await file.stat();
      if ((mode & 0o077) !== 0) {
        throw refuse(`mode 0${(mode & 0o777).toString(8)} gives other users access; run chmod 600`);
      }
      if (uid !== 0 && uid !== io.uid()) {
        throw refuse(`owned by uid ${uid}; it must belong to root or to the agent's user`);
      }
      if (size > FILE_BYTES_MAX) throw refuse(`too large; ${FORMAT}`);
      const keys = parseKeys(await file.readFile());
      if (typeof keys === 'string') throw refuse(keys);
      return keys;
    } finally {
      await file.close();
    }
  } catch (e) {
    if (e instanceof TargetError) throw e;
    throw refuse(`${(e as Error).message.replace(/^\w+: ([^,]+),.*/s, '$1')}; every node that ` +
      'runs an agent needs this file');
  }
}
