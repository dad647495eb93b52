/**
 * Kills, power cuts and faults lose no acknowledged object: at every command of a write, at random,
 * and with real processes. SCOUTFS_SEEDS sets the number of random runs.
 *
 * By default each command meets one kind of crash; the nightly run tries all kinds.
 */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import t from 'tap';
import { nightly } from '../../lib/mounted.js';
import { SEEDED, seedRange } from '../../lib/seeds.js';
import { CRASHES, crashAtEveryCommand } from './crash_points.js';
import { readState } from './fake.js';
import { KILLED, MINUTE_MS, OBJECT_BYTES, TapeSite, dataOf } from './site.js';
import { labelled, reads, rescan } from './store_steps.js';

t.setTimeout(600_000);

async function tryPut(site: TapeSite, stored: Map<string, Buffer>, key: string): Promise<boolean> {
  const { status } = await site.start(['put', key], { input: dataOf(key) }).exit;
  if (status === 0) stored.set(key, dataOf(key));
  return status === 0;
}

for (const crash of Object.keys(CRASHES) as (keyof typeof CRASHES)[]) {
  t.test(`${crash} at every command of a write across the end of the medium`, async (t) => {
    const commands = await crashAtEveryCommand(crash, {
      async prepare() {
        const site = await TapeSite.labelled({ isInstant: true, config: 'linger: 200ms' });
        site.rig.change((s) => { s.capacityBytes['A00001'] = 2.8 * OBJECT_BYTES; });
        return site;
      },
      async run(site, stored) {
        await Promise.all(['c/1', 'n/2', 'c/3', 'c/4'].map((key) => tryPut(site, stored, key)));
        if (crash === 'a kill' && stored.size < 4) throw new Error('a client did not survive its owner');
      },
      async resume(site, stored) {
        for (let i = 0; i < 3; i++) if (await tryPut(site, stored, 'c/5')) return;
        throw new Error('writes do not continue');
      },
    }, nightly() ? 1 : Object.keys(CRASHES).length);
    t.ok(commands > 60, `${commands} commands`);
  });
}

t.test('a power cut directly after the acknowledgement', async (t) => {
  const site = await TapeSite.labelled({ isInstant: true });
  t.teardown(() => { site.remove(); });
  await site.until(site.put('c/1').then(() => { site.rig.cutPower(); }));
  await site.rescan();
  await t.resolves(site.until(site.get('c/1')));
});

type Below = (n: number) => number;

/** Works on one key. @returns the versions that it may have; null stands for none */
async function useKey(site: TapeSite, key: string, below: Below): Promise<(Buffer | null)[]> {
  let current: (Buffer | null)[] = [null];
  // The record of a failed put can be adopted at any time until a later put succeeds.
  let failed: Buffer[] = [];
  for (let step = 0; step < 6; step++) {
    await site.clock.sleep(below(20_000));
    const verb = step === 0 ? 'put' : ['put', 'put', 'get', 'get', 'delete'][below(5)] ?? '';
    const input = dataOf(`${key} ${step}`);
    const range = verb === 'get' && below(2) === 0 ? ['0', String(OBJECT_BYTES)] : [];
    const { status, stdout, stderr } =
      await site.start([verb, key, ...range], { host: 'ab'.charAt(below(2)), input }).exit;
    if (![0, 66, 69, 75, KILLED].includes(status)) throw new Error(stderr);
    if (verb === 'put') [current, failed] = status === 0 ? [[input], []] : [current, [...failed, input]];
    else if (verb === 'delete') current = status === 0 ? [null] : [...current, null];
    else if ([0, 66].includes(status) && !isAmong([...current, ...failed], status, stdout)) {
      throw new Error(`get ${key}: unexpected result: ${stderr}`);
    }
  }
  return [...current, ...failed];
}

let reclaims = 0;

/** Reclaims the cartridges that hold objects. */
async function reclaimSome(site: TapeSite, below: Below): Promise<void> {
  for (let round = 0; round < 2; round++) {
    await site.clock.sleep(below(10 * MINUTE_MS));
    const names = /^\w+/.exec(String((await site.start(['locate', `c/${1 + below(5)}`]).exit).stdout)) ?? [];
    const { status, stdout, stderr } = await site.start(['reclaim', ...names], { host: 'ab'.charAt(below(2)) }).exit;
    if (![0, 1, KILLED].includes(status)) throw new Error(stderr);
    if (stdout.includes('reclaimed')) reclaims++;
  }
}

const isAmong = (versions: (Buffer | null)[], status: number, stdout: Buffer): boolean =>
  versions.some((v) => v === null ? status === 66 : status === 0 && v.equals(stdout));

function injectFault(site: TapeSite, drive: number, below: Below): void {
  const { rig } = site;
  [() => [...site.running][below(site.running.size || 1)]?.process.kill(),
    () => { rig.cutPower({ lostItems: below(12) }); },
    () => { rig.changeDrive(drive, { deferredError: { after: below(12), lostItems: below(12) } }); },
    () => {
      rig.changeDrive(drive, { isFaulty: true, hasTapeAlert: below(2) === 0 });
    },
    () => { rig.changeDrive(drive, { isFaulty: false }); },
  ][below(5)]?.();
}

for (const seed of seedRange(nightly() ? 24 : 4)) {
  t.test(`two hosts with random work and faults, seed ${seed}`, SEEDED, async (t) => {
    let draws = 0;
    const below: Below = (n) => dataOf(`${seed} ${draws++}`, 4).readUInt32LE() % n;
    const drives = 2 + seed % 2;
    const site = await TapeSite.labelled({ drives, cartridges: 12, capacityBytes: 9 * OBJECT_BYTES,
      hasLocalSpools: (seed & 2) > 0, hosts: (seed & 4) > 0 ? [['a'], ['b']] : [] });
    t.teardown(() => { site.remove(); });
    site.onCommand = (_, process) => {
      if (below(200) === 0) process.kill();
      if (below(100) === 0) site.clock.after(0, () => { injectFault(site, below(drives), below); });
    };
    const reclaiming = reclaimSome(site, below);
    const model = await site.until(Promise.all(['c/1', 'c/2', 'c/3', 'c/4', 'c/5', 'n/6']
      .map(async (key) => ({ key, versions: await useKey(site, key, below) }))));
    site.onCommand = null;
    await site.until(reclaiming);
    await site.clock.advance(15 * MINUTE_MS);
    for (let i = 0; i < drives; i++) site.rig.changeDrive(i, { isFaulty: false, deferredError: null });
    await site.until(Promise.all([site.ok(['features'], { host: 'b' }), site.put('c/last')]));
    await site.until(site.ok(['reclaim']));
    t.notMatch(String(await site.until(site.ok(['status']))), /read-only/);
    for (const index of ['surviving', 'rebuilt']) {
      if (index === 'rebuilt') await site.rescan();
      await site.until(Promise.all(model.map(async ({ key, versions }) => {
        const { status, stdout, stderr } = await site.start(['get', key]).exit;
        t.ok(isAmong(versions, status, stdout), `${key} with the ${index} index ${stderr}`);
      })));
    }
    t.strictSame(site.ownerErrors, []);
  });
}

t.test('the random runs have erased cartridges', async (t) => { t.ok(reclaims > 0, `${reclaims} times`); });

t.test('real clients survive a SIGKILL of their owner', async (t) => {
  const rig = await labelled({ config: 'linger: 1s' });
  rig.change((s) => { s.crash = { after: 15, how: 'power-loss', lostItems: 99 }; });
  const keys = ['c/1', 'c/2', 'c/3'];
  t.strictSame(await Promise.all(keys.map(async (key) => {
    const child = spawn(rig.program, ['put', key]);
    child.stdin.end(dataOf(key));
    return (await once(child, 'close'))[0] as number;
  })), [0, 0, 0]);
  t.equal(readState(rig.libraryDir).crash, null, 'the owner was killed');
  await rescan(rig);
  for (const key of keys) await reads(t, rig, key, dataOf(key));
});
