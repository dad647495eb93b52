/**
 * Keeps the release cursor from taking files that are open or mapped on any mount.
 *
 * Such a file counts as used just now: it moves to the end of the release order, where the cursor
 * finds it again.
 *
 * Invariant: while a process waits for space, a file that is only being read is passed over at most
 * once. Its reader may be that process.
 */
import type { OpenFor } from '../../api/by_number.js';
import { isBusy, markBusy } from '../state/busy.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { isAiling } from '../store/context.js';
import type { Position } from '../volume/volume.js';

const REMEMBERED_MAX = 100_000;
/** In units of `tuning.pollMs`. A move takes the file's lock, and so its cache, from its mount. */
const MOVE_POLLS = 60;

export type Need = 'idle' | 'space' | 'urgent';

export class InUse {
  /** The last move of each open file. */
  private readonly moved = new Map<bigint, { seq: bigint; atMs: number; need: Need }>();

  constructor(private readonly ctx: Context) {}

  /** Whether a file that is due stays online. The caller then calls `postpone`. */
  keeps({ ino, seq }: Position, openFor: OpenFor | null, need: Need): boolean {
    const last = this.moved.get(ino);
    if (openFor === 'writing') return true;
    // Unless an agent has recorded the close, it may have been moments ago.
    if (need !== 'urgent') return openFor !== null || (need === 'idle' && last?.seq === seq);
    // A target that is down cannot catalogue a moved file, which could then not be released at all.
    return openFor !== null && last?.need !== 'urgent' && !isAiling(this.ctx);
  }

  /** @returns false if it is too early for another move, so that the cursor has to come back */
  async postpone(ino: bigint, isOpen: boolean, need: Need): Promise<boolean> {
    const { volume, clock, tuning } = this.ctx;
    const [last, atMs] = [this.moved.get(ino), clock.monotonicMs()];
    if (need !== 'idle' && last?.need === need && atMs - last.atMs < MOVE_POLLS * tuning.pollMs) {
      return false;
    }
    this.forget(ino);
    try {
      await using file = await volume.open(ino);
      if (file === null) return true;
      await ((await file.stat()).retention ? markBusy(volume, ino) : file.touch());
      if (this.moved.size >= REMEMBERED_MAX) this.moved.clear();
      if (isOpen) this.moved.set(ino, { seq: (await file.stat()).metaSeq, atMs, need });
    } catch (e) {
      // The copy cursor reports such a file.
      if (isFatal(e)) throw e;
      if (isBusy(e)) await markBusy(volume, ino);
    }
    return true;
  }

  forget(ino: bigint): void {
    this.moved.delete(ino);
  }
}
