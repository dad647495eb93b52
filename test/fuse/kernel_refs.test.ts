/**
 * When the daemon inspects the kernel's mounts and leases, and what it does after a failure.
 * Real ones are in mounted/nested_mounts and coherence/open.
 */
import t from 'tap';
import type { Lease } from '../../host/env/fuse/kernel_refs.js';
import { sharedScan } from '../../host/env/fuse/kernel_refs.js';
import { OP } from '../../host/fuse/protocol.js';
import { Request } from '../../host/fuse/request.js';
import type { LockMode } from '../../host/mount/op.js';
import { MODE_NULL, MODE_READ, MODE_WRITE, Wait } from '../../host/mount/op.js';
import { ERRNO, errnoError } from '../../host/observe/errors.js';
import { memOps } from '../../bench/macro/memfs.js';
import { ROOT, simSession } from './simsession.js';

const NO_SIZES = { probe: () => Promise.resolve(null) };
const nameOf = (text: string) => ({ bytes: Buffer.from(text), off: 0, len: text.length });

/** The directories `app` and `plain` are cached. `app` is a mount point. */
async function withMount() {
  const kernel = { points: ['app'], scans: 0, canMove: true };
  const logged: string[] = [];
  const sim = await simSession(NO_SIZES, false, { nameCaching: false,
    log: (message) => { logged.push(message); },
    mounts: {
      mountPoints() {
        kernel.scans++;
        return Promise.resolve(kernel.points.map((path) => ({ path })));
      },
      lookUp(path) {
        if (!kernel.canMove) return Promise.reject(errnoError('EIO'));
        sim.send(1, OP.LOOKUP, ROOT, path);
        kernel.points = [path];
        return Promise.resolve();
      },
    } });
  for (const name of ['app', 'plain']) sim.send(1, OP.MKDIR, ROOT, 0o755, 0, name);

  return { ...sim, kernel, logged,
    errorOf: async (name: string) => (await sim.send(2, OP.LOOKUP, ROOT, name)(500))?.error,
    renameDirectly: async (from: string, to: string) => {
      await sim.loseLock();
      sim.vfs.rename(memOps.begin(false), new Request(sim.device.slots), ROOT, nameOf(from), ROOT,
        nameOf(to), 0);
    } };
}

t.test('local changes need no mount table', async (t) => {
  const { send, loseLock, errorOf, kernel } = await withMount();
  await loseLock();
  send(1, OP.RENAME, ROOT, 1n, 'app', 'new');
  send(1, OP.RMDIR, ROOT, 'plain');

  t.strictSame([await errorOf('app'), await errorOf('plain'), await errorOf('new')],
    [-ERRNO.ENOENT, -ERRNO.ENOENT, 0]);
  t.equal(kernel.scans, 0);
});

t.test('an old name gets no result until its mount has moved', async (t) => {
  const { renameDirectly, errorOf, kernel, clock, logged } = await withMount();
  await renameDirectly('app', 'new');

  kernel.canMove = false;
  await errorOf('app');
  t.equal(await errorOf('app'), -ERRNO.ENOMEM);
  t.match(logged, [/^lookups of 'app' in directory inode 1 fail with ENOMEM/]);

  kernel.canMove = true;
  await clock.advance(5000);
  t.strictSame([await errorOf('app'), await errorOf('app')], [-ERRNO.EINTR, -ERRNO.ENOENT]);
  t.strictSame(kernel.points, ['new']);
});

t.test('a lookup that overlaps that of the new name keeps the dentry', async (t) => {
  const { renameDirectly, errorOf, kernel } = await withMount();
  await renameDirectly('app', 'new');

  await errorOf('new');
  kernel.points = ['new'];
  t.equal(await errorOf('app'), -ERRNO.EINTR);
});

t.test('an I/O error detaches no mount', async (t) => {
  const { vfs, errorOf } = await withMount();
  const failures = [() => errnoError('EIO'), () => new Wait(Promise.reject(errnoError('EIO')))];
  for (const failure of failures) {
    vfs.lookup = () => { throw failure(); };
    t.strictSame([await errorOf('app'), await errorOf('plain')], [-ERRNO.ENOMEM, -ERRNO.EIO]);
  }
});

t.test('callers share only a scan that starts after their call', async (t) => {
  let scans = 0;
  const started = Promise.withResolvers<null>();
  const scan = sharedScan(() => {
    started.resolve(null);
    return Promise.resolve(++scans);
  });

  const early = [scan(), scan()];
  await started.promise;
  t.strictSame(await Promise.all([...early, scan(), scan()]), [1, 1, 2, 2]);
});

t.test('leases are polled only while an open file lacks its lock', async (t) => {
  const state = { mode: MODE_WRITE as LockMode, isOpen: true, polls: 0, leases: [] as Lease[] };
  const broken: Lease[] = [];
  const { clock, loseLock, ino } = await simSession(NO_SIZES, false, { leases: {
    lockModeOf: () => state.mode,
    files: { isOpenHere: () => state.isOpen, isWritableHere: () => false },
    kernel: {
      leases() {
        state.polls++;
        return Promise.resolve(state.leases);
      },
      breakLeases(opens) {
        broken.push(...opens);
        state.leases = [];
        return Promise.resolve();
      },
    },
  } });
  const isPolling = async (): Promise<boolean> => {
    await clock.advance(5000);
    state.polls = 0;
    await clock.advance(5000);
    return state.polls > 0;
  };
  t.notOk(await isPolling(), 'before a drain');

  state.mode = MODE_NULL;
  await loseLock();
  t.ok(await isPolling(), 'after it');

  state.leases = [{ ino, isWrite: false }, { ino: ino + 1, isWrite: false }];
  state.mode = MODE_READ;
  t.notOk(await isPolling(), 'when the lock has returned');
  t.strictSame(broken, [{ ino, isWrite: true }], 'a lease from before that is broken');

  state.mode = MODE_NULL;
  await loseLock();
  state.isOpen = false;
  t.notOk(await isPolling(), 'when the file is closed');
});

t.test('a lease that cannot be broken is retried with backoff', async (t) => {
  let attempts = 0;
  const leases: Lease[] = [];
  const { clock, loseLock, ino } = await simSession(NO_SIZES, false, { log: () => undefined,
    leases: {
      lockModeOf: () => MODE_NULL,
      files: { isOpenHere: () => true, isWritableHere: () => false },
      kernel: {
        leases: () => Promise.resolve(leases),
        breakLeases() {
          attempts++;
          return Promise.reject(errnoError('EROFS'));
        },
      },
    } });
  leases.push({ ino, isWrite: false });

  await loseLock();
  await clock.advance(200_000);
  t.equal(attempts, 8, 'after 1, 3, 7, 15, 31, 63, 123 and 183 s');
});
