/** The time limit of sync(2) and syncfs(2), and the replacement of an aborted connection. */
import t from 'tap';
import type { SyncHandlers } from '../../host/env/fuse/sync_connection.js';
import { OP, WRITE_CACHE } from '../../host/fuse/protocol.js';
import { Wait } from '../../host/mount/op.js';
import { errnoError } from '../../host/observe/errors.js';
import { makeLog } from '../../host/observe/log.js';
import { HostSync, NOT_REQUESTED, SYNC_WAIT_MAX_MS } from '../../host/super/host_sync.js';
import { O_WRONLY, simSession } from '../fuse/simsession.js';
import { SimClock } from '../lib/simclock.js';

class Rig {
  readonly clock = new SimClock();
  readonly logged: string[] = [];
  readonly opened: SyncHandlers[] = [];
  /** The commits that have not finished. */
  readonly commits: (() => void)[] = [];
  closed = 0;
  hasLoop = true;
  writeBack = (): Promise<void> => Promise.resolve();
  readonly hostSync = new HostSync({
    clock: this.clock, log: makeLog('info', (level, text) => this.logged.push(`${level} ${text}`)),
    open: (_timeoutSec, handlers) => {
      if (!this.hasLoop) return Promise.reject(errnoError('ENOENT', 'no loop device'));
      return Promise.resolve({
        via: `loop${this.opened.push(handlers)}`,
        close: () => Promise.resolve().then(() => { this.closed++; }),
      });
    },
    writeBack: () => this.writeBack(),
    commit: () => new Promise((done) => { this.commits.push(done); }),
  });

  async start(): Promise<this> {
    this.hostSync.start();
    await this.hostSync.mounted(NOT_REQUESTED);
    return this;
  }

  /** How long a sync(2) takes if no commit finishes. */
  async syncMs(): Promise<number> {
    const startMs = this.clock.monotonicMs();
    await this.clock.until(this.opened.at(-1)?.sync() ?? Promise.reject(new Error('not open')));
    return this.clock.monotonicMs() - startMs;
  }
}

t.test('sync(2) commits although the writeback has failed', async (tt) => {
  const rig = await new Rig().start();
  rig.writeBack = () => Promise.reject(errnoError('ENOENT', 'cannot run sync'));
  await rig.syncMs();
  tt.equal(rig.commits.length, 1);
  tt.match(rig.logged[0], /^error .*mmap.*cannot run sync/);
});

t.test('a mount without a server delays only the first caller', async (tt) => {
  const rig = await new Rig().start();
  tt.equal(await rig.syncMs(), SYNC_WAIT_MAX_MS);
  tt.equal(await rig.syncMs(), 0);
  await tt.rejects(rig.hostSync.syncfs(), /overdue/);
  tt.equal(rig.logged.length, 1);
  tt.match(rig.logged[0], /^error no commit within 60 s: sync\(2\) returns although/);

  rig.commits.shift()?.();
  await rig.clock.advance(1);
  const syncfs = rig.hostSync.syncfs();
  await rig.clock.advance(SYNC_WAIT_MAX_MS - 1);
  rig.commits.shift()?.();
  await tt.resolves(syncfs, 'callers wait again once the commit has finished');
  await rig.clock.advance(SYNC_WAIT_MAX_MS);
  tt.equal(rig.logged.length, 1);
});

t.test('an aborted connection is replaced', async (tt) => {
  const rig = await new Rig().start();
  rig.opened[0]?.ended();
  await rig.clock.advance(1000);
  tt.match(rig.logged, [/^warn the connection for sync\(2\) was aborted/]);
  tt.match(rig.hostSync.text(), /^sync yes: through loop2\n/);

  rig.hasLoop = false;
  rig.opened[1]?.ended();
  await rig.clock.advance(1000);
  tt.equal(rig.hostSync.text(), `sync no: no loop device\nsyncfs no: ${NOT_REQUESTED}\n`);
  tt.match(rig.logged.at(-1), /sync\(2\) does not commit this mount.*: no loop device$/);
  await rig.hostSync.stop();
  tt.equal(rig.closed, 2);
});

for (const when of ['at the start', 'after an abort']) {
  t.test(`a connection that fails ${when} is retried until it works`, async (tt) => {
    const rig = new Rig();
    rig.hasLoop = when !== 'at the start';
    await rig.start();
    rig.hasLoop = false;
    rig.opened[0]?.ended();
    await rig.clock.advance(3_600_000);
    tt.equal(rig.logged.filter((line) => line.startsWith('warn sync(2) does not')).length, 1);

    rig.hasLoop = true;
    await rig.clock.advance(30_000);
    tt.match(rig.hostSync.text(), /^sync yes/);
    await rig.syncMs();
    tt.equal(rig.commits.length, 1);
  });
}

t.test('nothing is opened after the stop', async (tt) => {
  const rig = await new Rig().start();
  rig.opened[0]?.ended();
  await rig.clock.until(rig.hostSync.stop());
  await rig.clock.advance(60_000);
  tt.strictSame([rig.opened.length, rig.closed], [1, 1]);
});

t.test('the log says whether the option syncfs works', async (tt) => {
  const rig = await new Rig().start();
  await rig.hostSync.mounted('it needs Linux 6.18');
  await rig.hostSync.mounted(null);
  tt.strictSame(rig.logged, [
    'warn syncfs(2) does not commit; the option syncfs has no effect: it needs Linux 6.18',
    'info syncfs(2) commits; if this daemon is stopped, sync(2) waits until it continues',
  ]);
});

t.test('sync(2) waits for the writeback of pages, but not for write(2) calls', async (tt) => {
  const { session, vfs, ino, send } = await simSession({ probe: () => Promise.resolve(null) });
  vfs.write = () => { throw new Wait(new Promise(() => undefined)); };
  for (const flags of [0, WRITE_CACHE]) {
    await send(1, OP.WRITE, ino, 0n, 0n, 1, flags, 0n, O_WRONLY, 0, new Uint8Array(1))(1);
    tt.equal(session.isWritingBack, flags === WRITE_CACHE);
  }
  tt.equal(session.parkedCount, 2);
});
