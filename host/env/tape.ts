/**
 * The interfaces of a tape drive and a changer, at the level of the Linux st driver and of mtx.
 *
 * A tape is a sequence of variable-length blocks and file marks. File N begins after the Nth mark.
 *
 * Invariants of every implementation
 *   - opening and closing a drive do not move the tape, except that closing directly after a
 *     `write` adds a file mark, as does the death of the process
 *   - a write discards everything after the position
 *   - the end of data is reported only on evidence from the drive, never for an unreadable block:
 *     the caller appends there
 *   - writes are buffered, and any later call can report their failure. After an error other than
 *     end-of-medium, all that was unflushed may be lost, and writes and flushes fail until a rewind
 *   - no call blocks the event loop
 *   - every failure of a device is a TapeError with a one-line message that names the device
 */

/**
 * end-of-medium    no room for the block or file mark (ENOSPC)
 * end-of-data      spacing forward reached the end of the recorded data and stopped there
 * medium           the cartridge cannot be read or written at this position
 * write-protected  the cartridge's write-protect switch is set
 * no-medium        the drive is empty, or its cartridge is ejected
 * device           anything else: a missing or busy device, a bus reset, a failed move, a drive
 *                  that is not ready or reports a fault of its own
 */
export type TapeFailure =
  'end-of-medium' | 'end-of-data' | 'medium' | 'write-protected' | 'no-medium' | 'device';

/** The cause that the drive reports. If unknown, a `medium` error can be the drive's fault. */
export type TapeFault = 'drive' | 'cartridge' | 'unknown';

export class TapeError extends Error {
  constructor(readonly kind: TapeFailure, message: string, readonly fault: TapeFault = 'unknown') {
    super(message);
    this.name = 'TapeError';
  }
}

/** Another process has the device open. */
export class DriveBusy extends TapeError {
  constructor(message: string) {
    super('device', message);
  }
}

/** The changer is busy and refuses a command, as while it cleans a drive. */
export class ChangerBusy extends TapeError {
  constructor(message: string) {
    super('device', message);
  }
}

/** The largest block that is written. */
export const TAPE_BLOCK_BYTES = 256 * 1024;
/** How long a drive may stay not ready. LTO-9 calibrates a new cartridge for up to 132 minutes. */
export const READY_TIMEOUT_MS = 3 * 3_600_000;

export interface DriveStatus {
  /** A cartridge is ready. Like `isEmpty`, this is determined when the drive is opened. */
  hasMedium: boolean;
  /** No cartridge, or an ejected one. With neither flag, the drive is loading or calibrating. */
  isEmpty: boolean;
  isWriteProtected: boolean;
  /** The driver's count, null if unknown. It is wrong after another host has moved the tape. */
  file: number | null;
  /** Blocks since the start of the file, with the same reservations. */
  block: number | null;
  /** The last operation ran into the end of data. */
  isAtEndOfData: boolean;
}

/** What the drive has reported since it was opened. It may not repeat that after a close. */
export interface DriveHealth {
  /** The same on every host; null if the drive has none. */
  serial: string | null;
  needsCleaning: boolean;
  fault: TapeFault;
  /** Descriptions of TapeAlert flags, for messages. */
  alerts: string[];
}

/**
 * An open no-rewind device in variable-block mode. Opening succeeds with an empty drive and with a
 * write-protected cartridge. The caller closes the drive before a changer moves its cartridge, and
 * opens it again afterwards, repeatedly until `hasMedium` is true. Calls do not overlap.
 */
export interface TapeDrive {
  /** MTIOCGET */
  status(): Promise<DriveStatus>;
  /** Does not move the tape. TapeAlert is not read while writes are unflushed. */
  health(): Promise<DriveHealth>;
  /** MTREW. Also makes the drive usable again after a bus reset. */
  rewind(): Promise<void>;
  /**
   * MTFSF for a positive count: stops after the last mark, at the start of a file.
   * MTBSF for a negative count: stops before the last mark, at the end of a file.
   * @throws end-of-data; device at the beginning of the tape
   */
  spaceFiles(count: number): Promise<void>;
  /** MTEOM. The file number may be unknown afterwards. */
  seekEndOfData(): Promise<void>;
  /**
   * Reads the next block, or passes the next file mark. A blank cartridge gives `end-of-data`, and
   * so does the end of a last file that has no mark. Two marks in a row are an empty file.
   * @returns the length of the block
   * @throws medium, also for a block that is larger than the buffer
   */
  read(buffer: Uint8Array): Promise<number | 'file-mark' | 'end-of-data'>;
  /** Writes one block of 1 to TAPE_BLOCK_BYTES bytes. @throws end-of-medium, write-protected */
  write(block: Uint8Array): Promise<void>;
  /**
   * @param flush true (MTWEOF): returns when everything written is on the medium;
   *              false (MTWEOFI): may leave it in the drive's buffer
   */
  writeFileMark(flush: boolean): Promise<void>;
  /**
   * MTWEOF with a count of 0: returns when everything written is on the medium, also after
   * end-of-medium. Within a file, it cancels the mark of `close` and resets st's block count.
   */
  flush(): Promise<void>;
  /** MTOFFL: rewinds and ejects, so that a changer can take the cartridge. */
  eject(): Promise<void>;
  close(): Promise<void>;
}

export interface Slot {
  /** The storage element number, as mtx counts: from 1. */
  slot: number;
  isFull: boolean;
  /** An import/export slot. */
  isMailSlot: boolean;
  /** Without padding; null if the slot is empty or the barcode is unreadable. */
  barcode: string | null;
}

export interface LoadedCartridge {
  barcode: string | null;
  /** The slot that it came from, which may have been filled since. */
  sourceSlot: number | null;
}

export interface Inventory {
  /** The cartridge in this changer's drive; null if it is empty. */
  drive: LoadedCartridge | null;
  /** The same for every drive of the library, by drive index. */
  drives: (LoadedCartridge | null)[];
  /** Storage and import/export slots. */
  slots: Slot[];
}

/**
 * A changer, bound to one of its drives. Moves have no time limit. One that fails may still have
 * moved the cartridge, so the caller reads the inventory again.
 */
export interface TapeChanger {
  inventory(): Promise<Inventory>;
  /** Moves the cartridge in `slot` to the empty drive. */
  load(slot: number): Promise<void>;
  /** Moves the drive's cartridge to the empty `slot`. The caller has ejected it. */
  unload(slot: number): Promise<void>;
  /** Moves a cartridge to an empty slot. */
  transfer(fromSlot: number, toSlot: number): Promise<void>;
}

/** The real devices (os/st_drive.ts, os/mtx_changer.ts), or a test's. */
export interface TapeDevices {
  /** Whether this host has the device; true by default. It does not open the drive. */
  hasDrive?(path: string): boolean;
  /** The serial number, if it is known without a command to the drive. */
  serialOf?(path: string): Promise<string | null>;
  openDrive(path: string): Promise<TapeDrive>;
  changer(path: string, driveIndex: number): TapeChanger;
}
