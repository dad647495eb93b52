/**
 * The list of idle locks against an array as its model.
 */
import t from 'tap';
import { ClientLock } from '../../host/mount/client_lock.js';
import { IdleLocks } from '../../host/mount/idle_locks.js';
import { LockKind, rangeOf } from '../../host/mount/lock_kinds.js';

const LOCKS = 6;
const STEPS = 2000;

t.test('keeps the order in which locks became idle', (t) => {
  const locks = Array.from({ length: LOCKS }, (_, i) =>
    new ClientLock(i, LockKind.inode, i, rangeOf(LockKind.inode, i), i));
  const idle = new IdleLocks();
  let same: ClientLock[] = [];
  let state = 1;
  for (let step = 0; step < STEPS; step++) {
    state = (state * 48271) % 0x7fffffff;
    const lock = locks[state % LOCKS];
    if (lock === undefined) throw new Error('no lock');
    if (state % 97 === 0) {
      idle.clear();
      same = [];
    } else if ((state >> 8) % 2 === 0) {
      idle.add(lock);
      if (!same.includes(lock)) same.push(lock);
    } else {
      idle.delete(lock);
      same = same.filter((l) => l !== lock);
    }
    const ids = idle.all().map((l) => l.id);
    if (ids.join() !== same.map((l) => l.id).join() || idle.first !== (same[0] ?? null)) {
      t.fail(`step ${step}: ${ids.join()}`);
    }
  }
  t.ok(same.length <= LOCKS, `${STEPS} steps`);
  t.end();
});
