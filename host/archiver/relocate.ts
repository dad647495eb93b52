/**
 * Finds the bytes of a released file in another container, when its own has no good copy. A merge
 * leaves them in two places for a while, and an older dump knows only the place that was deleted.
 *
 * Invariant: a file gets a new record only with the SHA-256 of its present one, and after a target
 * has just shown each container of it.
 */
import { findEarlier } from './catalogue/earlier.js';
import { recordsOf } from './catalogue/records.js';
import type { Context } from './context.js';
import { describeFile, holds } from './inspect.js';
import { readLedger } from './ledger.js';
import type { Copy } from './ledger.js';
import { probeCopy } from './objects.js';
import type { FileRecord } from './record.js';
import { createRecord, hasSameBytes, readRecords, recordFor, recordName } from './record.js';
import { forEachLimit } from './tasks.js';

/** Files that share one search of the catalogue; bounds memory. */
export const RELOCATE_FILES_MAX = 100_000;

interface Stranded {
  inode: { ino: number; crtime: bigint; links: [] };
  path: Buffer | null;
  record: FileRecord;
}

/** Asks the targets once per container. */
class Shown {
  private readonly copies = new Map<bigint, Promise<Copy[]>>();

  constructor(private readonly ctx: Context) {}

  async hasAll({ segments }: FileRecord): Promise<boolean> {
    for (const segment of segments) {
      const copies = this.copies.get(segment.container) ?? this.probe(segment.container);
      this.copies.set(segment.container, copies);
      if (!(await copies).some((copy) => holds(copy, segment))) return false;
    }
    return true;
  }

  private async probe(id: bigint): Promise<Copy[]> {
    const shown: Copy[] = [];
    for (const copy of (await readLedger(this.ctx.volume, id))?.copies ?? []) {
      if (copy.bad === null && await probeCopy(this.ctx, id, copy) === 'good') shown.push(copy);
    }
    return shown;
  }
}

/** @returns the files that got a new record */
export async function relocate(ctx: Context, inos: readonly bigint[]): Promise<Set<bigint>> {
  const { volume, tuning } = ctx;
  const [shown, moved, stranded] = [new Shown(ctx), new Set<bigint>(), [] as Stranded[]];
  await forEachLimit([...new Set(inos)], tuning.fileParallel, async (ino) => {
    await using file = await volume.open(ino);
    if (file?.posix.type !== 'file') return;
    const stat = await file.stat();
    const record = recordFor(await readRecords(file), stat);
    if (stat.offlineBlocks === 0 || record === null || await shown.hasAll(record)) return;
    const [path = null] = await volume.paths(ino, 1);
    stranded.push({ inode: { ino: Number(ino), crtime: stat.crtimeNs, links: [] }, path, record });
  });
  if (stranded.length === 0) return moved;
  const found = new Map<Stranded, FileRecord>();
  const warn = (message: string): void => { ctx.stop.check(); ctx.log.warn(message); };
  await findEarlier(await ctx.catalogue.list(), stranded, { warn }, async (each, { inode }) => {
    for (const other of found.has(each) ? [] : recordsOf(inode)) {
      if (hasSameBytes(other, each.record) && await shown.hasAll(other)) found.set(each, other);
    }
    return found.has(each);
  });
  await forEachLimit([...found], tuning.fileParallel, async ([{ inode, record }, { segments }]) => {
    await using file = await volume.open(BigInt(inode.ino));
    const now = file && recordFor(await readRecords(file), await file.stat());
    if (file === null || now === null || recordName(now) !== recordName(record)) return;
    if (!await createRecord(file, { ...now, generation: now.generation + 1, segments })) return;
    moved.add(file.ino);
    ctx.log.warn(`${await describeFile(volume, file.ino)} had no good copy; found its data in `
      + `container ${segments[0]?.container}`);
  });
  return moved;
}
