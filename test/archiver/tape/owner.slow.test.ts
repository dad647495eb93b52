/**
 * The owners of the drives, with LTO-9's times on a simulated clock: scheduling, the spool, several
 * hosts and drives, and faults.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import { forEachLimit } from '../../../host/util/async.js';
import type { SiteOptions } from './site.js';
import { MINUTE_MS, OBJECT_BYTES, TapeSite, dataOf } from './site.js';
import { fails } from './store_steps.js';

t.setTimeout(600_000);
const keysOf = (prefix: string, count: number): string[] => Array.from({ length: count }, (_, i) => `c/${prefix}${i}`);
const never = (): Promise<void> => new Promise(() => undefined);

function test(name: string, options: SiteOptions, body: (t: Test, site: TapeSite) => Promise<void>): void {
  t.test(name, async (t) => {
    const site = await TapeSite.labelled(options);
    t.teardown(() => { site.remove(); });
    await site.until(body(t, site));
    await site.idle();
    t.strictSame(site.ownerErrors, []);
  });
}

/** Writes a run and reads it back, like the agent. */
async function copy(site: TapeSite, keys: string[], host = 'a', depth = 31): Promise<void> {
  await forEachLimit(keys, depth, (key) => site.put(key, host));
  const lines = String(await site.ok(['locate-all'], { input: Buffer.from(['c/no', '../x', ...keys].join('\n')) }))
    .trim().split('\n').map((line) => line.split(' ')).sort((a, b) => Number(a[2]) - Number(b[2]));
  if (lines.length !== keys.length) throw new Error('locate-all is incomplete');
  await Promise.all(site.rig.names.map((name) =>
    forEachLimit(lines.filter((line) => line[1] === name), 6, ([key = '']) => site.get(key, host))));
}

async function minutesOf(site: TapeSite, work: Promise<unknown>): Promise<number> {
  const startMs = site.clock.monotonicMs();
  await work;
  return (site.clock.monotonicMs() - startMs) / MINUTE_MS;
}

/** Keeps puts in the queue during `work`. @returns its duration */
async function duringWrites(site: TapeSite, work: () => Promise<unknown>): Promise<number> {
  const state = { isDone: false };
  const writers = keysOf('w', 8).map(async (key) => { while (!state.isDone) await site.put(key); });
  await site.clock.sleep(3 * MINUTE_MS);
  const minutes = await minutesOf(site, work());
  state.isDone = true;
  await Promise.all(writers);
  return minutes;
}

async function fillFirst(site: TapeSite): Promise<string[]> {
  site.rig.change((s) => { s.capacityBytes['A00001'] = 9 * OBJECT_BYTES; });
  for (const key of keysOf('old', 9)) await site.put(key);
  site.rig.resetCounters();
  return keysOf('old', 8);
}

test('the tape streams between containers', {}, async (t, site) => {
  await copy(site, keysOf('', 48));
  t.hasStrict(site.rig.counters(), { flushes: 3, reversals: 1, rewinds: 0, stops: 0 });
  site.rig.resetCounters();
  await Promise.all([[], ['0', '9'], ['9', '9']].map((range) => site.ok(['get', 'c/1', ...range])));
  t.ok(site.rig.counters().bytesRead < 2 * OBJECT_BYTES, 'gets of one object share a read');
});

for (const hasLocalSpools of [false, true]) {
  test(`a second host does not rewind the tape; local spools: ${hasLocalSpools}`, { hasLocalSpools }, async (t, site) => {
    await site.put('c/first');
    const one = await minutesOf(site, copy(site, keysOf('x', 48)));
    const two = await minutesOf(site, Promise.all(['a', 'b'].map((host) => copy(site, keysOf(host, 48), host))));
    t.ok(2 * one / two >= 0.9, `${2 * one / two} of one host's rate`);
    await site.clock.sleep(MINUTE_MS);
    await site.put('c/last', 'c');
    t.equal(site.rig.counters().rewinds, 0);
  });
}

test('a put is not acknowledged if its buffered data is lost', {}, async (t, site) => {
  site.rig.changeDrive(0, { deferredError: { after: 20, lostItems: 20 } });
  await copy(site, keysOf('', 4));
  t.ok(site.rig.counters().bytesWritten > 6 * OBJECT_BYTES, 'the batch is written again');
});

test('a recall keeps its cartridge, and waits for one turn', { config: 'turn: 2m' }, async (t, site) => {
  const old = await fillFirst(site);
  const minutes = await duringWrites(site, () => forEachLimit(old, 1, (key) => site.get(key)));
  t.ok(minutes > 2 && minutes < 8, `${minutes} minutes`);
  t.equal(site.rig.counters().loads, 2);
});

test('two drives write together, and one leaves for a recall', { drives: 2 }, async (t, site) => {
  await fillFirst(site);
  t.equal(String(await site.ok(['features'])), 'queue 64\ndrives 2\nlocate-all\nhealth\nabsent\nverify\n');
  t.ok(await duringWrites(site, () => site.get('c/old0')) < 5);
  t.strictSame([...new Set(site.rig.trace().filter((e) => e.kind === 'write')
    .map((e) => `${e.drive} ${e.cartridge}`))].sort(), ['0 A00002', '1 A00003']);
});

test('label gets its turn', { drives: 2, scale: 2 ** 17, config: 'wait: 10m' }, async (t, site) => {
  site.rig.insert('B00001');
  t.ok(await duringWrites(site, () => site.ok(['label', 'B00001'])) < 12);
});

test('a cartridge in the drive of another host', { drives: 2, hosts: [['a'], ['b']], hasLocalSpools: true,
  config: 'turn: 2m' }, async (t, site) => {
  fails(t, await site.start(['put', 'c/1'], { host: 'c' }).exit, 75, /host c has no drive/);
  t.match(String(await site.ok(['features'], { host: 'c' })), /^drives 0$/m);
  await site.put('c/1');
  t.ok(await duringWrites(site, () => site.get('c/1', 'b')) < 8, 'busy');
  await site.get('c/1', 'b');
  t.ok(await minutesOf(site, site.get('c/1')) < 8, 'idle');
  for (const { process } of site.running) process.kill();
  fails(t, await site.start(['get', 'c/1'], { host: 'b' }).exit, 69, /is in drive 0, last used by a/);
  await site.ok(['features']);
  await site.get('c/1', 'b');
});

test('the spool is bounded, and does not deadlock', { config: 'spool_size: 256K' }, async (t, site) => {
  const dir = join(site.rig.indexDir, 'spool');
  let bytesMax = 0;
  site.onCommand = () => {
    bytesMax = Math.max(bytesMax, fs.readdirSync(dir).reduce((n, name) => n + fs.statSync(join(dir, name)).size, 0));
  };
  await copy(site, keysOf('', 20));
  t.ok(bytesMax <= 256 * 1024, `${bytesMax} bytes`);
  const large = dataOf('large', 300 * 1024);
  async function* input(first: Buffer, rest: () => Promise<Buffer>): AsyncGenerator<Buffer> {
    yield first;
    yield await rest();
  }
  const stuck = [site.start(['put', 'c/stalled'], { input: input(large, () => never().then(() => large)) }),
    ...keysOf('', 3).map((key) => site.start(['get', key], { output: never }))];
  await site.clock.sleep(MINUTE_MS);
  await site.ok(['put', 'c/fed'], { input: input(large, () => site.ok(['get', 'c/9'])) });
  for (const { process } of stuck) process.kill();
  await site.get('c/fed', 'a', Buffer.concat([large, dataOf('c/9')]));
  t.strictSame(fs.readdirSync(dir), [], 'dead clients leave nothing');
  t.equal(fs.statSync(dir).mode & 0o777, 0o700);
});

test('an owner that keeps dying fails the request', {}, async (t, site) => {
  site.onCommand = (_, process) => { process.kill(); };
  fails(t, await site.start(['put', 'c/1']).exit, 75, /owner of drive 0 failed 5 times \(exit status 137/);
});

for (const drives of [1, 2]) {
  test(`a new cartridge is waited for; drives: ${drives}`, { drives }, async (t, site) => {
    site.rig.insert('B00001');
    site.rig.change((s) => { s.calibrationMs['B00001'] = 132 * MINUTE_MS; });
    const label = site.start(['label', 'B00001']).exit;
    await site.clock.sleep(5 * MINUTE_MS);
    let keepAlives = 0;
    const minutes = await minutesOf(site, site.ok(['put', 'c/1'], { keepAlive: () => { keepAlives++; } }));
    t.ok(drives === 1 ? keepAlives > 200 : minutes < 5);
    t.match(await label, { status: 0, stderr: /calibrating/ });
  });
}

for (const how of ['ejected', 'never-ready', 'open-fails', 'load-fails'] as const) {
  test(`a rejected cartridge stops no writes: ${how}`, {}, async (t, site) => {
    await site.put('c/1');
    await site.clock.sleep(MINUTE_MS);
    site.rig.unload();
    site.rig.change((s) => { s.rejected['A00001'] = how; s.hasTapeAlert = false; });
    t.ok(await minutesOf(site, site.put('c/2')) < 15);
    t.match(await site.start(['get', 'c/1']).exit, { status: 69, stderr: /cannot load cartridge A00001/ });
    site.rig.change((s) => { s.rejected = {}; });
    await site.get('c/1');
  });
}

for (const hasTapeAlert of [true, false]) {
  test(`a faulty drive condemns nothing; TapeAlert: ${hasTapeAlert}`, { drives: 2 }, async (t, site) => {
    await site.put('n/1');
    await copy(site, keysOf('', 2));
    site.rig.changeDrive(0, { isFaulty: true, needsCleaning: true, hasTapeAlert });
    await site.get('c/0');
    t.match(site.driveRecord(0), { needsCleaning: true, fault: { message: /drive/ } });
    t.match(String(await site.ok(['features'])), /^drives 1$/m);
    site.rig.changeDrive(1, { isFaulty: true, hasTapeAlert });
    for (const verb of ['get', 'put', 'put', 'put']) {
      t.match(await site.start([verb, 'c/0'], { input: dataOf('c/0') }).exit, { status: 75 });
    }
    t.equal((await site.start(['scan', 'A00001']).exit).status, hasTapeAlert ? 75 : 1);
    t.notMatch(String(await site.ok(['status'])), /read-only/);
    for (const i of [0, 1]) site.rig.changeDrive(i, { isFaulty: false });
    const [name, file] = String(await site.ok(['locate', 'c/0'])).split(' ');
    site.rig.change((s) => s.badFiles.push(`${name}:${Number(file)}`));
    fails(t, await site.start(['get', 'c/0']).exit, 66, /unreadable/);
  });
}

test('a drive that recovers before its test read condemns nothing', {}, async (t, site) => {
  for (const key of keysOf('', 2)) await site.put(key);
  await site.clock.sleep(30 * MINUTE_MS);
  site.rig.changeDrive(0, { isFaulty: true, hasTapeAlert: false });
  // The owner queries the drive's health between the failed read and the test read.
  let previous = '';
  site.onCommand = (op) => {
    if (op === 'health' && previous === 'read') {
      site.clock.after(0, () => { site.rig.changeDrive(0, { isFaulty: false }); });
    }
    previous = op;
  };

  fails(t, await site.start(['get', 'c/0']).exit, 75, /a later read succeeded/);
  await t.resolves(site.get('c/0'));
});

test('invalid lists of drives', {}, async (t, site) => {
  const first = '{drive: /x/a, drive_index: 0}';
  for (const [text, message] of [['[]', /is empty/], ['[/x/a]', /needs its number/],
    [`[${first}, ${first}]`, /listed twice/], [`[${first}]\ndrive: /x/b`, /cannot be combined/],
    [`[${first}, {drive: /x/b, drive_index: 1}]`, /need a changer/]] as const) {
    fs.writeFileSync(site.rig.configPath, `index: ${site.rig.indexDir}\ndrives: ${text}\n`);
    fails(t, await site.start(['features']).exit, 78, message);
  }
});
