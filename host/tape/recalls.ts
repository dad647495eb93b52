/**
 * The objects that were last read by range. They stay in the spool for the next process, so ranges
 * in any order within an object move the tape once.
 *
 * Invariant: a file gets its name here only after it has been checked and synced.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Range } from '../archiver.js';
import { removeFile, syncPath } from '../env/os/whole_file.js';
import type { TapeContext } from './context.js';
import { ifPresent, namesIn } from './files.js';
import type { Entry } from './object_index.js';
import { openCopy, shareFile } from './spool.js';

const RECALLS_KEPT = 2;
/** With a number, the file holds that many bytes from the start of the object, then its end. */
const RECALL_NAME = /^recall-([0-9a-f]{64})(?:-(\d+))?$/;

/** An open file, and the offset of the requested bytes in it. */
export interface OpenRange {
  fd: number;
  offset: number;
}

export function recallPath(ctx: TapeContext, entry: Entry): string {
  return join(ctx.config.spool, `recall-${entry.sha256}`);
}

/** Finds a range in what was salvaged from an object with bad blocks. */
export function openSalvaged(path: string, headBytes: number, entry: Entry,
  { offset, length }: Range): OpenRange | null {
  const fd = fs.openSync(path, 'r');
  const lostBytes = entry.size - fs.fstatSync(fd).size;
  if (offset + length <= headBytes) return { fd, offset };
  if (offset >= headBytes + lostBytes) return { fd, offset: offset - lostBytes };
  fs.closeSync(fd);
  return null;
}

export function openRecalled(ctx: TapeContext, entry: Entry, range: Range): OpenRange | null {
  const fd = openCopy(recallPath(ctx, entry), entry.size);
  if (fd !== null) return { fd, offset: range.offset };
  for (const name of namesIn(ctx.config.spool)) {
    const [, sha256, head] = RECALL_NAME.exec(name) ?? [];
    if (sha256 !== entry.sha256 || head === undefined) continue;
    const found =
      ifPresent(() => openSalvaged(join(ctx.config.spool, name), Number(head), entry, range));
    if (found !== null) return found;
  }
  return null;
}

/** Keeps the file at `path`, and evicts the oldest. @param headBytes null if it is complete */
export function keepRecalled(ctx: TapeContext, entry: Entry, path: string,
  headBytes: number | null): void {
  const kept = `${recallPath(ctx, entry)}${headBytes === null ? '' : `-${headBytes}`}`;
  syncPath(path);
  if (!shareFile(path, kept)) fs.renameSync(path, kept);
  const others = namesIn(ctx.config.spool).filter((name) => RECALL_NAME.test(name))
    .map((name) => join(ctx.config.spool, name)).filter((other) => other !== kept)
    .map((other) => ({ other, ms: ifPresent(() => fs.statSync(other).mtimeMs) ?? 0 }))
    .sort((a, b) => b.ms - a.ms);
  for (const { other } of others.slice(RECALLS_KEPT - 1)) removeFile(other);
}
