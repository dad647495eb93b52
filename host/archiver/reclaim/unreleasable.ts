/**
 * The online bytes that no release will free, by reason.
 *
 * A small volume is read completely. For a large one, the copy cursors and the rescan keep a sample
 * in `arc.unreleasable`. A file's chance to be in it is its size divided by the *unit*, a fixed
 * part of the data device. So it has every large file, and its length is bounded.
 *
 * Invariants
 *   - the sample has only inode numbers, and each count inspects those files again
 *   - the choice depends only on inode number and size, so all agents and passes agree on it
 *   - nothing here decides whether a file is copied or released
 */
import { START } from '../state/cursor.js';
import { unexpired } from '../state/file_pins.js';
import { STATE } from '../state/keys.js';
import type { Context } from '../store/context.js';
import type { FileView } from '../store/inspect.js';
import { VIEW_PARTS, inspectRow } from '../store/inspect.js';
import { isGatewayScratch } from '../volume/gateway.js';
import type { Row } from '../volume/row.js';
import { isNamedFile } from '../volume/row.js';
import { readRows } from '../volume/row_pages.js';
import { isQuarantined } from '../volume/state_paths.js';
import type { InodeStat, Volume } from '../volume/volume.js';
import { BLOCK_BYTES } from '../volume/volume.js';
import { allocatedIn, hidesAllocated } from './prealloc.js';

const UNITS_PER_DEVICE = 500;
/** At this length, the sample loses the files that no longer belong in it. */
const SAMPLE_MAX = 2 * UNITS_PER_DEVICE;
const EXACT_INODES_MAX = 2000;
/** 2^32 divided by the golden ratio, which spreads consecutive inode numbers evenly. */
const SPREAD = 2654435769n;

export const NOTHING_UNRELEASABLE = { gatewayUploadBytes: 0, noCopyBytes: 0, neverBytes: 0,
  pinnedBytes: 0, quarantineBytes: 0 };
export type Unreleasable = typeof NOTHING_UNRELEASABLE;

/** @param view null for a file that `inspect` ignores @returns null if nothing keeps it online */
export function whyUnreleasable(row: Row, view: FileView | null, nowMs: number):
keyof Unreleasable | null {
  if (view === null) {
    const [path] = isNamedFile(row.posix) ? row.paths : [];
    return path !== undefined && isQuarantined(path) ? 'quarantineBytes' : null;
  }
  if (view.paths.every(isGatewayScratch)) return 'gatewayUploadBytes';
  if (view.placement.copies.length === 0) return 'noCopyBytes';
  if (!view.placement.release) return 'neverBytes';
  return unexpired(view.pins, nowMs).length > 0 ? 'pinnedBytes' : null;
}

const isSampled = (ino: bigint, bytes: number, unitBytes: number): boolean =>
  bytes > unitBytes * Number(BigInt.asUintN(32, ino * SPREAD)) / 2 ** 32;

const unitOf = async (volume: Volume): Promise<number> =>
  Math.ceil((await volume.space()).totalBytes / UNITS_PER_DEVICE);

const readSample = async ({ state }: Context): Promise<bigint[]> =>
  (await state.get(STATE.unreleasable))?.inos ?? [];

/** @returns the files that belong in a sample, without those that cannot be read */
async function examine(ctx: Context, inos: readonly bigint[], unitBytes: number):
Promise<Map<bigint, { reason: keyof Unreleasable; bytes: number }>> {
  const found = new Map<bigint, { reason: keyof Unreleasable; bytes: number }>();
  for await (const read of readRows(ctx, inos, { ...VIEW_PARTS, extents: hidesAllocated })) {
    const reason = read.tryJudge((row) => whyUnreleasable(row, inspectRow(ctx, row), ctx.now()));
    const bytes = read.tryJudge(allocatedIn) ?? 0;
    if (reason && isSampled(read.ino, bytes, unitBytes)) found.set(read.ino, { reason, bytes });
  }
  return found;
}

/** @returns null if there are too many */
async function allInos(volume: Volume): Promise<bigint[] | null> {
  const { committedSeq } = await volume.stat();
  const inos = new Set<bigint>();
  for (const index of [volume.inodes(START, committedSeq), volume.recentInodes(committedSeq)]) {
    for await (const { ino } of index) if (inos.add(ino).size > EXACT_INODES_MAX) return null;
  }
  return [...inos];
}

export async function countUnreleasable(ctx: Context):
Promise<Unreleasable & { estimated: boolean }> {
  const all = await allInos(ctx.volume);
  const unitBytes = all === null ? await unitOf(ctx.volume) : 0;
  const found = await examine(ctx, all ?? await readSample(ctx), unitBytes);

  const sums = { estimated: all === null, ...NOTHING_UNRELEASABLE };
  // A small file also stands for those that were not chosen.
  for (const { reason, bytes } of found.values()) sums[reason] += Math.max(bytes, unitBytes);
  return sums;
}

/**
 * Adds those of a walk's files that belong in the sample. It reads one inode per unit of online
 * data. A file that an error or another agent's write leaves out returns with the next rescan.
 */
export async function addToSample(ctx: Context, files: ReadonlyMap<bigint, InodeStat>):
Promise<void> {
  if (files.size === 0) return;

  const unitBytes = await unitOf(ctx.volume);
  const chosen = [...files].flatMap(([ino, { size, onlineBlocks, offlineBlocks }]) => {
    // What is neither online nor offline can be preallocated.
    const bytesMax = Math.max(onlineBlocks * BLOCK_BYTES, size - offlineBlocks * BLOCK_BYTES);
    return isSampled(ino, bytesMax, unitBytes) ? ino : [];
  });
  const found = await examine(ctx, chosen, unitBytes);
  if (found.size === 0) return;

  const known = await readSample(ctx);
  let inos = [...new Set([...known, ...found.keys()])];
  if (inos.length === known.length) return;

  if (inos.length > SAMPLE_MAX) inos = [...(await examine(ctx, inos, unitBytes)).keys()];
  await ctx.state.set(STATE.unreleasable, { inos: inos.slice(0, SAMPLE_MAX) });
}
