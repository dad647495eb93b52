/** A library that refuses commands is waited for, and no cartridge is blamed. */
import t from 'tap';
import type { Test } from 'tap';
import { realClock } from '../../../host/env/clock.js';
import type { TapeChanger } from '../../../host/env/tape.js';
import { ChangerBusy, TapeError } from '../../../host/env/tape.js';
import type { FakeProcess } from './fake/process.js';
import { TapeRig, fakeDevices } from './rig.js';

const CLEANING_MS = 120_000;
const BUSY = new ChangerBusy('cleaning');
const JAMMED = new TapeError('device', 'jammed');

/** A library with an object on A00001, an empty drive, and a clock whose sleeps take no time. */
async function library(t: Test, cartridges = 3, drives = 1) {
  const rig = await TapeRig.labelled(t.testdir(), { inProcess: true, cartridges, drives });
  rig.unload();
  await rig.run(['put', 'c/1'], Buffer.from('first'));
  rig.unload();

  let skippedMs = 0;
  const clock = { ...realClock, monotonicMs: () => realClock.monotonicMs() + skippedMs,
    sleep: async (ms: number) => { skippedMs += 6 * ms; } };
  const faulty = (args: string[]) => (faultMs: number,
    fault: (real: TapeChanger, index: number) => Partial<TapeChanger>) => {
    const changer = (path: string, index: number): TapeChanger => {
      const real = fakeDevices.changer(path, index);
      const current = (): TapeChanger => ({ ...real, ...skippedMs < faultMs && fault(real, index) });
      return { ...real, inventory: () => current().inventory(),
        load: (slot) => current().load(slot), unload: (slot) => current().unload(slot) };
    };
    return rig.run(args, Buffer.from('second'),
      { clock, devices: { ...fakeDevices, changer } } as unknown as FakeProcess);
  };
  const expectHealth = async (rejected: number, faultyDrives = 0): Promise<void> => {
    t.hasStrict(JSON.parse(String((await rig.run(['health'])).stdout)),
      { rejected_cartridges: rejected, faulty_drives: faultyDrives });
  };
  const expectStoredOn = async (cartridge: string, rejected = 0): Promise<void> => {
    t.match(String((await rig.run(['locate', 'c/2'])).stdout), cartridge);
    await expectHealth(rejected);
  };
  return { rig, put: faulty(['put', 'c/2']), get: faulty(['get', 'c/1']),
    expectHealth, expectStoredOn, waitedMs: () => skippedMs };
}

for (const command of ['load', 'unload', 'inventory']) {
  t.test(`a refused ${command} is repeated`, async (t) => {
    const { rig, put, expectStoredOn } = await library(t);
    if (command === 'unload') rig.insertInDrive('A00003');
    t.match(await put(CLEANING_MS, () => ({ [command]: () => Promise.reject(BUSY) })), { status: 0 });
    await expectStoredOn('A00001');
  });
}

for (const before of [0, 1]) {
  t.test(`cleaning that starts after ${before} inventories is waited for`, async (t) => {
    const { put, expectStoredOn } = await library(t);
    const drive = { barcode: 'CLN001', sourceSlot: null };
    const move = async (): Promise<void> => { t.fail('a move during the cleaning'); };
    let count = 0;
    await put(CLEANING_MS, (real) => ({ load: move, unload: move,
      inventory: async () => ({ ...await real.inventory(), ...++count > before && { drive } }) }));
    await expectStoredOn('A00001');
  });
}

t.test('a load that has happened despite its error is not repeated', async (t) => {
  const { put, expectStoredOn } = await library(t);
  await put(Infinity, (real) => ({ load: (slot) => real.load(slot).then(() => Promise.reject(BUSY)) }));
  await expectStoredOn('A00001');
});

for (const [error, cartridges, faultyDrives] of
  [[BUSY, 3, 0], [JAMMED, 3, 0], [JAMMED, 13, 1]] as const) {
  t.test(`a lasting fault fails the put: ${error.message}, ${cartridges} cartridges`, async (t) => {
    const { put, expectHealth, expectStoredOn, waitedMs } = await library(t, cartridges);
    t.match((await put(Infinity, () => ({ load: () => Promise.reject(error) }))).stderr, error.message);
    t.ok(waitedMs() < 11 * 60_000);
    await expectHealth(0, faultyDrives);

    t.match(await put(0, () => ({})), { status: 0 });
    await expectStoredOn('A00001');
  });
}

const stuckUpTo = (last: number) => (real: TapeChanger): Partial<TapeChanger> =>
  ({ load: (slot) => (slot <= last ? Promise.reject(JAMMED) : real.load(slot)) });

t.test('cartridges that are stuck in their slots are reported and skipped', async (t) => {
  const { put, expectStoredOn } = await library(t, 5);
  await put(Infinity, stuckUpTo(3));
  await expectStoredOn('A00004', 3);
});

t.test('more stuck cartridges than one put tries do not stop writes', async (t) => {
  const { rig, put } = await library(t, 13);
  // One put in nine picks only stuck cartridges.
  for (let i = 0; i < 20; i++) {
    if ((await put(Infinity, stuckUpTo(11))).status === 0) break;
  }
  t.match(String((await rig.run(['locate', 'c/2'])).stdout), /A0001[23]/);
});

t.test('a get fails over from a drive whose moves stay busy', async (t) => {
  const { get, expectHealth } = await library(t, 3, 2);
  let busyDrive: number | undefined;
  const { stdout } = await get(Infinity, (real, index) => ({ load: (slot) => {
    busyDrive ??= index;
    return index === busyDrive ? Promise.reject(BUSY) : real.load(slot);
  } }));
  t.equal(String(stdout), 'first');
  t.type(busyDrive, 'number');
  await expectHealth(0);
});
