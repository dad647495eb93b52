/**
 * The changes that archive operations make to the model, and their undo.
 *
 * Each transaction of such an operation is an ordinary change and may be lost. None writes in
 * place: a block is freed or newly allocated. Moved blocks keep their location, however. Data
 * written to the target after a move may appear in the source if both changes are lost.
 */
import type { ArchiveStep, Blocks } from '../lib/archive_steps.js';
import { offlineBlocks } from '../lib/archive_steps.js';
import type { Model, ModelInode } from './model.js';
import { BLOCK_BYTES } from './model.js';

type Undo = () => void;

export function together(undos: Undo[]): Undo {
  return () => { for (const undo of undos.reverse()) undo(); };
}

/** Makes the step's change in the model. */
export function applyStep(model: Model, s: ArchiveStep, inode: ModelInode, from: ModelInode | null):
Undo {
  const { call, file, staged, source } = s;
  const undos = [attributes(inode, s.file.after.version)];
  const setOffline = (): void => { inode.offline = offlineBlocks(file.after); };
  if (call.name === 'STAGE' && staged !== null) {
    undos.push(stage(model, inode, staged.range, staged.bytes));
  } else if (call.name === 'PUNCH_OFFLINE') {
    const left = offlineBlocks(file.after);
    undos.push(clear(model, inode, [...inode.offline].filter((b) => !left.has(b))));
  } else if (call.name === 'MOVE_BLOCKS' && from !== null && source !== null) {
    undos.push(attributes(from, source.after.version));
    const blocks = [...source.before.blocks.keys()].filter((b) => !source.after.blocks.has(b));
    const shift = call.toBlock - call.range.first;
    undos.push(move(model, from, inode, blocks, shift, file.after.size));
  } else if (call.name === 'SETATTR_MORE') {
    const { data } = inode;
    inode.crtimeSec = call.crtimeSec;
    inode.data = Buffer.alloc(call.size);
    undos.push(() => { inode.data = data; });
  }
  setOffline();
  for (const b of inode.offline) {
    if (file.after.blocks.get(b)?.blkno !== 0) (inode.reserved ??= new Set()).add(b);
  }
  return together(undos);
}

export function attributes(inode: ModelInode, version: ModelInode['version']): Undo {
  const { offline, version: before, crtimeSec } = inode;
  inode.version = version;
  return () => { Object.assign(inode, { offline, version: before, crtimeSec }); };
}

function stage(model: Model, inode: ModelInode, { first, last }: Blocks, bytes: Uint8Array): Undo {
  const data = Buffer.from(inode.data);
  const at = first * BLOCK_BYTES;
  const end = Math.min(data.length, (last + 1) * BLOCK_BYTES);
  data.set(bytes.subarray(0, end - at), at);
  return model.setData(inode, data, at, end);
}

/**
 * These blocks are zeros from now on.
 * @param staysMapped later writes go to the same device blocks, and may outlast the undo
 */
export function clear(model: Model, inode: ModelInode, blocks: readonly number[],
  staysMapped = false): Undo {
  const { data } = inode;
  const maybe = new Map(inode.maybe);
  const doubt = new Map(inode.doubt);
  const next = Buffer.from(data);
  for (const b of blocks) {
    next.subarray(b * BLOCK_BYTES, (b + 1) * BLOCK_BYTES).fill(0);
    inode.maybe.delete(b);
    inode.doubt.delete(b);
  }
  model.contents(inode, next);
  return () => {
    inode.data = data;
    for (const b of blocks) {
      const alts = [...maybe.get(b) ?? [], ...staysMapped ? inode.maybe.get(b) ?? [] : []];
      restore(inode.maybe, b, alts.length > 0 ? alts : undefined);
      restore(inode.doubt, b, doubt.get(b));
    }
  };
}

function move(model: Model, from: ModelInode, to: ModelInode, blocks: readonly number[],
  shift: number, size: number): Undo {
  const ungrow = grow(model, to, size);
  const { data } = to;
  const next = Buffer.from(data);
  for (const b of blocks) {
    const part = from.data.subarray(b * BLOCK_BYTES, (b + 1) * BLOCK_BYTES);
    const place = next.subarray((b + shift) * BLOCK_BYTES, (b + shift + 1) * BLOCK_BYTES);
    place.fill(0);
    place.set(part.subarray(0, place.length));
    // Bytes past EOF of the source are zeroed first.
    restore(to.maybe, b + shift, from.maybe.get(b)?.map((alt) => cut(alt, part.length)));
    restore(to.doubt, b + shift, from.doubt.get(b)?.map((alt) => cut(alt, part.length)));
  }
  const back = clear(model, from, blocks);
  model.contents(to, next);
  return () => {
    back();
    to.data = data;
    for (const b of blocks) {
      // What was written there later is where the source has its block again.
      const later = to.maybe.get(b + shift) ?? [];
      if (later.length > 0) from.maybe.set(b, [...from.maybe.get(b) ?? [], ...later]);
      to.maybe.delete(b + shift);
      to.doubt.delete(b + shift);
    }
    ungrow();
  };
}

/** The end of a file moves, and zeros come to light. */
export function grow(model: Model, inode: ModelInode, size: number): Undo {
  const { data } = inode;
  if (size <= data.length) return () => undefined;
  const next = Buffer.alloc(size);
  data.copy(next);
  return model.setData(inode, next, data.length, size);
}

function cut(block: Buffer, lenBytes: number): Buffer {
  return Buffer.from(block).fill(0, lenBytes);
}

export function restore<K, V>(map: Map<K, V>, key: K, value: V | undefined): void {
  if (value === undefined) map.delete(key);
  else map.set(key, value);
}
