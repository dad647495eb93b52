/**
 * The loss lines of a repair's report: `repair` prints them, and `archive restore` reads them back.
 *
 * Invariant: a path survives both directions byte for byte. Quotes, backslashes, control characters
 * and bytes that are not UTF-8 are written as `\xNN`, so that a name cannot forge a line or a path.
 */
import type { ListedLoss } from '../archiver.js';
import { LOSSES } from '../tools/repair/losses.js';
import type { ArchivePart, Loss, NamedInode, RemovedInode } from '../tools/repair/losses.js';
import { decodePath, encodePath, escapePath } from '../env/os/path_bytes.js';
import { asScoutfsError } from '../observe/errors.js';
import { UsageError } from './args.js';
import type { Chunks } from './input_records.js';
import { BAD_INPUT, badInput, jsonElements, readInput, splitRecords } from './input_records.js';

/** A loss has all names of its inode. */
const LOSS_BYTES_MAX = 128 << 20;
const LINE = /^([a-z+-]+): inode (\d+)((?: '[^']*')*)(.*)$/s;
/** The rules belong to no inode. */
const QUOTA_LINE = /^(quota): /;
const ARCHIVE_PARTS: Record<ArchivePart, string> = {
  record: 'its archive record may be lost', ledger: 'archive ledger', state: 'archive state',
};

const quoted = (path: Buffer): string =>
  `'${escapePath(decodePath(path)).replaceAll("'", '\\x27')}'`;

const unescaped = (text: string): Buffer => Buffer.concat(text.split(/\\x([0-9a-f]{2})/)
  .map((part, i) => (i % 2 === 0 ? encodePath(part) : Buffer.from(part, 'hex'))));

export const bytesOf = ({ paths, paths_base64: encoded }: NamedInode): Buffer[] =>
  encoded?.map((path) => Buffer.from(path, 'base64')) ?? paths.map((path) => Buffer.from(path));

export function inodeText(named: NamedInode): string {
  return `inode ${named.ino} ${bytesOf(named).map(quoted).join(' ') || '(name unknown)'}`;
}

export function lossLine(loss: Loss): string {
  const { kind, inodeRanges, newPath, restricted: was, archive } = loss;
  if (loss.ino === 0) return `${kind}: ${LOSSES[kind]}`;
  return [
    `${kind}: ${inodeText(loss)}`,
    inodeRanges && `may have lost entries for inodes ${
      inodeRanges.map((range) => range.join('-')).join(', ')}`,
    newPath && `is now ${quoted(Buffer.from(newPath))}`,
    archive && `(${ARCHIVE_PARTS[archive]})`,
    was && `(restricted; was ${was.uid}:${was.gid} ${was.mode.toString(8).padStart(4, '0')})`,
  ].filter((part) => part !== undefined).join(' ');
}

function inoOf(value: unknown): number {
  if (typeof value === 'number' && Number.isSafeInteger(value) && value >= 0) return value;
  throw badInput('a loss has an invalid inode number');
}

async function* lossesOfText(chunks: Chunks): AsyncGenerator<ListedLoss> {
  let isReport = false;
  for await (const record of splitRecords(chunks, 0x0a, LOSS_BYTES_MAX)) {
    const line = decodePath(record);
    const [, kind = '', ino = 0, paths = '', rest = ''] =
      LINE.exec(line) ?? QUOTA_LINE.exec(line) ?? [];
    isReport ||= Object.hasOwn(LOSSES, kind) || /^The volume (is|was|can be) /.test(line);
    if (!Object.hasOwn(LOSSES, kind)) continue;
    const newPath = /^(?: \(name unknown\))? is now '([^']*)'/.exec(rest)?.[1];
    yield {
      kind, ino: inoOf(Number(ino)), newPath: newPath === undefined ? null : unescaped(newPath),
      paths: paths.split("'").filter((_, i) => i % 2 === 1).map(unescaped),
      inodeRanges: kind !== 'unknown' ? []
        : Array.from(rest.matchAll(/(\d+)-(\d+)/g), ([, a, b]) => [Number(a), Number(b)]),
    };
  }
  if (!isReport) throw badInput('it has neither a loss nor a verdict');
}

/** The report of an earlier release has only the creation time, and no size. */
function removedOf(inode: RemovedInode): NonNullable<ListedLoss['removed']> {
  const { uid, gid, crtime, mtime = crtime, ctime = crtime, size = 1, project = 0 } = inode;
  return { uid, gid, size: BigInt(size), project: BigInt(project), crtime: BigInt(crtime),
    mtime: BigInt(mtime), ctime: BigInt(ctime) };
}

export function lossOfJson(loss: Loss): ListedLoss {
  try {
    return {
      kind: loss.kind, ino: inoOf(loss.ino), paths: bytesOf(loss),
      newPath: loss.newPath === undefined ? null : Buffer.from(loss.newPath),
      inodeRanges: [...loss.inodeRanges ?? []].map(([first, last]) => [first, last]),
      ...loss.permissions && { removed: removedOf(loss.permissions) },
    };
  } catch {
    throw badInput('a loss has an invalid inode number, path or range');
  }
}

/**
 * The losses in the output of `repair`, with or without `--json`.
 * @throws BAD_INPUT for any other text, possibly after some losses
 */
export async function* parseLosses(input: AsyncGenerator<Buffer, void>):
AsyncGenerator<ListedLoss> {
  let first = await input.next();
  while (first.value?.toString().trim() === '') first = await input.next();
  const head = first.value ?? Buffer.alloc(0);
  const chunks = (async function* () {
    yield head;
    yield* input;
  })();
  if (!head.toString().trimStart().startsWith('{')) {
    yield* lossesOfText(chunks);
    return;
  }
  for await (const element of jsonElements(chunks, 'losses', LOSS_BYTES_MAX)) {
    const loss = lossOfJson(element as Loss);
    if (loss.ino !== 0 || loss.kind === 'quota') yield loss;
  }
}

export async function* readLosses(path: string): AsyncGenerator<ListedLoss> {
  try {
    yield* parseLosses(readInput(path));
  } catch (e) {
    const { code, message } = asScoutfsError(e);
    if (code !== BAD_INPUT) throw e;
    throw new UsageError(
      `${escapePath(path)} is not a report: ${message}; give the whole output of the repair`);
  }
}
