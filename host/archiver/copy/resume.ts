/**
 * Lets the copy of a file with several segments continue after a kill, a restart or an outage.
 *
 * Until the file has its record, the ledger of each confirmed segment has a searchable note,
 *
 *   srch.arc.resume.HASH   {offset,length,at,sha256}
 *
 * where HASH identifies the file, its contents and all that the segments' headers must share.
 * The user's file is not changed. A note protects nothing: the sweep abandons its container like
 * any other that never got `done`. A crash can change the file meanwhile (`recheck.ts`).
 *
 * Invariant: a segment is reused only if its container is not `done`, `dead` or old enough to be
 * abandoned, and a target has just shown the object, to this agent or to the one that helps it.
 */
import { createHash } from 'node:crypto';
import { countOf, encodeJson, isOlder, sha256Of } from '../../observe/archive/stored.js';
import type { Copy } from '../state/ledger.js';
import { containerOfInode, containerTimeMs, countsForPolicy, ledgerPath, readLedgerOf }
  from '../state/ledger.js';
import type { Segment } from '../state/record.js';
import { ON_LEDGER } from '../state/xattrs.js';
import { unlessFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { probeCopy } from '../store/objects.js';
import type { Range } from '../targets/target.js';
import { getJson } from '../volume/volume.js';
import type { Candidate } from './candidate.js';

export interface Resumed {
  segment: Segment;
  /** Every target of the rule has it. */
  isComplete: boolean;
}

/** The name of the note on the ledgers of one copy. */
export async function resumeName(ctx: Context, c: Candidate, ranges: readonly Range[]):
Promise<string> {
  const { fsid } = await ctx.volume.stat();
  const { ino, version, generation, dataSeq, size, path } = c;
  const identity = encodeJson({ fsid, ino, version, generation, dataSeq, size, ranges,
    path: path.toString('latin1'), copies: [...c.copies].sort() });
  const hash = createHash('sha256').update(identity).digest('hex').slice(0, 32);
  return `${ON_LEDGER.resume.xattr}${hash}`;
}

export function encodeNote({ offset, length, at, sha256 }: Segment): Buffer {
  return encodeJson({ offset, length, at, sha256 });
}

/** @param isPresent may be omitted for a container whose copies were confirmed just now */
export async function notedSegment(ctx: Context, container: bigint, name: string, c: Candidate,
  isPresent?: (copy: Copy) => Promise<boolean>): Promise<Resumed | null> {
  if (isOlder(containerTimeMs(container), ctx.now(), ctx.tuning.abandonMs)) return null;
  await using file = await ctx.volume.openPath(ledgerPath(container));
  const note = file && await getJson(file, name);
  if (file === null || note === null) return null;
  const { done, dead, copies } = await readLedgerOf(file, container);
  if (done || dead !== null) return null;
  const present = new Set<string>();
  for (const copy of copies.filter((each) => countsForPolicy(each) && each.gaps.length === 0)) {
    if (await isPresent?.(copy) ?? true) present.add(copy.target);
  }
  if (present.size === 0) return null;
  return {
    segment: { offset: countOf(note['offset'], name), length: countOf(note['length'], name),
      container, at: countOf(note['at'], name), sha256: sha256Of(note['sha256'], name) },
    isComplete: c.copies.every((target) => present.has(target)),
  };
}

async function resumedFrom(ctx: Context, ino: bigint, name: string, c: Candidate):
Promise<Resumed | null> {
  const container = await containerOfInode(ctx.volume, ino);
  return container === null ? null : await notedSegment(ctx, container, name, c,
    async (copy) => await probeCopy(ctx, container, copy) === 'good');
}

/** The segments that earlier attempts have stored, by offset. */
export async function findResumed(ctx: Context, name: string, c: Candidate):
Promise<Map<number, Resumed>> {
  const found = new Map<number, Resumed>();
  for await (const ino of ctx.volume.search(name)) {
    // A segment whose ledger cannot be read is copied again.
    const resumed = await resumedFrom(ctx, ino, name, c).catch(unlessFatal(null));
    if (resumed !== null) found.set(resumed.segment.offset, resumed);
  }
  return found;
}
