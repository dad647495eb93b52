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
async function library(t: Test, cartridges = 3) {
  const rig = await TapeRig.labelled(t.testdir(), { inProcess: true, cartridges });
  rig.unload();
  await rig.run(['put', 'c/1'], Buffer.from('first'));
  rig.unload();

  let skippedMs = 0;
  const clock = { ...realClock, monotonicMs: () => realClock.monotonicMs() + skippedMs,
    sleep: async (ms: number) => { skippedMs += 6 * ms; } };
  const put = (faultMs: number, fault: (real: TapeChanger) => Partial<TapeChanger>) => {
    const changer = (path: string, index: number): TapeChanger => {
      const real = fakeDevices.changer(path, index);
      const current = (): TapeChanger => ({ ...real, ...skippedMs < faultMs && fault(real) });
      return { ...real, inventory: () => current().inventory(),
        load: (slot) => current().load(slot), unload: (slot) => current().unload(slot) };
    };
    return rig.run(['put', 'c/2'], Buffer.from('second'),
      { clock, devices: { ...fakeDevices, changer } } as unknown as FakeProcess);
  };
  const expectHealth = async (rejected: number): Promise<void> => {
    t.hasStrict(JSON.parse(String((await rig.run(['health'])).stdout)),
      { rejected_cartridges: rejected, faulty_drives: 0 });
  };
  const expectStoredOn = async (cartridge: string, rejected = 0): Promise<void> => {
    t.match(String((await rig.run(['locate', 'c/2'])).stdout), cartridge);
    await expectHealth(rejected);
  };
  return { rig, put, expectHealth, expectStoredOn, waitedMs: () => skippedMs };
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

for (const error of [BUSY, JAMMED]) {
  t.test(`a lasting fault fails the put: ${error.message}`, async (t) => {
    const { put, expectHealth, expectStoredOn, waitedMs } = await library(t);
    t.match((await put(Infinity, () => ({ load: () => Promise.reject(error) }))).stderr, error.message);
    t.ok(waitedMs() < 11 * 60_000);
    await expectHealth(0);

    t.match(await put(0, () => ({})), { status: 0 });
    await expectStoredOn('A00001');
  });
}

for (const [stuck, puts, next] of [[3, 1, 'A00004'], [11, 2, 'A00012']] as const) {
  t.test(`${stuck} cartridges that are stuck in their slots are reported and skipped`, async (t) => {
    const { put, expectStoredOn } = await library(t, stuck + 2);
    for (let i = 0; i < puts; i++) {
      await put(Infinity, (real) =>
        ({ load: (slot) => (slot <= stuck ? Promise.reject(JAMMED) : real.load(slot)) }));
    }
    await expectStoredOn(next, stuck);
  });
}
