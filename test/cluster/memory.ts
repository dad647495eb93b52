/**
 * Reuse of WebAssembly memories.
 *
 * Every core has its own memory, and allocating one takes longer than all of a simulated mount's
 * work in it. A run's memories are therefore zeroed and passed to the next run. Smaller memories
 * are slabs that outlive a run (alignedMemory), as are those of held blocks; they are never reused.
 * A run that mounts repeatedly allocates more than the pool keeps; the rest is garbage collected.
 */
import { CHUNKS_BYTES } from '../../host/disk/held_blocks.js';
import { lazyBindings } from '../../host/env/ffi.js';

type Memory = WebAssembly.Memory;

/** Memories of cores, in WebAssembly pages of 64 KiB. */
const KEPT_PAGES_MIN = 64;
const HELD_PAGES = CHUNKS_BYTES / 65536;
const KEPT_MAX = 192;
const MADV_DONTNEED = 4;

const madvise = lazyBindings((ffi) => ffi.func('int madvise(void *addr, size_t len, int advice)'));

/** A run touches few pages of a memory, so discarding those is cheaper than filling all. */
function zero(bytes: Uint8Array): void {
  if (madvise()?.(bytes, bytes.length, MADV_DONTNEED) !== 0) bytes.fill(0);
}

const free = new Map<number, Memory[]>();
let taken: { pages: number; memory: Memory }[] = [];
let installed = false;

/** From now on memories come from here. */
export function installMemoryPool(): void {
  if (installed) return;
  installed = true;
  const Real = WebAssembly.Memory;
  const pooled = function pooled(d: { initial: number; maximum?: number }): Memory {
    const outlives = d.initial < KEPT_PAGES_MIN || d.initial === HELD_PAGES;
    if (outlives || taken.length >= KEPT_MAX) return new Real(d);
    const kept = free.get(d.initial)?.pop();
    if (kept !== undefined) zero(new Uint8Array(kept.buffer));
    const memory = kept ?? new Real(d);
    taken.push({ pages: d.initial, memory });
    return memory;
  };
  pooled.prototype = Real.prototype;
  WebAssembly.Memory = pooled as unknown as typeof Real;
}

/** A run has ended: nothing of it is used any more. */
export function releaseMemories(): void {
  for (const { pages, memory } of taken) {
    const list = free.get(pages) ?? [];
    list.push(memory);
    free.set(pages, list);
  }
  taken = [];
}
