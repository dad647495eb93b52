/**
 * Numbers the steps of a mount's operations for the model. With the sync log, a crash may cut
 * between any two steps; without it, only between transactions.
 *
 * A step changes inodes in one tick, and most operations have exactly one. A write, truncate or
 * fallocate that has to wait midway continues in further steps. The model has the whole operation
 * from the first, so it does not know the file's contents at a cut between them. It has each step
 * of a punch or a zero range separately.
 */
import { FALLOC_KEEP_SIZE, FALLOC_ZEROING } from '../../host/fs/vfs.js';
import type { Op } from '../../host/mount/op.js';
import { indexHoldOf } from '../lib/archive_steps.js';
import type { SimMount } from '../lib/simmount.js';
import type { Model } from './model.js';

const CONTINUING = ['write', 'setattr', 'fallocate'] as const;
type Call = (op: Op, call: unknown, ino: number, ...rest: unknown[]) => unknown;

interface Unfinished {
  ino: number;
  firstStep: number;
  /** The size up to which an fallocate grows the file; otherwise 0. */
  growsTo: number;
}

export function countSteps(m: SimMount, model: Model): void {
  const { trans } = m.client;
  if (trans.syncLog === null) model.atomicUnit = () => trans.seq;
  const unfinished = new Map<Op, Unfinished>();
  let call: Unfinished | undefined;
  const hold = indexHoldOf(m);
  const begin = hold.begin.bind(hold);
  hold.begin = (op) => {
    model.step += 1;
    call = unfinished.get(op);
    if (call !== undefined) model.noteSpread(call.ino, call.firstStep, model.step);
    begin(op);
  };

  // A truncate can come between two steps of an fallocate, which then grows the file again.
  const update = hold.update.bind(hold);
  hold.update = (lock, inode) => {
    update(lock, inode);
    const { ino } = inode;
    const size = Math.min(Number(inode.size), call?.growsTo ?? 0);
    if (size > (model.now.get(ino)?.size ?? Infinity)) model.note({ what: 'grow', ino, size });
  };

  const fs = m.client.fs as unknown as Record<(typeof CONTINUING)[number], Call>;
  for (const name of CONTINUING) {
    const real = fs[name].bind(fs);
    fs[name] = (op, caller, ino, ...rest) => {
      const result = real(op, caller, ino, ...rest);
      const mode = name === 'fallocate' ? Number(rest[1]) : FALLOC_KEEP_SIZE;
      if (result instanceof Promise && (mode & FALLOC_ZEROING) === 0) {
        const growsTo = mode === 0 ? Number(rest[2]) + Number(rest[3]) : 0;
        unfinished.set(op, { ino, firstStep: model.step, growsTo });
        const ended = (): void => { unfinished.delete(op); };
        result.then(ended, ended);
      }
      return result;
    };
  }
}
