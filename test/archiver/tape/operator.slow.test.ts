/** `scoutfs tape export`, `import`, `status` and `health`, against docs/tape.md. */
import t from 'tap';
import { json, newSite, placeOf, run, steps } from './pool_steps.js';
import { TapeSite } from './site.js';

t.setTimeout(300_000);

const health = async (site: TapeSite, host = 'a'): Promise<unknown> =>
  JSON.parse(String(await site.until(site.ok(['health'], { host })))) as unknown;

t.test('a cartridge goes to the vault and returns', async (t) => {
  const site = await newSite(t, { mailSlots: 1, drives: 2 });
  await steps(site, 'put c/1');
  t.match(await run(site, 'export A00001 A00004 B1'), { status: 1, out: 'exported A00001 to mail slot 5\n',
    err: /A00004 .*mail slots are full.*\n.*B1 .*not in the library/ }, 'from the drive of a running owner');
  await steps(site, 'export A00001', 'put c/2');
  t.match(await placeOf(site, 'c/2'), /^A00002/);
  t.match(await run(site, 'get c/1'), { status: 69, err: /A00001.*tape import/ });
  t.match(await run(site, 'scan'), { status: 1, err: /A00001 was not read/ });
  t.match(await run(site, 'status'), { out: /A00001 +writable +outside[^]*waiting for cartridge A00001; import/ });
  site.rig.remove('A00001');
  t.match(await run(site, 'export A00001'), { status: 0, out: /already outside/ });
  t.match(await run(site, 'import A00001'), { status: 1, err: /not in a mail slot/ });
  t.hasStrict(await health(site), { wanted: ['A00001'], wanted_cartridges: 1, writable_cartridges: 3 });
  site.rig.insertInMailSlot('A00001');
  t.match(await json(site, 'import'), { imported: [{ name: 'A00001', kind: 'pool' }] });
  t.hasStrict(await health(site), { wanted_cartridges: 0, writable_cartridges: 4 });
  await steps(site, 'get c/1', 'export A00001');
  site.rig.remove('A00001');
  site.rig.insert('A00001');
  await t.resolves(steps(site, 'get c/1'), 'a magazine needs no import');
});

t.test('an export during writes loses none of them', async (t) => {
  const site = await newSite(t, { mailSlots: 1, isInstant: false });
  const keys = ['c/1', 'c/2', 'c/3', 'c/4'];
  const writer = (async () => { for (const key of keys) await site.put(key); })();
  await site.clock.advance(10_000);
  await site.until(Promise.all([site.ok(['export', 'A00001']), writer]));
  t.match([await placeOf(site, 'c/1'), await placeOf(site, 'c/4')], [/^A00001/, /^A00002/]);
  await steps(site, 'import', ...keys.map((key) => `get ${key}`));
});

t.test('new, foreign and cleaning cartridges', async (t) => {
  const site = await newSite(t, { mailSlots: 3, config: 'barcodes: [A]' });
  for (const name of ['A9', 'B1', 'CLN1']) site.rig.insertInMailSlot(name);
  t.match(await run(site, 'import A9'), { status: 1, err: /no storage slot/ }, 'the loaded cartridge keeps its slot');
  for (const name of ['A00001', 'A00002']) site.rig.remove(name);
  site.rig.deleteIndex();
  t.match(await run(site, 'import'), { status: 0, out: /A9.*label.*\n.*CLN1.*cleaning.*\nignored mail slot 6: .*B1/ });
  for (const verb of ['import', 'export']) t.match(await run(site, `${verb} B1`), { status: 1, err: /barcodes/ });
  await steps(site, 'export CLN1 A9');
  t.equal(site.rig.counters().loads, 0);
});

t.test('a cartridge that leaves without an export is absent', async (t) => {
  const site = await newSite(t, { drives: 1, hosts: [['a']] });
  const absentOn = async (host: string): Promise<string> =>
    String(await site.until(site.ok(['absent'], { host })));
  await steps(site, 'put c/1');
  t.equal(await absentOn('a'), '', 'one is in the drive');

  site.rig.remove('A00002');
  await health(site);
  t.equal(await absentOn('b'), 'A00002\n', 'a host without a drive learns it too');

  t.match(await run(site, 'export A00002'), { status: 0, out: /already outside/ });
  t.strictSame([await absentOn('b'), await absentOn('a')], ['', ''], 'it has left in a magazine');
  t.match(await run(site, 'export A00009'), { status: 1, err: /not in the library/ });

  site.rig.insert('A00002');
  t.equal(await absentOn('a'), '');
  site.rig.remove('A00002');
  t.equal(await absentOn('a'), 'A00002\n', 'the earlier export does not count');
});

t.test('verify skips an exported cartridge, and no other', async (t) => {
  const site = await newSite(t, { mailSlots: 1 });
  await steps(site, 'put n/1');
  t.match(await run(site, 'verify n/1'), { status: 0, out: /^$/ });

  await site.idle();
  site.rig.remove('A00001');
  t.match(await run(site, 'verify n/1'), { status: 69 });
  await steps(site, 'export A00001');
  t.match(await run(site, 'verify n/1'), { status: 0, out: 'cartridge A00001 is exported' });
});

t.test('without mail slots, and without a changer', async (t) => {
  t.match(await run(await newSite(t), 'export A00001'), { status: 78, err: /no mail slots/ });
  const site = new TapeSite({ hasChanger: false, isInstant: true });
  t.teardown(() => { site.remove(); });
  site.rig.insertInDrive('A00001');
  await steps(site, 'label A00001', 'put c/1');
  for (const command of ['export A00001', 'import']) t.match(await run(site, command), { status: 78, err: /no changer/ });
  t.match(await run(site, 'reclaim A00001'), { status: 1, err: /needs a changer/ });
  await steps(site, 'delete c/1', 'reclaim A00001', 'put c/2', 'get c/2');
});

t.test('drives, faults and the queue', async (t) => {
  const site = await newSite(t, { isInstant: false, hosts: [['a']] });
  site.rig.changeDrive(0, { needsCleaning: true });
  site.rig.change((s) => { s.rejected['A00001'] = 'ejected'; });
  await steps(site, 'put c/1');
  await site.idle();
  site.rig.unload();
  const work = Promise.all([site.get('c/1'), site.put('c/2'), site.put('c/3')]);
  await site.clock.advance(10_000);
  t.match(await json(site, 'status'), { queue: { writes: 2, reads: 1, cartridges: ['A00002'], oldest_age_sec: /^(9|10)$/ },
    drives: [{ index: 0, host: 'a', serial: 'FAKE0', cartridge: 'A00002', needs_cleaning: true }] });
  t.hasStrict(await health(site, 'b'), { drives: 1, busy_drives: 1, faulty_drives: 0, cleaning_requests: 1,
    queued_writes: 2, queued_reads: 1, rejected_cartridges: 1, writable_cartridges: 3 }, 'on a host without a drive');
  await site.until(work);
  site.rig.changeDrive(0, { isFaulty: true });
  await run(site, 'get c/1');
  t.match((await run(site, 'status')).out, /Drive 0 failed .*hardware fault\n.*cleaning.\nDrive 0 rejected A00001/);
  t.hasStrict(await health(site), { faulty_drives: 1 });
  site.rig.changeDrive(0, { isFaulty: false, needsCleaning: false });
  await site.idle();
  site.rig.unload();
  site.rig.remove('A00001');
  await steps(site, 'get c/1');
  t.hasStrict(await health(site), { faulty_drives: 0, cleaning_requests: 0, rejected_cartridges: 0 });
});
