/** Retiring and reusing cartridges, and mistakes of the operator, against docs/tape.md. */
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import { listed, newSite, placeOf, run, steps } from './pool_steps.js';
import type { TapeSite } from './site.js';
import { MINUTE_MS, OBJECT_BYTES, dataOf } from './site.js';

t.setTimeout(300_000);

/** A reclaim has moved c/a to A00002, and kept A00001 for the bad blocks of c/b. */
async function kept(t: Test): Promise<TapeSite> {
  const site = await newSite(t, { mailSlots: 1, cartridges: 3 });
  await steps(site, 'put c/a', 'put c/b');
  const place = await placeOf(site, 'c/b');
  site.rig.change((s) => s.badFiles.push(place));
  await run(site, 'reclaim A00001');
  return site;
}

/** The index is from after the put of c/a, and before `commands`. */
async function restored(t: Test, ...commands: string[]): Promise<TapeSite> {
  const site = await newSite(t, { cartridges: 3 });
  await steps(site, 'put c/a');
  await site.idle();
  fs.cpSync(site.rig.indexDir, join(site.dir, 'backup'), { recursive: true });
  await steps(site, ...commands);
  await site.idle();
  site.rig.deleteIndex();
  fs.renameSync(join(site.dir, 'backup'), site.rig.indexDir);
  return site;
}

for (const losesIndex of [false, true]) {
  t.test(`scan prefers the moved copy; lost index: ${losesIndex}`, async (t) => {
    const site = await kept(t);
    await (losesIndex ? site.rescan() : steps(site, 'scan'));
    t.match(await placeOf(site, 'c/a'), /^A00002/);
    t.match(await run(site, 'forget --force A00001'), { out: /1 live object .*: c\/b\n/ });
    await steps(site, 'label --force A00001', 'get c/a');
  });
}

for (const commands of [[], ['reclaim A00002']]) {
  t.test(`a copy that was away during the scan survives ${commands[0] ?? 'forget'}`, async (t) => {
    const site = await kept(t);
    await steps(site, 'export A00002');
    await run(site, 'scan');
    await t.resolves(steps(site, 'import', ...commands, 'forget --force A00001', 'get c/a'));
  });
}

t.test('a cartridge with read errors takes no writes', async (t) => {
  const site = await kept(t);
  await steps(site, 'scan');
  t.match(await run(site, 'status'), { out: /A00001 +read-only .*read errors/ });
  t.match(await run(site, 'reclaim A00001'),
    { err: /forget --force A00001 --config \S+ and scoutfs tape export A00001 --config/ });
  await steps(site, 'forget --force A00001', 'scan');
  t.match(await run(site, 'status'), { out: /A00001 +read-only/ });
  await steps(site, 'forget --force A00001', 'export A00001');
  site.rig.deleteIndex();
  t.match(await run(site, 'scan'), { status: 1, err: /A00001 is in a mail slot/ });
  t.match(await run(site, 'status'), { out: /A00001 +unscanned +outside/ });
  await steps(site, 'forget --force A00001');
  t.strictSame(await listed(site), ['c/a']);
});

const REUSE = ['reclaim A00001', 'reclaim A00002'];

for (const commands of [[], REUSE]) {
  t.test(`label --force keeps unknown records after ${commands.length} reclaims`, async (t) => {
    const site = await restored(t, ...commands, 'put c/b');
    await steps(site, 'forget --force A00001', 'forget A00002');
    t.match(await run(site, 'label --force A00001'), { status: 77, err: /tape scan/ });
    await steps(site, 'scan', 'get c/a', 'get c/b', 'forget --force A00001', 'label --force A00001');
  });
}

t.test('no object is missing until a relabelled cartridge is scanned', async (t) => {
  const site = await restored(t, ...REUSE, 'put c/b');
  t.match(await run(site, 'get c/a'), { err: /tape scan/ });
  t.match(await run(site, 'scan'), { status: 1, err: /forget --force A00001/ });
  t.match(await run(site, 'status'), { out: /A00001 +unscanned .*labelled again/ });
  for (const command of ['list', 'get c/a', 'get c/b']) t.match(await run(site, command), { status: 75 });
  await steps(site, 'forget --force A00001', 'forget A00002');
  for (const command of ['list', 'get c/a', 'get c/b']) t.match(await run(site, command), { err: /tape scan/ });
  await steps(site, 'scan', 'get c/a', 'get c/b');
});

t.test('a second drive takes the put that a stopped owner leaves', async (t) => {
  const site = await newSite(t, { drives: 2, config: '' });
  await steps(site, 'put c/a');
  await site.clock.advance(2000);
  // Unlike a kill, this keeps the locks.
  const writer = String([0, 1].find((i) => site.driveRecord(i).isFilling));
  for (const { args, process } of site.running) process.isDead = args[1] === writer;
  const startMs = site.clock.monotonicMs();
  await steps(site, 'put c/b');
  t.ok(site.clock.monotonicMs() - startMs < MINUTE_MS);
});

t.test('a wrong pool, a wrong drive_index and a removed spool', async (t) => {
  const site = await newSite(t, { config: 'spool_size: 1M' });
  const { configPath, indexDir } = site.rig;
  const config = fs.readFileSync(configPath, 'utf8');
  for (const [line, status] of [['pool: other', 78], ['drive_index: 5', 75]] as const) {
    fs.writeFileSync(configPath, config + line);
    t.match(await run(site, 'put c/a'), { status }, line);
    await site.idle();
  }
  fs.writeFileSync(configPath, config);
  t.notMatch((await run(site, 'status')).out, /^5 /m);
  async function* input(): AsyncGenerator<Buffer> {
    fs.rmSync(join(indexDir, 'spool'), { recursive: true });
    yield dataOf('c/a', OBJECT_BYTES);
  }
  t.match(await site.until(site.start(['put', 'c/a'], { input: input() }).exit),
    { status: 75, stderr: /spool directory .* was removed/ });
});

t.test('label --force keeps a moved copy that was away during the scan', async (t) => {
  const site = await kept(t);
  for (const command of ['export A00002', 'scan', 'import']) await run(site, command);
  t.match(await run(site, 'label --force A00002'), { status: 77, err: /newest copy of c\/a/ });
});

t.test('a cartridge with a torn label can be erased', async (t) => {
  const site = await newSite(t, { cartridges: 2 });
  await steps(site, 'put c/a');
  await site.idle();
  site.onCommand = (op) => {
    if (op === 'flush-mark' && site.rig.medium('A00001').length <= 2) site.rig.cutPower({ lostItems: 0, isTorn: true });
  };
  await run(site, 'reclaim A00001');
  site.onCommand = null;
  t.match(await run(site, 'reclaim A00001'), { err: /may hold new records/ });
  await steps(site, 'forget --force A00001', 'label --force A00001', 'get c/a');
});
