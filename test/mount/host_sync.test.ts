/** The dirty page that stands in for SYNCFS, and which mounts get a loop device. */
import t from 'tap';
import type { SyncHelper } from '../../host/env/fuse/sync_helper.js';
import { OP, WRITE_CACHE } from '../../host/fuse/protocol.js';
import { Wait } from '../../host/mount/op.js';
import { ControlTree } from '../../host/observe/control.js';
import { errnoError } from '../../host/observe/errors.js';
import { makeLog } from '../../host/observe/log.js';
import type { HostSyncDeps } from '../../host/super/host_sync.js';
import { HostSync } from '../../host/super/host_sync.js';
import { SYNC_PAGE_FILE } from '../../host/super/sync_page.js';
import { O_WRONLY, simSession } from '../fuse/simsession.js';
import { SimClock } from '../lib/simclock.js';

const DEVICE = '/dev/loop1';
const HOUR_MS = 3_600_000;

/** A kernel before Linux 6.18. */
class Rig {
  readonly clock = new SimClock();
  readonly tree = new ControlTree();
  readonly logged: string[] = [];
  readonly hostSync: HostSync;
  hasLoop = true;
  isDirty = false;
  starts = 0;
  commits = 0;
  commit = (): Promise<void> => Promise.resolve();
  killHelper = (): void => undefined;

  constructor(deps: Partial<HostSyncDeps> = {}) {
    this.hostSync = new HostSync({
      clock: this.clock, tree: this.tree,
      log: makeLog('info', (level, text) => this.logged.push(`${level} ${text}`)),
      isWanted: true, isRequired: true, hasFuseblkSyncfs: false,
      checkMayMount: () => undefined,
      attachEmptyLoop: () => Promise.reject(new Error('only from Linux 6.18')),
      startHelper: () => this.startHelper(),
      commit: () => {
        this.commits++;
        return this.commit();
      },
      ...deps,
    });
  }

  async mount(): Promise<this> {
    await this.hostSync.mounted(await this.hostSync.attach());
    return this;
  }

  /** What sync(2) does to the loop device. */
  async writeBack(): Promise<void> {
    if (!this.isDirty) return;
    this.isDirty = false;
    await this.tree.write(SYNC_PAGE_FILE, '');
  }

  private startHelper(): Promise<SyncHelper> {
    if (!this.hasLoop) return Promise.reject(errnoError('ENOENT', 'no loop device'));
    const { promise: exited, resolve } = Promise.withResolvers<undefined>();
    this.starts++;
    this.killHelper = () => { resolve(undefined); };

    return Promise.resolve({
      device: DEVICE, exited, kill: this.killHelper,
      flush: () => this.writeBack(),
      dirty: async () => {
        await Promise.resolve();
        if (this.isDirty) throw new Error('a caller may have locked the dirty page');
        this.isDirty = true;
      },
    });
  }
}

t.test('a call waits for a commit that begins after it, however long that takes', async (tt) => {
  const rig = await new Rig().mount();
  const slow = Promise.withResolvers<undefined>();
  rig.commit = () => {
    tt.ok(rig.isDirty, 'a call that begins during this commit causes another');
    return slow.promise;
  };

  let hasReturned = false;
  const sync = rig.writeBack().then(() => { hasReturned = true; });
  await rig.clock.advance(HOUR_MS);
  tt.notOk(hasReturned);

  slow.resolve(undefined);
  await sync;
  await rig.writeBack();
  tt.equal(rig.commits, 2);
});

t.test('a failed commit fails the write, and later calls commit', async (tt) => {
  const rig = await new Rig().mount();
  rig.commit = () => Promise.reject(errnoError('EIO'));
  await tt.rejects(rig.writeBack(), { code: 'EIO' });
  tt.ok(rig.isDirty);
});

t.test('a helper that exits is replaced, until that works', async (tt) => {
  const rig = await new Rig().mount();
  rig.hasLoop = false;
  rig.killHelper();
  await rig.clock.advance(60_000);
  tt.equal(rig.hostSync.text(false), 'sync no: no loop device\nsyncfs no: no loop device\n');
  tt.equal(rig.logged.length, 2);

  rig.hasLoop = true;
  await rig.clock.advance(30_000);
  tt.equal(rig.hostSync.text(false), `sync yes: through ${DEVICE}\nsyncfs yes\n`);
  tt.ok(rig.isDirty);

  await rig.clock.until(rig.hostSync.stop());
  await rig.clock.advance(HOUR_MS);
  await rig.writeBack();
  tt.strictSame([rig.starts, rig.isDirty], [2, false], 'nothing starts after the stop');
});

t.test('without a loop device', async (tt) => {
  const without = (deps: Partial<HostSyncDeps>): Rig =>
    Object.assign(new Rig(deps), { hasLoop: false });
  await tt.rejects(without({}).mount(), /no loop device;.*option nosyncfs/);
  tt.equal(await without({ isRequired: false }).hostSync.attach(), null);
  tt.match((await without({ isWanted: false }).mount()).hostSync.text(false), /^sync no:.*nosync/);
  await tt.resolves(without({}).hostSync.takeOver(null, false), 'a restart does not fail');
});

t.test('after a restart', async (tt) => {
  for (const [device, syncfs] of [[DEVICE, /^syncfs yes$/m], [null, /^syncfs no: /m]] as const) {
    const rig = new Rig();
    rig.isDirty = device !== null;
    await rig.hostSync.takeOver(device, false);
    tt.ok(rig.isDirty);
    tt.match(rig.hostSync.text(false), /^sync yes/);
    tt.match(rig.hostSync.text(false), syncfs);
  }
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
