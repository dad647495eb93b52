/**
 * The order in which an operation takes its locks.
 */
import t from 'tap';
import { InoPools } from '../../host/mount/ino_pool.js';
import type { ClientLock } from '../../host/mount/client_lock.js';
import type { LockClient } from '../../host/mount/lock.js';
import { MountOp } from '../../host/mount/op_context.js';
import { MODE_READ, MODE_WRITE, Wait } from '../../host/mount/op.js';
import type { LockMode } from '../../host/mount/op.js';
import { Trans } from '../../host/mount/trans.js';

const GROUP = 1024;
const DATA_SEQ_TYPE = 8;

/** A lock client in which others hold what is not in `free`. */
class Table {
  readonly free = new Set<string>();
  readonly held: string[] = [];
  /** what was asked for while what was held */
  readonly asked: string[] = [];

  tryLock(kind: number, arg: number, mode: LockMode): ClientLock | null {
    const name = this.name(arg, mode);
    if (!this.free.has(name)) return null;
    this.held.push(name);
    return { kind, group: Math.floor(arg / GROUP), ptr: arg } as unknown as ClientLock;
  }

  /** the group whose lock is being given up, from WRITE */
  given = -1;

  draining(_kind: number, arg: number): unknown {
    return Math.floor(arg / GROUP) === this.given ? { invalidatingMode: MODE_WRITE, ptr: arg }
      : null;
  }

  markDirty(): void {
    // nothing is committed here
  }

  request(_kind: number, arg: number, mode: LockMode): Promise<void> {
    this.asked.push(`${this.name(arg, mode)} with ${this.held.join(' ') || 'nothing'}`);
    return Promise.resolve();
  }

  unlock(lock: ClientLock, mode: LockMode): void {
    this.held.splice(this.held.indexOf(this.name(lock.group * GROUP, mode)), 1);
  }

  name(arg: number, mode: LockMode): string {
    return `${mode === MODE_READ ? 'r' : 'w'}${Math.floor(arg / GROUP)}`;
  }
}

function setup(): { table: Table; op: MountOp; run: (fn: () => void) => boolean } {
  const table = new Table();
  const op = new MountOp(table as unknown as LockClient, Trans.prototype, InoPools.prototype);
  const run = (fn: () => void): boolean => {
    try {
      fn();
      return true;
    } catch (e) {
      if (!(e instanceof Wait)) throw e;
      return false;
    }
  };
  return { table, op, run };
}

t.test('locks requested out of order are taken in order on the retry', async (t) => {
  const { table, op, run } = setup();
  const rename = (): void => {
    op.lockInode(5 * GROUP, MODE_WRITE);
    op.lockInode(2 * GROUP, MODE_READ);
    op.lockInode(9 * GROUP, MODE_WRITE);
  };
  table.free.add('w5').add('w9');
  t.notOk(run(rename));
  t.strictSame(table.held, [], 'a lock out of order releases the others');
  t.notOk(run(rename));
  t.strictSame(table.asked, ['r2 with nothing'], 'the first of them is waited for alone');
  table.free.add('r2').delete('w5');
  t.notOk(run(rename));
  t.strictSame(table.asked[1], 'w5 with r2', 'and kept while the later ones are waited for');
  table.free.add('w5');
  t.ok(run(rename));
  t.strictSame(table.held, ['r2', 'w5', 'w9']);
  op.reset();
  t.strictSame(table.held, []);
  table.free.clear();
  t.notOk(run(() => { op.lockInode(7 * GROUP, MODE_WRITE); }));
  t.strictSame(table.asked.at(-1), 'w7 with nothing', 'another operation has no plan');
});

t.test('a lock upgrade is requested before later locks', async (t) => {
  const { table, op, run } = setup();
  const upgrade = (): void => {
    op.lockInode(3 * GROUP, MODE_READ);
    op.lockInode(4 * GROUP, MODE_READ);
    op.lockInode(3 * GROUP, MODE_WRITE);
  };
  table.free.add('r3').add('r4');
  t.notOk(run(upgrade));
  t.strictSame(table.asked, ['w3 with nothing'], 'nothing later is held meanwhile');
  table.free.add('w3');
  t.ok(run(upgrade));
  t.strictSame(table.held, ['w3', 'r4'], 'read is served by write');
});

t.test('retried writeback requests no lock whose drain waits for it', async (t) => {
  const { table, op, run } = setup();
  const writeBack = (): void => {
    op.lockInode(GROUP, MODE_WRITE);
    op.lockIndex(DATA_SEQ_TYPE, 7 * GROUP);
    op.lockIndex(DATA_SEQ_TYPE, 6 * GROUP);
  };
  op.duringDrain = true;
  table.free.add('w1').add('w7');
  t.notOk(run(writeBack));
  table.free.add('w6').delete('w1');
  table.given = 1;
  t.ok(run(writeBack));
  t.strictSame(table.asked, []);
});
