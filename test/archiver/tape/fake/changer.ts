/**
 * The robot of the fake library. It makes one move at a time, but does not wait while a drive
 * threads or unthreads a tape. The inventory shows a move as soon as the robot has accepted it.
 */
import type { TapeChanger } from '../../../../host/env/tape.js';
import { TapeError } from '../../../../host/env/tape.js';
import type { Address, FakeProcess } from './process.js';
import type { DriveState, FakeState, TraceEntry } from './state.js';
import { driveOf, drivesOf } from './state.js';
import { SECONDS, record } from './timing.js';

const failed = (why: string): TapeError => new TapeError('device', `fake changer: ${why}`);

export function insertCartridge(s: FakeState, d: DriveState,
  { name, sourceSlot }: { name: string; sourceSlot: number | null }, nowMs: number): void {
  const isCleaning = name.startsWith('CLN');
  const calibrationMs = s.calibrationMs[name] ?? 0;
  if (calibrationMs > 0) s.calibrationMs[name] = 0;
  if (isCleaning) d.needsCleaning = false;
  Object.assign(d, {
    loaded: { name, sourceSlot, isEjected: isCleaning || ['ejected', 'load-fails'].includes(s.rejected[name] ?? '') },
    position: 0, fileSkew: 0, driverFiles: {}, streaming: null, isReset: d.openedBy !== null,
    calibratedAtMs: calibrationMs > 0 ? nowMs + calibrationMs : 0,
  });
}

function take(s: FakeState, slot: number): string {
  const name = s.slots[slot - 1] ?? null;
  if (name === null) throw failed(`slot ${slot} is empty`);
  s.slots[slot - 1] = null;
  return name;
}

function checkEmpty(s: FakeState, slot: number): void {
  if (s.slots[slot - 1] !== null) throw failed(`slot ${slot} is full or does not exist`);
}

/** @returns the cartridge */
function checkUnload(s: FakeState, { loaded }: DriveState, slot: number): string {
  checkEmpty(s, slot);
  if (loaded !== null && (loaded.isEjected || loaded.name in s.rejected)) return loaded.name;
  throw failed('the drive has not ejected a cartridge');
}

export function fakeChanger(caller: FakeProcess, address: Address): TapeChanger {
  const { dir, drive } = address;
  /** @returns when the robot has finished, or 0 without a clock */
  const move = (s: FakeState, kind: TraceEntry['kind'], cartridge: string, driveSeconds: number): number => {
    const atMs = caller.clock === undefined ? 0 : Math.max(caller.nowMs(), s.robotBusyUntilMs);
    record(dir, s, { kind, seconds: SECONDS.robot + driveSeconds, drive, cartridge,
      atMs: Math.max(0, kind === 'unload' ? atMs - 1000 * driveSeconds : atMs) });
    if (caller.clock === undefined) return 0;
    return s.robotBusyUntilMs = atMs + 1000 * SECONDS.robot;
  };
  const contents = ({ loaded }: DriveState): { barcode: string; sourceSlot: number | null } | null =>
    loaded === null ? null : { barcode: loaded.name, sourceSlot: loaded.sourceSlot };
  return {
    inventory: () => caller.command(address, 'inventory', (s) => ({
      drive: contents(driveOf(s, drive)), drives: drivesOf(s).map(contents),
      slots: s.slots.map((barcode, i) =>
        ({ slot: i + 1, isFull: barcode !== null, isMailSlot: s.mailSlots.includes(i + 1), barcode })),
    })),
    load: (slot) => caller.command(address, 'load', (s, done) => {
      const d = driveOf(s, drive);
      if (d.loaded !== null) throw failed(`drive ${drive} is full`);
      const name = take(s, slot);
      const movedAtMs = move(s, 'load', name, SECONDS.load);
      if (caller.clock !== undefined) done.atMs = d.busyUntilMs = movedAtMs + 1000 * SECONDS.load;
      insertCartridge(s, d, { name, sourceSlot: slot }, Math.max(done.atMs, caller.nowMs()));
      if (s.rejected[name] === 'load-fails') throw failed('MOVE MEDIUM failed');
    }),
    unload: async (slot) => {
      await caller.command(address, 'unload', (s, done) => {
        const d = driveOf(s, drive);
        checkUnload(s, d, slot);
        done.atMs = Math.max(caller.nowMs(), d.busyUntilMs) + 1000 * SECONDS.unload;
      });
      await caller.step(dir, (s, done) => {
        const d = driveOf(s, drive);
        const name = s.slots[slot - 1] = checkUnload(s, d, slot);
        d.loaded = null;
        done.atMs = move(s, 'unload', name, SECONDS.unload);
      });
    },
    transfer: (fromSlot, toSlot) => caller.command(address, 'transfer', (s, done) => {
      checkEmpty(s, toSlot);
      const name = s.slots[toSlot - 1] = take(s, fromSlot);
      done.atMs = move(s, 'transfer', name, 0);
    }),
  };
}
