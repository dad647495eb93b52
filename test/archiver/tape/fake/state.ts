/**
 * The state of the fake library as plain JSON: what is where, the faults to inject, and counters.
 * An item is a block or a file mark.
 */
import { TapeError } from '../../../../host/env/tape.js';

/** Sums over all drives. */
export const ZERO_COUNTERS = {
  loads: 0, flushes: 0, reversals: 0, rewinds: 0,
  /** Stops of a streaming drive that had to wait for the host. */
  stops: 0,
  /** Not scaled. */
  bytesRead: 0, bytesWritten: 0,
  /** The modelled time of all commands. */
  seconds: 0,
  /** Rewinds and backward spacing that moved the tape; not the rewind of an eject. */
  backwardMotions: 0,
  /** Every operation that needs a cartridge. */
  operations: 0,
};
export type Counters = typeof ZERO_COUNTERS;

export interface TraceEntry {
  kind: 'load' | 'unload' | 'transfer' | 'rewind' | 'reverse' | 'locate' | 'skip' | 'flush' | 'stop'
    | 'read' | 'write';
  seconds: number;
  /** The start, on the caller's clock; 0 without one. */
  atMs: number;
  drive: number;
  cartridge: string;
}

/** The switches that tests set. */
interface DriveSwitches {
  /** The hosts that can open the drive; null for all. */
  hosts: string[] | null;
  /** Opening fails. */
  isBroken: boolean;
  /** Transfers of blocks larger than a label fail, on any cartridge. */
  isFaulty: boolean;
  /** Without TapeAlert, every failed transfer is a medium error with an unknown fault. */
  hasTapeAlert: boolean;
  /** Loading a cartridge named CLN... clears it. */
  needsCleaning: boolean;
  /** After a bus reset, only a rewind works. */
  isReset: boolean;
  /** Once writes are unflushed, `after` more commands succeed. The next loses items, and fails. */
  deferredError: { after: number; lostItems: number } | null;
}

export interface DriveState extends DriveSwitches {
  loaded: { name: string; sourceSlot: number | null; isEjected: boolean } | null;
  /** The index of the next item. */
  position: number;
  /** The error of the driver's file number, as after another host has moved the tape. */
  fileSkew: number;
  /** The host that `fileSkew` applies to, and the file numbers in the drivers of the others. */
  lastHost: string | null;
  driverFiles: Record<string, number>;
  /** The driver owes a file mark. */
  isWriting: boolean;
  /** So many items at the end of the recording are only in the buffer. */
  unflushedItems: number;
  openedBy: number | null;
  calibratedAtMs: number;
  busyUntilMs: number;
  /** Set while the tape streams: when the host's last transfer returned. */
  streaming: { kind: 'read' | 'write'; lastMs: number } | null;
}

/** The inherited fields are those of the first drive. */
export interface FakeState extends DriveState {
  otherDrives: DriveState[];
  slots: (string | null)[];
  /** Slot numbers, which count from 1. */
  mailSlots: number[];
  robotBusyUntilMs: number;
  scale: number;
  capacityBytes: Record<string, number>;
  writeProtected: string[];
  /** Files, as NAME:NUMBER, whose blocks cannot be read or written. */
  badFiles: string[];
  /** Cartridges that give an error instead of the end of data, until they are written. */
  torn: string[];
  /** How long the next load of a cartridge calibrates it. Without a clock, this is real time. */
  calibrationMs: Record<string, number>;
  /** How drives reject a cartridge. The robot can take it back without an eject. */
  rejected: Record<string, 'ejected' | 'never-ready' | 'open-fails' | 'load-fails'>;
  /**
   * Sends SIGKILL to the real process that exceeds `after` more written items (the default) or
   * commands. A power loss discards `lostItems` (default 0) from each buffer.
   */
  crash: { after: number; how: 'kill' | 'power-loss'; unit?: 'items' | 'commands'; lostItems?: number } | null;
  counters: Counters;
}

export function newDrive(): DriveState {
  return { hosts: null, isBroken: false, isFaulty: false, hasTapeAlert: true, needsCleaning: false,
    isReset: false, deferredError: null, loaded: null, position: 0, fileSkew: 0, lastHost: null,
    driverFiles: {}, isWriting: false, unflushedItems: 0, openedBy: null, calibratedAtMs: 0,
    busyUntilMs: 0, streaming: null };
}

export function newState(): FakeState {
  return { ...newDrive(), otherDrives: [], slots: [], mailSlots: [], robotBusyUntilMs: 0, scale: 1,
    capacityBytes: {}, writeProtected: [], badFiles: [], torn: [], calibrationMs: {}, rejected: {},
    crash: null, counters: { ...ZERO_COUNTERS } };
}

export function drivesOf(s: FakeState): DriveState[] {
  return [s, ...s.otherDrives];
}

export function driveOf(s: FakeState, index: number): DriveState {
  const drive = drivesOf(s)[index];
  if (drive === undefined) throw new TapeError('device', `fake drive ${index}: no such device`);
  return drive;
}
