/**
 * Keeps the release cursor from taking files that are open or mapped on any mount.
 *
 * Such a file counts as used just now: it moves to the end of the release order, where the cursor
 * finds it again.
 *
 * Invariant: while a process waits for space, a file that is only being read is passed over at most
 * once. Its reader may be that process.
 */
import type { OpenFor } from '../../archive/by_number.js';
import { isBusy, markBusy } from '../busy.js';
import type { Context } from '../context.js';
import { isAiling } from '../context.js';
import { isFatal } from '../stop.js';
import type { Position } from '../volume.js';

const REMEMBERED_MAX = 100_000;

export class InUse {
  /** The seq to which each open file was moved. */
  private readonly moved = new Map<bigint, bigint>();

  constructor(private readonly ctx: Context) {}

  /** Whether a file that is due stays online. The caller then calls `postpone`. */
  keeps({ ino, seq }: Position, openFor: OpenFor | null, need: 'idle' | 'space' | 'urgent'):
  boolean {
    if (openFor === 'writing') return true;
    // A target that is down cannot catalogue a moved file, which could then not be released at all.
    if (need === 'urgent') return openFor !== null && !this.moved.has(ino) && !isAiling(this.ctx);
    // Unless an agent has recorded the close, it may have been moments ago.
    return openFor !== null || (need === 'idle' && this.moved.get(ino) === seq);
  }

  async postpone(ino: bigint, isOpen: boolean): Promise<void> {
    const { volume } = this.ctx;
    this.forget(ino);
    try {
      await using file = await volume.open(ino);
      if (file === null) return;
      await ((await file.stat()).retention ? markBusy(volume, ino) : file.touch());
      if (this.moved.size >= REMEMBERED_MAX) this.moved.clear();
      if (isOpen) this.moved.set(ino, (await file.stat()).metaSeq);
    } catch (e) {
      // The copy cursor reports such a file.
      if (isFatal(e)) throw e;
      if (isBusy(e)) await markBusy(volume, ino);
    }
  }

  forget(ino: bigint): void {
    this.moved.delete(ino);
  }
}
