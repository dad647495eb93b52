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
 *   - every failure of a device is a TapeError with a one-line message that names the device
 */

/**
 * end-of-medium    no room for the block or file mark (ENOSPC)
 * end-of-data      spacing forward reached the end of the recorded data and stopped there
 * medium           the cartridge cannot be read or written at this position
 * write-protected  the cartridge's write-protect switch is set
 * no-medium        the drive is empty, or its cartridge is ejected
 * device           anything else: a missing or busy device, a bus reset, a failed move
 */
export type TapeFailure =
  'end-of-medium' | 'end-of-data' | 'medium' | 'write-protected' | 'no-medium' | 'device';

export class TapeError extends Error {
  constructor(readonly kind: TapeFailure, message: string) {
    super(message);
    this.name = 'TapeError';
  }
}

/** The largest block that is written. */
export const TAPE_BLOCK_BYTES = 256 * 1024;

export interface DriveStatus {
  hasMedium: boolean;
  isWriteProtected: boolean;
  /** The driver's count, null if unknown. It is wrong after another host has moved the tape. */
  file: number | null;
  /** Blocks since the start of the file, with the same reservations. */
  block: number | null;
  /** The last operation ran into the end of data. */
  isAtEndOfData: boolean;
}

/**
 * An open no-rewind device in variable-block mode. Opening succeeds with an empty drive and with a
 * write-protected cartridge. The caller closes the drive before a changer moves its cartridge, and
 * opens it again afterwards, repeatedly until `hasMedium` is true. Calls do not overlap.
 */
export interface TapeDrive {
  /** MTIOCGET */
  status(): Promise<DriveStatus>;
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
  /** MTOFFL: rewinds and ejects, so that a changer can take the cartridge. */
  eject(): Promise<void>;
  close(): Promise<void>;
}

export interface Slot {
  /** The storage element number, as mtx counts: from 1. */
  slot: number;
  isFull: boolean;
  /** Without padding; null if the slot is empty or the barcode is unreadable. */
  barcode: string | null;
}

export interface Inventory {
  /** The cartridge in this changer's drive, and the slot it came from; null if it is empty. */
  drive: { barcode: string | null; sourceSlot: number | null } | null;
  /** Storage and import/export slots. */
  slots: Slot[];
}

/** A changer, bound to one of its drives. */
export interface TapeChanger {
  inventory(): Promise<Inventory>;
  /** Moves the cartridge in `slot` to the empty drive. */
  load(slot: number): Promise<void>;
  /** Moves the drive's cartridge to the empty `slot`. The caller has ejected it. */
  unload(slot: number): Promise<void>;
}

/** The real devices (os/st_drive.ts, os/mtx_changer.ts), or a test's. */
export interface TapeDevices {
  openDrive(path: string): Promise<TapeDrive>;
  changer(path: string, driveIndex: number): TapeChanger;
}
