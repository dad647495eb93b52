/**
 * What a punch or a zero range does to a file, transaction by transaction.
 *
 * `watchZeroing` reports each transaction in the tick in which it happens, and validates it against
 * the specification. A call may stop after any transaction, so each block of its range is either
 * done or unchanged. After success, all are done. Source: data.md 3 and 7.
 */
import { SEF_OFFLINE, SEF_UNWRITTEN } from '../../host/core/constants.js';
import type { InodeRec } from '../../host/fs/inode_item.js';
import { FALLOC_KEEP_SIZE, FALLOC_PUNCH_HOLE, FALLOC_ZEROING } from '../../host/fs/vfs.js';
import type { Op } from '../../host/mount/op.js';
import { MODE_WRITE } from '../../host/mount/op.js';
import type { Change, Layout } from './archive_steps.js';
import {
  dataContextOf, isOnline, offlineBlocks, readLayout, wrongBlock,
} from './archive_steps.js';
import type { SimMount } from './simmount.js';

const BLOCK = 4096;
export const ZEROING_MODES = [3, 3, 16, 17] as const;

/** The bytes `from .. to - 1` of a file. */
export interface Bytes {
  from: number;
  to: number;
}

interface Call extends Bytes {
  ino: number;
  punches: boolean;
  keepsSize: boolean;
}

export interface ZeroStep extends Change {
  call: Call;
  /** Blocks that had data, online or offline, and have none any more. */
  cleared: number[];
  /** The part of the range in the block that was rewritten. */
  edge: Bytes | null;
}

export interface ZeroWatcher {
  /** Whether any of these bytes is not zero before the step; null if a crash leaves it open. */
  hasData(ino: number, bytes: Bytes): boolean | null;
  step(s: ZeroStep): void;
  wrong(what: string): void;
}

interface Running {
  call: Call;
  rewritten: Set<number>;
  last: Layout | null;
}

/** The transaction that is being made in this tick. */
interface Open {
  running: Running;
  before: Layout;
  dataSeq: number;
  edgeBlock: number | null;
}

export function watchZeroing(m: SimMount, w: ZeroWatcher): void {
  const d = dataContextOf(m);
  const { cx: { hold }, inodes, writer } = d;
  const calls = watchCalls(m, w);
  let open: Open | null = null;

  const begin = hold.begin.bind(hold);
  hold.begin = (op) => {
    open = null;
    const running = calls.get(op);
    if (running !== undefined) {
      const lock = op.lockInode(running.call.ino, MODE_WRITE);
      const inode = inodes.read(lock, running.call.ino);
      open = { running, before: readLayout(d, lock, inode), dataSeq: inode.dataSeq,
        edgeBlock: null };
      if (inode.truncating) open.before = upTo(open.before, open.before.size);
    }
    begin(op);
  };

  const send = writer.send.bind(writer);
  writer.send = (ino, writes, ...rest) => {
    if (open?.running.call.ino === ino) {
      const blkno = (writes[0]?.offset ?? 0) / BLOCK;
      open.edgeBlock = [...open.before.blocks].find(([, p]) => p.blkno === blkno)?.[0] ?? -1;
    }
    return send(ino, writes, ...rest);
  };

  const update = hold.update.bind(hold);
  hold.update = (lock, inode) => {
    update(lock, inode);
    const ended = open;
    open = null;
    if (ended === null || !m.process.alive()) return;

    const after = readLayout(d, lock, inode);
    report(w, ended, inode, inode.truncating ? upTo(after, ended.before.size) : after);
  };
}

/** The extents past EOF of an unfinished truncate are as good as removed. */
function upTo(layout: Layout, size: number): Layout {
  return { ...layout, blocks: new Map([...layout.blocks].filter(([b]) => b * BLOCK < size)) };
}

function watchCalls(m: SimMount, w: ZeroWatcher): Map<Op, Running> {
  const { fs } = m.client;
  const calls = new Map<Op, Running>();
  const fallocate = fs.fallocate.bind(fs);
  fs.fallocate = (op, caller, ino, fh, mode, offset, len) => {
    const real = (): Promise<void> | undefined => fallocate(op, caller, ino, fh, mode, offset, len);
    if ((mode & FALLOC_ZEROING) === 0) return real();

    const call: Call = { ino, from: Number(offset), to: Number(offset) + Number(len),
      punches: (mode & FALLOC_PUNCH_HOLE) !== 0, keepsSize: (mode & FALLOC_KEEP_SIZE) !== 0 };
    const running: Running = { call, rewritten: new Set(), last: null };
    calls.set(op, running);
    try {
      return real()?.then(() => {
        const left = undone(running);
        if (left !== null && m.process.alive()) w.wrong(`${textOf(call)} succeeded: ${left}`);
      }).finally(() => calls.delete(op));
    } catch (e) {
      calls.delete(op);
      throw e;
    }
  };
  return calls;
}

function report(w: ZeroWatcher, { running, before, dataSeq, edgeBlock }: Open, stored: InodeRec,
  after: Layout): void {
  const { call } = running;
  const cleared = dataBlocks(before).filter((b) => !dataBlocks(after).includes(b));
  const edge = edgeBlock === null ? null : partIn(call, edgeBlock);
  const step = { call, before, after, cleared, edge };

  const changes = cleared.length > 0 || (edge !== null && w.hasData(call.ino, edge));
  const wrongSeq = stored.dataSeq !== (changes === true ? stored.metaSeq : dataSeq);
  const wrong = wrongChange(step) ?? wrongVersion(step, changes)
    ?? (changes !== null && wrongSeq ? `data seq ${dataSeq} became ${stored.dataSeq}` : null);
  if (wrong !== null) w.wrong(`${textOf(call)}: ${wrong}`);

  running.last = after;
  if (edgeBlock !== null) running.rewritten.add(edgeBlock);
  w.step(step);
}

export function textOf({ punches, ino, from, to }: Call): string {
  return `${punches ? 'punch' : 'zero range'} of inode ${ino}, ${from} to ${to}`;
}

function dataBlocks(layout: Layout): number[] {
  const written = [...layout.blocks].filter(([, place]) => isOnline(place)).map(([b]) => b);
  return [...written, ...offlineBeforeEof(layout)];
}

function offlineBeforeEof(layout: Layout): number[] {
  return [...offlineBlocks(layout)].filter((b) => b * BLOCK < layout.size);
}

function partIn({ from, to }: Bytes, block: number): Bytes {
  return { from: Math.max(from, block * BLOCK), to: Math.min(to, (block + 1) * BLOCK) };
}

function coveredBytes(range: Bytes, block: number): number {
  const { from, to } = partIn(range, block);
  return Math.max(0, to - from);
}

function wrongChange(step: ZeroStep): string | null {
  const { call, before, after, edge } = step;
  const maxSize = call.keepsSize ? before.size : Math.max(before.size, call.to);
  if (after.size < before.size || after.size > maxSize) return `the size became ${after.size}`;
  if (edge !== null && edge.to <= edge.from) return 'it wrote outside its range';

  return wrongBlock(step, (b, was, is) => {
    const isWhole = coveredBytes(call, b) === BLOCK;
    const wasOffline = offlineBeforeEof(before).length > 0;
    if (call.punches && wasOffline) {
      const hasNoRest = call.from <= b * BLOCK && call.to >= before.size && b * BLOCK < before.size;
      return (isWhole || hasNoRest) && is.blkno === 0;
    }
    if (call.punches) return isWhole && is.blkno === 0 && is.flags === 0;
    if (was.blkno !== 0) return isWhole && is.blkno === was.blkno && is.flags === SEF_UNWRITTEN;
    return coveredBytes(call, b) > 0 && is.flags === ((was.flags & SEF_OFFLINE) | SEF_UNWRITTEN);
  });
}

function wrongVersion({ before, after }: ZeroStep, changes: boolean | null): string | null {
  const isNew = after.version !== before.version;
  const offline = offlineBeforeEof(after).find((b) => b * BLOCK < before.size);
  if (isNew && offline !== undefined) return `a new version although block ${offline} is offline`;

  const mustBeNew = after.size !== before.size || changes;
  return mustBeNew === null || mustBeNew === isNew ? null
    : `data version ${before.version} became ${after.version}`;
}

/** What a call that has succeeded has left undone; null if nothing. */
function undone({ call, rewritten, last }: Running): string | null {
  if (last === null) return 'it had no transaction';

  const left = dataBlocks(last).filter((b) => coveredBytes(call, b) > 0 && !rewritten.has(b));
  return left.length === 0 ? null : `blocks ${left.join(' ')} are as they were`;
}
