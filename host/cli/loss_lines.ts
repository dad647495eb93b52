/**
 * The loss lines of a repair's report: `repair` prints them, and `archive restore` reads them back.
 *
 * Invariant: a path survives both directions byte for byte. Quotes, backslashes, control characters
 * and bytes that are not UTF-8 are written as `\xNN`, so that a name cannot forge a line or a path.
 */
import type { ListedLoss } from '../archiver.js';
import { LOSSES } from '../tools/repair/losses.js';
import type { ArchivePart, Loss, NamedInode } from '../tools/repair/losses.js';
import { decodePath, encodePath, escapePath } from '../env/os/path_bytes.js';

const LINE = /^([a-z+-]+): inode (\d+)((?: '[^']*')*)(.*)$/;
const ARCHIVE_PARTS: Record<ArchivePart, string> = {
  record: 'its archive record may be lost', ledger: 'archive ledger', state: 'archive state',
};

const quoted = (path: Buffer): string =>
  `'${escapePath(decodePath(path)).replaceAll("'", '\\x27')}'`;

const unescaped = (text: string): Buffer => Buffer.concat(text.split(/\\x([0-9a-f]{2})/)
  .map((part, i) => (i % 2 === 0 ? encodePath(part) : Buffer.from(part, 'hex'))));

const bytesOf = ({ paths, paths_base64: encoded }: NamedInode): Buffer[] =>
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

function lossesOfText(text: string): ListedLoss[] | null {
  const losses = text.split(/\r?\n/).flatMap((line): ListedLoss[] => {
    const [, kind = '', ino, paths = '', rest = ''] = LINE.exec(line) ?? [];
    if (!Object.hasOwn(LOSSES, kind)) return [];
    const newPath = /^(?: \(name unknown\))? is now '([^']*)'/.exec(rest)?.[1];
    return [{
      kind, ino: Number(ino), newPath: newPath === undefined ? null : unescaped(newPath),
      paths: paths.split("'").filter((_, i) => i % 2 === 1).map(unescaped),
      inodeRanges: kind !== 'unknown' ? []
        : Array.from(rest.matchAll(/(\d+)-(\d+)/g), ([, a, b]) => [Number(a), Number(b)]),
    }];
  });
  return losses.length > 0 || /^The volume (is|was|can be) /m.test(text) ? losses : null;
}

function lossesOfJson(text: string): ListedLoss[] | null {
  try {
    return (JSON.parse(text) as { losses: Loss[] }).losses.filter(({ ino }) => ino !== 0)
      .map((loss) => ({
        kind: loss.kind, ino: loss.ino, paths: bytesOf(loss),
        newPath: loss.newPath === undefined ? null : Buffer.from(loss.newPath),
        inodeRanges: [...loss.inodeRanges ?? []].map(([first, last]) => [first, last]),
      }));
  } catch {
    return null;
  }
}

/** The losses in the output of `repair`, with or without `--json`; null for any other text. */
export function parseLosses(report: Buffer): ListedLoss[] | null {
  const text = decodePath(report);
  return text.trimStart().startsWith('{') ? lossesOfJson(text) : lossesOfText(text);
}
