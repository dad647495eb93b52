/**
 * Finds the bytes of a released file in another container, when its own has no good copy. A dump
 * from before a merge knows only the container that was deleted since.
 *
 * Invariant: a file gets a new record only with the SHA-256 of its present one, and after a target
 * has just shown each container of it.
 */
import { asScoutfsError } from '../../observe/errors.js';
import { forEachLimit } from '../../util/async.js';
import { findEarlier } from '../catalogue/earlier.js';
import { Lineage } from '../catalogue/lineage.js';
import { recordsOf } from '../catalogue/records.js';
import type { Copy } from '../state/ledger.js';
import { readLedger } from '../state/ledger.js';
import type { FileRecord, Segment } from '../state/record.js';
import {
  FAILED, createRecord, hasSameBytes, readRecords, recordFor, recordName,
} from '../state/record.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { describeFile, holds } from '../store/inspect.js';
import { confirmedCopies } from '../store/objects.js';

interface Stranded {
  inode: { ino: number; crtime: bigint; links: [] };
  path: Buffer | null;
  record: FileRecord;
  found?: Segment[];
}

/** Asks the targets once per container. */
class Shown {
  private readonly copies = new Map<bigint, Promise<Copy[]>>();

  constructor(private readonly ctx: Context) {}

  async hasAll(segments: readonly Segment[]): Promise<boolean> {
    for (const segment of segments) {
      const copies = this.copies.get(segment.container) ?? this.probe(segment.container);
      this.copies.set(segment.container, copies);
      if (!(await copies).some((copy) => holds(copy, segment))) return false;
    }
    return true;
  }

  private async probe(id: bigint): Promise<Copy[]> {
    const ledger = await readLedger(this.ctx.volume, id);
    return confirmedCopies(this.ctx, id, ledger?.copies ?? []);
  }
}

/** An error concerns only its file, which stays as it is. */
function forEachFile<T>(ctx: Context, items: readonly T[], work: (item: T) => Promise<void>):
Promise<void> {
  return forEachLimit(items, ctx.tuning.fileParallel, (item) => work(item).catch((e: unknown) => {
    if (isFatal(e)) throw e;
    ctx.stop.check();
    ctx.log.warn(`cannot look for another copy of a file: ${asScoutfsError(e).message}`);
  }));
}

async function searchCatalogue(ctx: Context, shown: Shown, files: readonly Stranded[]):
Promise<void> {
  const warn = (message: string): void => { ctx.stop.check(); ctx.log.warn(message); };
  const history = await Lineage.allTimelines(await ctx.catalogue.list());
  await findEarlier(history, files, { warn }, async (each, { inode }) => {
    for (const other of each.found === undefined ? recordsOf(inode) : []) {
      if (hasSameBytes(other, each.record) && await shown.hasAll(other.segments)) {
        each.found = other.segments;
      }
    }
    return each.found !== undefined;
  });
}

/** Can read the whole catalogue. @returns the files that got a new record */
export async function relocate(ctx: Context, inos: readonly bigint[]): Promise<Set<bigint>> {
  const { volume } = ctx;
  const [shown, moved, stranded] = [new Shown(ctx), new Set<bigint>(), [] as Stranded[]];
  await forEachFile(ctx, [...new Set(inos)], async (ino) => {
    await using file = await volume.open(ino);
    if (file?.posix.type !== 'file') return;
    const stat = await file.stat();
    const record = recordFor(await readRecords(file), stat);
    if (stat.offlineBlocks === 0 || record === null || await shown.hasAll(record.segments)) return;
    const [path = null] = await volume.paths(ino, 1);
    stranded.push({ inode: { ino: Number(ino), crtime: stat.crtimeNs, links: [] }, path, record });
  });
  if (stranded.length > 0) await searchCatalogue(ctx, shown, stranded);
  await forEachFile(ctx, stranded, async ({ inode, record, found: segments }) => {
    if (segments === undefined) return;
    await using file = await volume.open(BigInt(inode.ino));
    const now = file && recordFor(await readRecords(file), await file.stat());
    if (file === null || now === null || recordName(now) !== recordName(record)) return;
    const next = { ...now, generation: now.generation + 1, segments, was: undefined };
    if (!await createRecord(file, next)) return;
    moved.add(file.ino);
    await file.removeXattr(FAILED);
    ctx.log.warn(`${await describeFile(volume, file.ino)} had no good copy; found its data in `
      + `container ${segments[0]?.container}`);
  });
  return moved;
}
