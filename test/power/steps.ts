/**
 * Numbers the steps of a mount's operations for the model. With the sync log, a crash may cut
 * between any two steps; without it, only between transactions.
 *
 * A step changes inodes in one tick, and most operations have exactly one. A write or truncate that
 * has to wait midway continues in further steps. The model has the whole operation from the first,
 * so it does not know the file's contents at a cut between them. It has each step of an fallocate
 * separately, because each can grow the file (data.md 7).
 */
import type { Op } from '../../host/mount/op.js';
import { indexHoldOf } from '../lib/archive_steps.js';
import type { SimMount } from '../lib/simmount.js';
import type { Model } from './model.js';

const CONTINUING = ['write', 'setattr'] as const;
type Call = (op: Op, call: unknown, ino: number, ...rest: unknown[]) => unknown;

interface Unfinished {
  ino: number;
  firstStep: number;
}

/** An fallocate that may grow its file. */
interface Growth {
  end: number;
  /** After its latest step. */
  size: number;
}

export function countSteps(m: SimMount, model: Model): void {
  const { trans } = m.client;
  if (trans.syncLog === null) model.atomicUnit = () => trans.seq;
  const unfinished = new Map<Op, Unfinished>();
  const hold = indexHoldOf(m);
  const begin = hold.begin.bind(hold);
  hold.begin = (op) => {
    model.step += 1;
    const call = unfinished.get(op);
    if (call !== undefined) model.noteSpread(call.ino, call.firstStep, model.step);
    begin(op);
  };

  const fs = m.client.fs as unknown as Record<(typeof CONTINUING)[number], Call>;
  for (const name of CONTINUING) {
    const real = fs[name].bind(fs);
    fs[name] = (op, caller, ino, ...rest) => {
      const result = real(op, caller, ino, ...rest);
      if (result instanceof Promise) {
        unfinished.set(op, { ino, firstStep: model.step });
        const ended = (): void => { unfinished.delete(op); };
        result.then(ended, ended);
      }
      return result;
    };
  }
}

/**
 * Records how far each step of an fallocate grows its file. Another call can come between two
 * steps: an append then writes at the size so far.
 * @param wrong collects the calls that succeed without having reached their size
 */
export function watchGrowth(m: SimMount, model: Model, wrong: string[]): void {
  const growths = new Map<Op, Growth>();
  let current: Growth | undefined;
  const hold = indexHoldOf(m);
  const begin = hold.begin.bind(hold);
  hold.begin = (op) => {
    current = growths.get(op);
    begin(op);
  };

  const update = hold.update.bind(hold);
  hold.update = (lock, inode) => {
    update(lock, inode);
    if (current === undefined) return;

    const { ino } = inode;
    const size = Math.min(Number(inode.size), current.end);
    current.size = size;
    if (size > (model.now.get(ino)?.size ?? Infinity)) model.note({ what: 'grow', ino, size });
  };

  const { fs } = m.client;
  const fallocate = fs.fallocate.bind(fs);
  fs.fallocate = (op, caller, ino, fh, mode, offset, lenBytes) => {
    if (mode !== 0) return fallocate(op, caller, ino, fh, mode, offset, lenBytes);

    const growth = { end: Number(offset) + Number(lenBytes), size: 0 };
    const ended = (): void => { growths.delete(op); };
    const succeeded = (): void => {
      ended();
      if (growth.size === growth.end) return;
      wrong.push(`fallocate of inode ${ino} ends at ${growth.size} instead of ${growth.end}`);
    };

    growths.set(op, growth);
    try {
      const result = fallocate(op, caller, ino, fh, mode, offset, lenBytes);
      if (result instanceof Promise) result.then(succeeded, ended);
      else succeeded();
      return result;
    } catch (e) {
      ended();
      throw e;
    }
  };
}
