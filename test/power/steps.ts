/**
 * Numbers the steps of a mount's operations for the model. With the sync log, a crash may cut
 * between any two steps; without it, only between transactions.
 *
 * A step changes inodes in one tick, and most operations have exactly one. A write, truncate or
 * fallocate that has to wait midway continues in further steps. The model has the whole operation
 * from the first, so it does not know the file's contents at a cut between them. It has each step
 * of a punch or a zero range separately.
 */
import { FALLOC_ZEROING } from '../../host/fs/vfs.js';
import type { Op } from '../../host/mount/op.js';
import { indexHoldOf } from '../lib/archive_steps.js';
import type { SimMount } from '../lib/simmount.js';
import type { Model } from './model.js';

const CONTINUING = ['write', 'setattr', 'fallocate'] as const;
type Call = (op: Op, call: unknown, ino: number, ...rest: unknown[]) => unknown;

export function countSteps(m: SimMount, model: Model): void {
  const { trans } = m.client;
  if (trans.syncLog === null) model.atomicUnit = () => trans.seq;
  const unfinished = new Map<Op, { ino: number; firstStep: number }>();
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
    fs[name] = (op, call, ino, ...rest) => {
      const result = real(op, call, ino, ...rest);
      const zeroes = name === 'fallocate' && (Number(rest[1]) & FALLOC_ZEROING) !== 0;
      if (result instanceof Promise && !zeroes) {
        unfinished.set(op, { ino, firstStep: model.step });
        const ended = (): void => { unfinished.delete(op); };
        result.then(ended, ended);
      }
      return result;
    };
  }
}
