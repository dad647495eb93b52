/**
 * The fake library itself: the modelled rates and the crash tests depend on its times and its buffer.
 */
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import t from 'tap';
import type { TapeChanger, TapeDrive } from '../../../host/env/tape.js';
import { READY_TIMEOUT_MS } from '../../../host/env/tape.js';
import { SimClock } from '../../lib/simclock.js';
import type { FakeProcess } from './fake/process.js';
import { TapeRig } from './rig.js';
import { newDir } from './store_steps.js';

/** One second of tape. */
const BLOCK = Buffer.alloc(4000);
const newRig = (inProcess = true): TapeRig => new TapeRig(newDir(), { drives: 2, mailSlots: 1, scale: 1e5, inProcess });
const changer = (rig: TapeRig, p: FakeProcess, index = 0): TapeChanger =>
  p.devices.changer(`${rig.libraryDir}/sg1`, index);
const open = (rig: TapeRig, p: FakeProcess, index = 0): Promise<TapeDrive> => p.devices.openDrive(rig.drivePath(index));

async function write(drive: TapeDrive, blocks: number): Promise<void> {
  for (let i = 0; i < blocks; i++) await drive.write(BLOCK);
}

/** Loads a cartridge, and flushes a block and a mark to it. */
async function start(rig: TapeRig, p: FakeProcess, index = 0): Promise<TapeDrive> {
  await changer(rig, p, index).load(index + 1);
  const drive = await open(rig, p, index);
  await write(drive, 1);
  await drive.writeFileMark(true);
  return drive;
}

t.test('commands take the times of LTO-9', async (t) => {
  const [rig, clock] = [newRig(), new SimClock()];
  const p = rig.newProcess({ clock });
  await clock.until(start(rig, p).then(async (drive) => {
    // Two wraps end where they began, and a quarter of a wrap takes 31 s to pass.
    await write(drive, 360);
    await drive.writeFileMark(false);
    await drive.flush();
    await drive.spaceFiles(-2);
    await drive.spaceFiles(1);
    await drive.read(BLOCK);
    await drive.eject();
    await changer(rig, p).unload(1);
  }));
  t.equal(rig.trace().map((e) => `${e.kind} ${Math.round(e.seconds)}`).join(', '),
    'load 26, write 1, flush 3, write 360, flush 3, reverse 34, locate 65, read 1, rewind 62, unload 66');
  t.equal(Math.round(clock.monotonicMs()), 621_000);
  t.hasStrict(rig.counters(), { loads: 1, flushes: 2, reversals: 1, rewinds: 1, stops: 0, bytesRead: 4000 });
});

t.test('the buffer hides a short pause, and drives share only the robot', async (t) => {
  const [rig, clock] = [newRig(), new SimClock()];
  const endsMs = await clock.until(Promise.all([2000, 4000].map(async (pauseMs, index) => {
    const drive = await start(rig, rig.newProcess({ clock }), index);
    await write(drive, 5);
    await clock.sleep(pauseMs);
    await write(drive, 5);
    await drive.flush();
    return clock.monotonicMs();
  })));
  t.strictSame(endsMs, [43_000, 43_000 + 10_000 + 1500 + 3000]);
  t.equal(rig.counters().stops, 1);
});

t.test('a power cut loses unflushed writes, and a kill does not', async (t) => {
  for (const [lostItems, length] of [[null, 6], [0, 5], [2, 3], [Infinity, 2]] as const) {
    const rig = newRig(lostItems !== 2);
    const p = rig.newProcess({ onCommand: ({ op }) => {
      if (op !== 'flush') return;
      if (lostItems === null) p.kill();
      else rig.cutPower({ lostItems });
    } });
    const drive = await start(rig, p);
    await write(drive, 3);
    await t.rejects(drive.flush(), /killed/);
    await open(rig, rig.newProcess());
    await t.rejects(drive.write(BLOCK), /killed/);
    await t.rejects(drive.close(), /killed/);
    await t.rejects(open(rig, rig.newProcess()), /busy/);
    t.equal(rig.medium('A00001').length, length);
  }
});

t.test('a flush fails after a deferred error, or if the drive loses power during it', async (t) => {
  for (const isDeferred of [true, false]) {
    const [rig, clock] = [newRig(), new SimClock()];
    const drive = await clock.until(start(rig, rig.newProcess({ clock })));
    await write(drive, 2);
    if (isDeferred) rig.changeDrive(0, { deferredError: { after: 0, lostItems: 9 } });
    else clock.after(1000, () => { rig.cutDrivePower(); });
    for (let i = 0; i < 2; i++) await t.rejects(clock.until(drive.flush()), { name: 'TapeError' });
    t.equal(rig.medium('A00001').length, 2);
  }
});

t.test('calibration, a rejected cartridge and the mail slot', async (t) => {
  const [rig, clock] = [newRig(), new SimClock()];
  const p = rig.newProcess({ clock });
  rig.change((s) => { s.calibrationMs = { A00001: 132 * 60_000 }; s.rejected = { A00002: 'ejected' }; });
  await clock.until(Promise.all([0, 1].map((i) => changer(rig, p, i).load(i + 1))));
  const early = await open(rig, p);
  await clock.advance(READY_TIMEOUT_MS);
  t.hasStrict(await early.status(), { hasMedium: false, isEmpty: false });
  await early.close();
  t.hasStrict(await (await open(rig, p)).status(), { hasMedium: true });
  t.hasStrict(await (await open(rig, p, 1)).status(), { isEmpty: true });
  await clock.until(changer(rig, p).transfer(3, 4));
  t.hasStrict((await changer(rig, p).inventory()).slots[3], { isMailSlot: true, barcode: 'A00003' });
});

t.test('each host has its own file number and its own drives', async (t) => {
  const rig = newRig();
  const [a, b] = [rig.newProcess({ host: 'a' }), rig.newProcess({ host: 'b' })];
  await (await start(rig, a)).close();
  for (const [p, file] of [[b, 0], [a, 1], [b, 1]] as const) {
    const drive = await open(rig, p);
    t.equal((await drive.status()).file, file);
    await drive.writeFileMark(true);
    await drive.close();
  }
  rig.changeDrive(1, { hosts: ['a'] });
  await t.rejects(open(rig, b, 1), /no such device/);
});

t.test('real processes use two drives at once', async (t) => {
  const rig = newRig(false);
  await Promise.all([0, 1].map((i) => promisify(execFile)(process.execPath, ['--input-type=module', '-e', `
    import { fakeDevices } from '${new URL('fake.js', import.meta.url).href}';
    await fakeDevices.changer('${rig.libraryDir}/sg1', ${i}).load(${i + 1});
    const drive = await fakeDevices.openDrive('${rig.drivePath(i)}');
    for (let n = 0; n < 100; n++) await drive.write(Buffer.alloc(1));`])));
  t.hasStrict(rig.counters(), { loads: 2, bytesWritten: 200 });
});
