/** `scoutfs tape reclaim` against the promises of docs/tape.md. Crashes are in reclaim_crashes.slow.test.ts. */
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import { TapeError } from '../../../host/env/tape.js';
import { isLocked } from '../../../host/tape/files.js';
import { ObjectIndex } from '../../../host/tape/object_index.js';
import { LIVE, json, listed, mostlyDead, newSite, placeOf, run, steps } from './pool_steps.js';
import type { TapeSite } from './site.js';
import { OBJECT_BYTES, dataOf } from './site.js';

t.setTimeout(300_000);

const isErased = (site: TapeSite, name = 'A00001'): boolean => site.rig.medium(name).length === 2;

/** With the present index, and with a rebuilt one. */
async function holdsExactly(t: Test, site: TapeSite, keys: string[]): Promise<void> {
  for (const index of ['present', 'rebuilt']) {
    if (index === 'rebuilt') await site.rescan();
    t.strictSame(await listed(site), keys.toSorted(), `the ${index} index`);
    await steps(site, ...keys.map((key) => `get ${key}`));
  }
}

/** Calls `action` before the next device command of this kind. */
function before(site: TapeSite, wanted: string, action: () => void): void {
  site.onCommand = (op) => {
    if (op !== wanted) return;
    site.onCommand = null;
    action();
  };
}

/** Flips a bit in the first record of `key` on a cartridge. */
function corrupt(site: TapeSite, name: string, key: string): void {
  const path = join(site.rig.libraryDir, `${name}.data`);
  const bytes = fs.readFileSync(path);
  const at = bytes.indexOf(dataOf(key));
  bytes.writeUInt8(bytes.readUInt8(at) ^ 1, at);
  fs.writeFileSync(path, bytes);
}

/** @returns a function that restores the backup */
function backUp(site: TapeSite, part = ''): () => void {
  const [path, copy] = [join(site.rig.indexDir, part), join(site.dir, 'backup')];
  fs.cpSync(path, copy, { recursive: true });
  return () => {
    fs.rmSync(path, { recursive: true });
    fs.renameSync(copy, path);
  };
}

t.test('the choice of cartridges', async (t) => {
  const site = await mostlyDead(t);
  const cartridges = [{ name: 'A00001', outcome: 'reclaimed', moved_objects: 3, moved_bytes: 3 * OBJECT_BYTES }];
  t.match(await json(site, 'reclaim --dry-run'), { dry_run: true, cartridges });
  t.match(await run(site, 'reclaim --threshold 30%'), { status: 0, out: /^no full cartridge/ });
  t.match(await run(site, 'reclaim --threshold 30 A00001 A00003'), { status: 0, out: /empty\n.*above/ });
  for (const bad of ['0.5', '101', 'half']) t.match(await run(site, `reclaim --threshold ${bad}`), { status: 64 });
  t.match(await run(site, 'reclaim A00001 B1'), { status: 77, err: /no cartridge B1/ });
  site.rig.remove('A00001');
  t.match(await run(site, 'reclaim'), { status: 0, out: /^skipped A00001/ });
  t.match(await run(site, 'reclaim A00001'), { status: 1, err: /not in the library/ });
  t.equal(site.rig.counters().loads, 0);
  site.rig.insert('A00001');
  site.rig.change((s) => s.writeProtected.push('A00001'));
  t.match(await run(site, 'reclaim'), { status: 1, err: /write-protected/ });
  site.rig.change((s) => s.writeProtected.pop());
  const outputs = await site.until(Promise.all([site.ok(['reclaim']), site.ok(['reclaim'], { host: 'b' })]));
  t.match(outputs.join(''), /^reclaimed A00001: moved 3 objects.*\nno full cartridge.*\n$/, 'two at once');
  await holdsExactly(t, site, LIVE);
});

for (const [drives, spoolObjects, loads] of [[1, 6, 3], [1, 4, 5], [2, 2, 2]] as const) {
  t.test(`${drives} drives and a spool of ${spoolObjects} objects need ${loads} loads`, async (t) => {
    const site = await mostlyDead(t, { drives, config: `spool_size: ${spoolObjects * OBJECT_BYTES / 1024}K` });
    const spool = join(site.rig.indexDir, 'spool');
    let bytesMax = 0;
    site.onCommand = () => {
      bytesMax = Math.max(bytesMax, fs.readdirSync(spool).reduce((n, f) => n + fs.statSync(join(spool, f)).size, 0));
    };
    await steps(site, 'reclaim');
    site.onCommand = null;
    t.strictSame([isErased(site), site.rig.counters().loads, bytesMax, fs.readdirSync(spool)],
      [true, loads, spoolObjects / 2 * OBJECT_BYTES, []]);
    await holdsExactly(t, site, LIVE);
  });
}

t.test('a deletion and a put between the read and the write of a batch stay in force', async (t) => {
  const site = await mostlyDead(t, { isInstant: false });
  const input = dataOf('new');
  let others: Promise<unknown> = Promise.resolve();
  before(site, 'read', () => { others = site.ok(['put', 'c/2'], { input }); });
  const reclaim = site.ok(['reclaim']);
  // The put gets the drive after the first job, and this follows the job that reads the batch.
  while (site.rig.counters().bytesRead < OBJECT_BYTES) await site.clock.advance(1000);
  const later = dataOf('newer');
  await site.until(Promise.all([others, site.ok(['delete', 'n/0']), site.ok(['put', 'c/1'], { input: later })]));
  t.notOk(isErased(site), 'they do not wait for the reclaim');
  await site.until(reclaim);
  const tape = Buffer.concat(site.rig.medium('A00002').files());
  t.ok(tape.indexOf(dataOf('c/1')) > tape.indexOf(later), 'the copy follows the newer version');
  for (const index of ['present', 'rebuilt']) {
    if (index === 'rebuilt') await site.rescan();
    t.strictSame(await listed(site), ['c/1', 'c/2', 'c/8']);
    await site.until(Promise.all([site.get('c/1', 'a', later), site.get('c/2', 'a', input)]));
  }
});

t.test('a queued get follows its object', async (t) => {
  const site = await mostlyDead(t);
  // Its owner takes longer to start than the reclaim takes.
  const start = site.start.bind(site);
  let reclaim: Promise<unknown> | undefined;
  site.start = (args, options) => args[0] !== 'serve' ? start(args, options) : { args, process: site.rig.newProcess(),
    exit: (reclaim ??= site.ok(['reclaim'])).then(() => start(args, options).exit) };
  await steps(site, 'get c/1');
  t.ok(isErased(site));
});

t.test('the deletions on an erased cartridge still cancel records on others', async (t) => {
  const site = await mostlyDead(t);
  await steps(site, 'put c/9', 'reclaim A00002', 'reclaim A00003');
  await holdsExactly(t, site, [...LIVE, 'c/9']);
});

t.test('a pool without room', async (t) => {
  const site = await mostlyDead(t, { cartridges: 2 });
  await steps(site, 'put c/9', 'delete c/1', 'delete c/2');
  site.rig.change((s) => { s.capacityBytes['A00002'] = 0; });
  t.match(await run(site, 'reclaim'), { status: 1, err: /has room/ }, 'keeps the only record of a cached object');
  await steps(site, 'delete c/8', 'delete c/9');
  site.rig.change((s) => { s.capacityBytes['A00002'] = 9 * OBJECT_BYTES; });
  t.match(await run(site, 'reclaim'), { status: 0, out: /^reclaimed A00002.*\nreclaimed A00001/ });
  await holdsExactly(t, site, ['n/0']);
});

t.test('an unreadable live object keeps its cartridge', async (t) => {
  const site = await mostlyDead(t);
  const badFiles = [await placeOf(site, 'c/1'), await placeOf(site, 'n/0'), 'A00001:8'];
  site.rig.change((s) => { s.badFiles = badFiles; });
  t.match(await run(site, 'reclaim'), { status: 1, out: /moved 2 objects/, err: /^.*kept A00001: c\/1 .*unreadable.*\n$/ });
  t.match(await json(site, 'status'), { cartridges: [{ state: 'full', problem: /read errors/, live_objects: 1 }] });
  corrupt(site, 'A00002', 'c/2');
  await steps(site, 'delete c/1');
  t.match(await run(site, 'reclaim'), { status: 0, out: /moved 1 object/ }, 'earlier copies are checked again');
  site.rig.change((s) => { s.badFiles = []; });
  await holdsExactly(t, site, ['n/0', 'c/2', 'c/8']);
});

for (const key of ['c/2', 'n/0']) {
  t.test(`a bad copy of ${key} never replaces its original`, async (t) => {
    const site = await mostlyDead(t);
    before(site, 'flush-mark', () => { corrupt(site, 'A00002', key); });
    t.match(await run(site, 'reclaim'), { status: 1, err: `kept A00001: the new copy of ${key}` });
    site.rig.unload();
    await holdsExactly(t, site, LIVE);
    await steps(site, 'reclaim');
    t.ok(isErased(site));
    await holdsExactly(t, site, LIVE);
  });
}

t.test('a faulty drive is left out', async (t) => {
  const site = await mostlyDead(t, { drives: 2 });
  site.rig.changeDrive(1, { isFaulty: true, hasTapeAlert: false });
  await steps(site, 'reclaim');
  t.match(await json(site, 'status'), { cartridges: [{ state: 'empty' }], drives: [{ fault: null }, { fault: { message: /./ } }] });
});

for (const part of ['', 'objects']) {
  t.test(`a stale backup of index/${part} loses nothing`, async (t) => {
    const site = await newSite(t);
    await steps(site, 'put c/1', 'delete c/1');
    await site.idle();
    const restore = backUp(site, part);
    await steps(site, 'put c/2', 'put c/3');
    await site.idle();
    restore();
    t.match(await run(site, 'reclaim A00001'), part === '' ? { status: 75, err: /tape scan/ } : { out: /moved 2/ });
    await steps(site, 'scan');
    await holdsExactly(t, site, ['c/2', 'c/3']);
  });
}

t.test('an index from before a reclaim', async (t) => {
  const site = await mostlyDead(t);
  const restore = backUp(site);
  await steps(site, 'reclaim');
  restore();
  t.match(await run(site, 'reclaim'), { status: 1, err: /labelled again/ });
  t.match(await run(site, 'put c/9'), { status: 75, err: /tape scan/ });
  t.match(await run(site, 'scan'), { status: 1, err: /forget --force A00001 --config \S+ and scan again/ });
  await steps(site, 'forget A00001', 'scan');
  await holdsExactly(t, site, LIVE);
});

t.test('an index from the moment of an erasure does not repeat it', async (t) => {
  const site = await mostlyDead(t);
  let restore: (() => void) | undefined;
  site.onCommand = () => { if (isErased(site)) restore ??= backUp(site); };
  await steps(site, 'reclaim', 'reclaim A00002');
  site.onCommand = null;
  restore?.();
  t.match(await run(site, 'status'), { out: /reclaim was interrupted/ });
  t.match(await run(site, 'reclaim'), { status: 1, err: /labelled again/ });
  for (const badFiles of [['A00001:1'], ['A00001:0', 'A00001:1']]) {
    site.rig.change((s) => { s.badFiles = badFiles; });
    t.match(await run(site, 'reclaim'), { status: 1 }, 'a read error does not prove that it is empty');
  }
  site.rig.change((s) => { s.badFiles = []; });
  site.onCommand = (op) => { if (op === 'space') throw new TapeError('device', 'Input/output error'); };
  t.match(await run(site, 'reclaim'), { status: 1, err: /may hold new records/ }, 'nor does a failure to space');
  site.onCommand = null;
  t.match(await run(site, 'scan'), { status: 1, err: /forget --force A00001 .* and[^]*forget --force A00002 .* and/ });
  t.match(await run(site, 'forget A00002'), { status: 77, err: /live objects/ });
  await steps(site, 'forget --force A00001', 'forget --force A00002', 'scan');
  await holdsExactly(t, site, LIVE);
});

t.test('no drive is held while the whole index is read', async (t) => {
  const site = await mostlyDead(t);
  const held = new Set<boolean>();
  const entries = Reflect.get(ObjectIndex.prototype, 'entries');
  t.teardown(() => { ObjectIndex.prototype.entries = entries; });
  ObjectIndex.prototype.entries = function (prefix) {
    held.add(isLocked(join(site.rig.indexDir, 'drives', '0.lock')));
    return entries.call(this, prefix);
  };
  site.onCommand = (_, process) => { if (isErased(site)) process.kill(); };
  await run(site, 'reclaim');
  site.onCommand = null;
  t.match(await run(site, 'reclaim'), { status: 0, out: /^reclaimed A00001/ });
  t.strictSame([...held], [false]);
});
