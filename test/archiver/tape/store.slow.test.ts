/**
 * `scoutfs tape` on the fake library: the promises of docs/tape.md.
 */
import { spawn, spawnSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { realClock } from '../../../host/env/clock.js';
import { withLock } from '../../../host/tape/files.js';
import { skipUnlessNightly } from '../../lib/mounted.js';
import { TapeRig } from './rig.js';
import type { TapeStatus } from './store_steps.js';
import {
  KIB, MARKER, fails, keys, labelled, newDir, ok, place, put, reads, rescan, root, statusOf,
} from './store_steps.js';

t.test('an object is one tape file, and the index can be rebuilt', async (t) => {
  const rig = await labelled({ capacityBytes: 1000 * KIB });
  const objects = new Map<string, Buffer>();
  for (const [key, size] of [[MARKER, 40], ['c/0.a.tar', 0], ['c/1.a.tar', 512 * KIB],
    ['c/2.a.tar', 700 * KIB], ['n/0001.x.gz', 99], ['c/3.a.tar', 600 * KIB], [MARKER, 50]] as const) {
    objects.set(key, await put(rig, key, size));
  }
  const before = await statusOf(rig);
  t.strictSame(before.cartridges.map((c) => [c.state, c.live_bytes]),
    [['full', 512 * KIB], ['full', 700 * KIB + 99], ['writable', 600 * KIB + 50]]);
  fails(t, await rig.run(['put', 'c/4'], randomBytes(900 * KIB)), 73, /scoutfs tape label/);
  rig.deleteIndex();
  for (const args of [['list', ''], ['get', MARKER], ['get', 'c/1.a.tar'], ['put', 'c/5'],
    ['delete', 'c/1.a.tar'], ['locate', 'c/1.a.tar'], ['status']]) {
    fails(t, await rig.run(args), 75, /run scoutfs tape scan/);
  }
  rig.insert('B00001');
  fails(t, await rig.run(['label', 'B00001']), 75, /run scoutfs tape scan/);
  fails(t, await rig.run(['list', '']), 75, /run scoutfs tape scan/);
  await ok(rig, ['scan']);
  t.strictSame(await keys(rig), [...objects.keys()].sort());
  t.strictSame(await keys(rig, 'c/1.'), ['c/1.a.tar']);
  t.strictSame(await keys(rig, 'n/0'), ['n/0001.x.gz']);
  const summary = (s: TapeStatus): unknown =>
    s.cartridges.map((c) => [c.state, c.used_bytes, c.live_bytes]);
  t.strictSame(summary(await statusOf(rig)), summary(before));
  rig.resetCounters();
  for (const key of [MARKER, 'n/0001.x.gz']) await ok(rig, ['get', key]);
  t.equal(rig.counters().operations, 0, 'the scan has refilled the cache');
  for (const [key, data] of objects) {
    await reads(t, rig, key, data);
    const [name, file] = await place(rig, key);
    t.ok(rig.medium(name).files()[file]?.equals(data), 'mt fsf reaches the plain data');
  }
  fails(t, await rig.run(['get', 'c/4']), 66, /not found/);
});

t.test('1,000 ranges on three cartridges take three loads and no backward motion', async (t) => {
  const rig = await labelled({ capacityBytes: 4000 * KIB });
  const objects: [string, Buffer][] = [];
  for (let i = 0; i < 15; i++) objects.push([`c/${i}`, await put(rig, `c/${i}`, 700 * KIB)]);
  rig.unload();
  rig.resetCounters();
  let wrong = 0;
  for (const [key, data] of objects.filter((_, i) => i % 3 !== 1)) {
    for (let i = 0; i < 100; i++) {
      const [offset, length] = [i * 4001, i % 10 === 0 ? 300 * KIB : 4096];
      const got = await ok(rig, ['get', key, String(offset), String(length)]);
      if (!got.equals(data.subarray(offset, offset + length))) wrong++;
    }
  }
  t.equal(wrong, 0);
  t.hasStrict(rig.counters(), { loads: 3, backwardMotions: 0 });
  t.equal(fs.readdirSync(join(rig.indexDir, 'spool')).length, 2, 'the spool is bounded');
  const [name, file] = await place(rig, 'c/14');
  rig.change((s) => s.badFiles.push(`${name}:${file}`));
  fails(t, await rig.run(['get', 'c/14']), 66, /c\/14 in file \d+ of cartridge A00003 is unreadable/);
});

// crashes.slow.test.ts interrupts writes in CI, without starting a process for each.
const NIGHTLY = { skip: skipUnlessNightly() };

t.test('a write that is interrupted at any point does not count or harm', NIGHTLY, async (t) => {
  for (const how of ['kill', 'power-loss'] as const) {
    const rig = await labelled({ cartridges: 1 });
    const objects = new Map([['c/first', await put(rig, 'c/first')]]);
    // Header, mark, two blocks, mark, trailer, mark.
    for (let after = 0; after < 7; after++) {
      const data = randomBytes(300 * KIB);
      rig.change((s) => { s.crash = { after, how }; });
      const env = { ...process.env, FAKE_TAPE_NO_DAEMON: '1' };
      t.equal(spawnSync(rig.program, ['put', `c/cut${after}`], { input: data, env }).signal, 'SIGKILL');
      if (after === 6) objects.set('c/cut6', data);
      if (after % 2 === 1) await rescan(rig);
      objects.set(`c/next${after}`, await put(rig, `c/next${after}`, 10));
    }
    t.strictSame(await keys(rig), [...objects.keys()].sort());
    await rescan(rig);
    t.strictSame(await keys(rig), [...objects.keys()].sort());
    for (const [key, data] of objects) await reads(t, rig, key, data);
  }
});

t.test('input that ends because the agent was killed is not stored', async (t) => {
  const rig = await labelled({ cartridges: 1 });
  const agent = spawnSync(process.execPath, ['-e', `
    const child = require('child_process').spawn(process.argv[1], ['put', 'c/cut'],
      { detached: true, stdio: ['pipe', 'pipe', 'inherit'] });
    child.stdin.write('half', () => process.kill(process.pid, 'SIGKILL'));`, rig.program]);
  t.match(agent.stderr.toString(), /the caller has exited; c\/cut was not stored/);
  t.strictSame(await keys(rig), []);
});

t.test('a moved tape, a reset or appended data never cause an overwrite', async (t) => {
  const rig = await labelled({ cartridges: 1 });
  await put(rig, 'c/0');
  const events: (() => void)[] = [
    () => { rig.change((s) => { s.position = 0; }); },
    () => { rig.change((s) => { s.position -= 7; s.fileSkew = 3; }); },
    () => { rig.change((s) => { s.position = 0; s.isReset = true; }); },
    () => { rig.change((s) => { if (s.loaded !== null) s.loaded.isEjected = true; }); },
    () => { const m = rig.medium('A00001'); m.write(m.length, Buffer.from('written with dd')); },
  ];
  for (const [i, event] of events.entries()) {
    event();
    const before = Buffer.concat(rig.medium('A00001').files());
    await reads(t, rig, `c/${i + 1}`, await put(rig, `c/${i + 1}`));
    t.ok(Buffer.concat(rig.medium('A00001').files()).subarray(0, before.length).equals(before));
  }
  await rescan(rig);
  t.equal((await keys(rig)).length, 6);
});

t.test('a stale index neither overwrites nor condemns newer objects', async (t) => {
  for (const args of [['put', 'c/third'], ['get', 'c/new']]) {
    const rig = await labelled();
    await put(rig, 'c/old');
    fs.cpSync(rig.indexDir, `${rig.indexDir}.old`, { recursive: true });
    const data = await put(rig, 'c/new');
    rig.deleteIndex();
    fs.renameSync(`${rig.indexDir}.old`, rig.indexDir);
    fails(t, await rig.run(args), 75, /older than cartridge A00001; run scoutfs tape scan/);
    fails(t, await rig.run(['list', '']), 75, /run scoutfs tape scan/);
    await ok(rig, ['scan']);
    await put(rig, 'c/third');
    await reads(t, rig, 'c/new', data);
  }
});

t.test('foreign, blank, protected and wrong cartridges are not written', async (t) => {
  const rig = new TapeRig(newDir(), { cartridges: 4 });
  rig.medium('A00002').write(0, Buffer.from('a backup'));
  rig.medium('A00003').write(0, Buffer.alloc(1024 * KIB));
  fails(t, await rig.run(['label', 'A00002']), 77, /without a scoutfs label; --force/);
  fails(t, await rig.run(['label', 'A00003']), 77, /unreadable first block; --force/);
  fails(t, await rig.run(['label', 'A00009']), 69, /A00009 is not in the library/);
  await ok(rig, ['label', 'A00001']);
  await put(rig, 'c/1');
  fails(t, await rig.run(['label', 'A00001']), 77, /live objects: 1/);
  rig.change((s) => s.writeProtected.push('A00001', 'A00004'));
  fails(t, await rig.run(['label', 'A00004']), 77, /A00004 is write-protected/);
  fails(t, await rig.run(['put', 'c/2']), 77, /A00001 is write-protected/);
  rig.unload();
  rig.change((s) => { s.writeProtected = []; });
  for (const part of ['index', 'data']) {
    fs.copyFileSync(join(rig.libraryDir, `A00002.${part}`), join(rig.libraryDir, `A00001.${part}`));
  }
  fails(t, await rig.run(['put', 'c/2']), 77, /wrong cartridge.*A00001/);
  fails(t, await rig.run(['get', 'c/1']), 77, /wrong cartridge.*A00001/);
  t.strictSame(rig.names.map((name) => rig.medium(name).length), [1, 1, 1, 0]);
  await ok(rig, ['label', '--force', 'A00002']);
  await put(rig, 'c/2');
});

t.test('an absent cartridge is named, and its objects are not reported as missing', async (t) => {
  const rig = await labelled({ capacityBytes: 400 * KIB });
  const marker = await put(rig, MARKER, 10);
  const data = await put(rig, 'c/1');
  await put(rig, 'c/2');
  rig.remove('A00001');
  fails(t, await rig.run(['get', 'c/1', '0', '1']), 69, /cartridge A00001 is not in the library/);
  t.match((await ok(rig, ['status'])).toString(), /waiting for cartridge A00001/);
  rig.deleteIndex();
  fails(t, await rig.run(['scan']), 1, /A00001 was not read/);
  fails(t, await rig.run(['get', 'c/1']), 69, /A00001/);
  fails(t, await rig.run(['list', 'c/']), 75, /A00001/);
  t.strictSame(await keys(rig, 'c/2'), ['c/2']);
  rig.insert('A00001');
  await ok(rig, ['scan', 'A00001']);
  await reads(t, rig, 'c/1', data);
  t.strictSame((await statusOf(rig)).waiting, []);
  rig.change((s) => { s.isBroken = true; });
  fails(t, await rig.run(['get', 'c/1']), 75, /Input\/output error/);
  rig.change((s) => { s.isBroken = false; });
  rig.remove('A00001');
  fails(t, await rig.run(['forget', 'A00001']), 77, /live objects \(2\); --force/);
  await ok(rig, ['forget', '--force', 'A00001']);
  fails(t, await rig.run(['get', 'c/1']), 66, /not found/);
  await rescan(rig);
  await reads(t, rig, MARKER, marker);
});

t.test('deletions survive a scan, and an emptied cartridge can be reused', async (t) => {
  const rig = await labelled({ capacityBytes: 400 * KIB });
  const marker = await put(rig, MARKER, 10);
  for (const key of ['c/1', 'c/2']) await put(rig, key);
  await ok(rig, ['delete', 'c/1']);
  await ok(rig, ['delete', 'c/never']);
  await ok(rig, ['scan']);
  fails(t, await rig.run(['get', 'c/1']), 66, /not found/);
  await put(rig, 'n/1', 10);
  await rescan(rig);
  t.strictSame(await keys(rig), ['c/2', 'n/1', MARKER]);
  t.hasStrict((await statusOf(rig)).cartridges[0], { live_bytes: 10 });
  await ok(rig, ['label', '--force', 'A00001']);
  await rescan(rig);
  t.strictSame(await keys(rig), ['c/2', 'n/1', MARKER]);
  await reads(t, rig, MARKER, marker);
});

t.test('corruption is reported, and a scan continues after it', async (t) => {
  const rig = await labelled({ cartridges: 2 });
  const objects = [];
  for (let i = 0; i < 4; i++) objects.push(await put(rig, `c/${i}`));
  const path = join(rig.libraryDir, 'A00001.data');
  const recording = fs.readFileSync(path);
  recording.fill(0, 100 * KIB, 101 * KIB);
  fs.writeFileSync(path, recording);
  const altered = await rig.run(['get', 'c/0', '0', '10']);
  fails(t, altered, 66, /does not match its size and SHA-256/);
  t.equal(altered.stdout.length, 0);
  const [[, one], [, two]] = [await place(rig, 'c/1'), await place(rig, 'c/2')];
  rig.change((s) => s.badFiles.push(`A00001:${one + 1}`, `A00001:${two - 1}`));
  rig.deleteIndex();
  fails(t, await rig.run(['scan']), 1, /A00001 has unreadable files/);
  t.strictSame(await keys(rig), ['c/0', 'c/1', 'c/2', 'c/3']);
  for (const i of [1, 2, 3]) await reads(t, rig, `c/${i}`, objects[i] ?? Buffer.alloc(0));
  await put(rig, 'c/4');
  t.equal((await place(rig, 'c/4'))[0], 'A00002');
  rig.medium('A00002').write(2, Buffer.from('overwritten'));
  rig.unload();
  fails(t, await rig.run(['get', 'c/4']), 66, /no matching label/);
});

t.test('repeated write errors close one cartridge', async (t) => {
  const rig = await labelled({ cartridges: 2 });
  const first = await put(rig, 'c/1');
  rig.change((s) => s.badFiles.push('A00001:8', 'A00001:10', 'A00001:11'));
  for (let i = 0; i < 2; i++) {
    fails(t, await rig.run(['put', 'c/2'], first), 75, /cannot write to cartridge A00001/);
  }
  t.strictSame(await keys(rig), ['c/1']);
  await put(rig, 'c/2');
  t.strictSame((await statusOf(rig)).cartridges.map((c) => c.state), ['read-only', 'writable']);
  await reads(t, rig, 'c/1', first);
});

t.test('a corrupt cache file is replaced from the tape', async (t) => {
  const rig = await labelled({ cartridges: 1 });
  const data = await put(rig, 'n/1', 100);
  const cache = join(rig.indexDir, 'cache');
  const [file = ''] = fs.readdirSync(cache, { recursive: true, encoding: 'utf8' })
    .filter((path) => path.includes('/'));
  fs.writeFileSync(join(cache, file), Buffer.alloc(100));
  await reads(t, rig, 'n/1', data);
  t.ok(fs.readFileSync(join(cache, file)).equals(data));
});

t.test('an object larger than a cartridge does not use up the library', async (t) => {
  const rig = await labelled({ cartridges: 4, capacityBytes: 400 * KIB });
  for (const size of [900 * KIB, 900 * KIB, 600 * KIB]) {
    fails(t, await rig.run(['put', 'c/big'], randomBytes(size)), 73, /does not fit/);
  }
  t.strictSame((await statusOf(rig)).cartridges.map((c) => c.state), ['full', 'full', 'empty', 'empty']);
  await put(rig, 'c/small', 390 * KIB);
});

t.test('a drive without a changer asks for cartridges by name', async (t) => {
  const rig = await labelled({ cartridges: 2, hasChanger: false, capacityBytes: 400 * KIB });
  const data = await put(rig, 'c/1');
  fails(t, await rig.run(['put', 'c/2'], data), 75, /insert A00001/);
  rig.insertInDrive('A00001');
  await put(rig, 'c/2');
  fails(t, await rig.run(['get', 'c/1']), 69, /labelled A00001.*insert A00002/);
  rig.deleteIndex();
  fails(t, await rig.run(['scan']), 1, /A00002 was not read/);
  rig.insertInDrive('A00002');
  await ok(rig, ['scan']);
  await reads(t, rig, 'c/1', data);
});

t.test('processes share the drive, and only drive users wait for it', async (t) => {
  const rig = await labelled({ cartridges: 1 });
  const marker = await put(rig, MARKER, 10);
  const objects = [0, 1, 2].map(() => randomBytes(600 * KIB));
  t.strictSame(await Promise.all(objects.map(async (data, i) => {
    const child = spawn(rig.program, ['put', `c/${i}`]);
    child.stdin.end(data);
    return (await once(child, 'exit'))[0] as number;
  })), [0, 0, 0]);
  for (const [i, data] of objects.entries()) {
    t.ok(spawnSync(rig.program, ['get', `c/${i}`]).stdout.equals(data));
  }
  fs.appendFileSync(rig.configPath, 'wait: 100ms\n');
  await withLock({ path: join(rig.indexDir, 'drive.lock'), resource: '', purpose: 'put c/9',
    clock: realClock, waitMs: 30_000 }, async () => {
    fails(t, await rig.run(['get', 'c/0']), 75, /in use by process \d+ on .* \(put c\/9\) since/);
    await reads(t, rig, MARKER, marker);
    for (const args of [['list', ''], ['locate', 'c/0'], ['delete', 'c/0'], ['status']]) await ok(rig, args);
  });
});

t.test('configuration and arguments', async (t) => {
  const rig = await labelled({ cartridges: 1 });
  const clean = fs.readFileSync(rig.configPath, 'utf8');
  fs.writeFileSync(rig.configPath, `\ufeff# library\r\n${clean.replaceAll('\n', ' # note\r\n')}`);
  await put(rig, 'c/1');
  for (const args of [['get', '../x'], ['get', 'c/1', '5'], ['list', '/'], ['label', 'a\x1bb']]) {
    fails(t, await rig.run(args), 64, /invalid|OFFSET and LENGTH/);
  }
  for (const [text, message] of [['', /configuration is empty.*drive: /], ['drive: nst0', /absolute/],
    [`${clean}chnager: /x`, /line \d+.*did you mean 'changer'/], ['index: /x', /drive is required/],
  ] as const) {
    fs.writeFileSync(rig.configPath, text);
    fails(t, await rig.run(['status']), 78, message);
  }
  fails(t, await rig.run(['status', '-c', root.dir, '-t', 'far']), 78, /far\.yaml: No such file/);
});
