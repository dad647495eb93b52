/** The tape program with a misconfigured SAN, an index on NFS, a full disk and an absent cartridge. */
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import { errnoError } from '../../../host/observe/errors.js';
import { json, newSite, run, steps } from './pool_steps.js';
import { MINUTE_MS, OBJECT_BYTES } from './site.js';

t.setTimeout(300_000);
const KEYS = Array.from({ length: 12 }, (_, i) => `c/${i}`);

/** Wraps a function of node:fs for the rest of a test. */
function intercept(t: Test, name: 'openSync' | 'readFileSync' | 'readdirSync' | 'statfsSync',
  wrapper: (path: string, call: () => unknown) => unknown): void {
  const original = fs[name] as (...args: unknown[]) => unknown;
  const install = (fn: typeof original): void => {
    Object.assign(fs, { [name]: fn });
    syncBuiltinESMExports();
  };
  install((...args) => wrapper(String(args[0]), () => original(...args)));
  t.teardown(() => { install(original); });
}

t.test('a host with a wrong drive_index does not move a tape that another host is writing', async (t) => {
  const site = await newSite(t, { drives: 2, hasLocalSpools: true, isInstant: false, capacityBytes: 1 << 30 });
  const { rig } = site;
  const configure = (host: string, device: number, index: number): void => {
    fs.writeFileSync(join(site.dir, `${host}.yaml`), `drive: ${rig.drivePath(device)}\ndrive_index: ${index}\n` +
      `changer: ${rig.libraryDir}/sg1\nindex: ${rig.indexDir}\npool: tape\nspool: ${site.dir}/spool-${host}\n`);
  };
  rig.unload();
  configure('a', 0, 0);
  configure('b', 1, 1);
  await site.until(site.put('c/old', 'b'));
  for (const { process } of site.running) process.kill();
  configure('b', 0, 1);
  await steps(site, 'put c/first');
  let writes = 0;
  site.onCommand = (op, { host }) => {
    if (op === 'write' && ++writes === 12) site.start(['get', 'c/old'], { host: 'b' });
    // st refuses a second open only on the same host.
    if (op === 'open' && host === 'b') rig.changeDrive(0, { openedBy: null });
  };
  await site.until(Promise.all(KEYS.map((key) => site.put(key))));
  await site.idle();
  t.hasStrict(await run(site, 'get c/first'), { status: 0, err: '' });
  t.ok(writes > 12);
});

t.test('NFS: a file that another host replaces during a read is not absent', async (t) => {
  const site = await newSite(t);
  await steps(site, 'put n/1');
  await site.idle();
  let stale = '';
  intercept(t, 'readFileSync', (path, call) => {
    if (!path.endsWith(`/${stale}`)) return call();
    stale = '';
    throw errnoError('ESTALE');
  });
  for (stale of ['state.json', 'n+1']) t.hasStrict(await run(site, 'get n/1'), { status: 0, err: '' });
});

t.test('a lack of permission is a refusal, which makes no copy bad', async (t) => {
  const site = await newSite(t);
  await steps(site, 'put n/1');
  await site.idle();
  intercept(t, 'readFileSync', (path, call) => {
    if (path.endsWith('/n+1')) throw errnoError('EACCES');
    return call();
  });
  t.hasStrict(await run(site, 'get n/1'), { status: 77 });
});

t.test('NFS: a negative dentry does not hide an object that another host has stored', async (t) => {
  const site = await newSite(t);
  await steps(site, 'put c/1.tar');
  await site.idle();
  const objects = join(site.rig.indexDir, 'objects');
  let unvalidated = '';
  for (const name of ['openSync', 'readFileSync', 'readdirSync'] as const) {
    intercept(t, name, (path, call) => {
      if (path === unvalidated) unvalidated = '';
      if (unvalidated !== '' && path.startsWith(unvalidated)) throw errnoError('ENOENT');
      return call();
    });
  }
  for (const verb of ['locate', 'list']) {
    for (unvalidated of [objects, join(objects, '@c+1')]) t.match(await run(site, `${verb} c/1.tar`), { out: /\d/ });
  }
});

t.test('the spool leaves space free on its file system', async (t) => {
  const site = await newSite(t);
  const [spool, blocks] = [join(site.rig.indexDir, 'spool'), 8 * OBJECT_BYTES];
  const free = (): number => fs.readdirSync(spool).reduce((n, f) => n - fs.statSync(join(spool, f)).size, blocks);
  intercept(t, 'statfsSync', () => ({ bsize: 1 << 20, frsize: 1, blocks, bavail: free() }));
  fs.mkdirSync(spool, { recursive: true });
  let freeMin = blocks;
  site.onCommand = () => { freeMin = Math.min(freeMin, free()); };
  await site.until(Promise.all(KEYS.map((key) => site.put(key))));
  t.equal(freeMin, 3 * OBJECT_BYTES);
});

t.test('an absent cartridge is reported while the drive has other work', async (t) => {
  const site = await newSite(t, { isInstant: false, capacityBytes: 1 << 30, scale: 2 ** 18 });
  await steps(site, 'put c/old');
  await site.idle();
  site.rig.remove('A00001');
  const puts = Promise.all(KEYS.map((key) => site.put(key)));
  await site.clock.advance(1000);
  const startMs = site.clock.monotonicMs();
  t.match(await run(site, 'get c/old'), { status: 69, err: /A00001 is not in the library/ });
  t.ok(site.clock.monotonicMs() - startMs < 2 * MINUTE_MS);
  t.match(await json(site, 'status'), { waiting: [{ cartridge: 'A00001' }] });
  await site.until(puts);
});
