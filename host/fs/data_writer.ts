/**
 * File data on its way to the device: whole blocks go into the data device's buffer, and a
 * write(2) is answered.
 *
 * What the device refuses later is written again until it takes it, and no commit is sent
 * before, so nothing is lost by it as long as the mount lives. But whoever wrote the file has a
 * right to know: the next fsync or close of it, or the fsync that waits already, fails with that
 * error, once.
 * Source: data.md 5, trans.md 5.
 */
import type { DataBuffer } from '../disk/data_buffer.js';
import { DEVICE_FULL } from '../env/device.js';
import { asScoutfsError } from '../observe/errors.js';

/** Whole blocks for one place of the device. */
export interface DeviceWrite {
  offset: number;
  bytes: Uint8Array;
}

/** Files with errors that nobody has asked for; more are in the log only. */
const ERRORS_MAX = 10_000;

export class DataWriter {
  /** Is told of each inode whose data changes. */
  changes: (ino: number) => void = () => undefined;
  private readonly errors = new Map<number, Error>();
  private readonly waiting = new Map<number, Set<(e: Error) => void>>();

  constructor(private readonly buffer: DataBuffer) {
    buffer.late = (ino, e) => { this.refused(ino, e); };
  }

  /** What has to be waited for before anything is changed that `send` follows, or null. */
  room(): Promise<void> | null {
    return this.buffer.room();
  }

  /**
   * Takes blocks of an inode; their memory may be used again after it.
   * @param told resolve when the device has them, and reject if it refuses them
   */
  send(ino: number, writes: readonly DeviceWrite[], told = false): Promise<void> | null {
    this.changes(ino);
    const ios: Promise<void>[] = [];
    for (const w of writes) {
      const io = this.buffer.put(w.offset, w.bytes, ino, told);
      if (io !== null) ios.push(io);
    }
    return told ? Promise.all(ios).then(() => undefined) : null;
  }

  /** Waits for `sync`, and fails with what the device has refused of the inode. */
  async synced(ino: number, sync: () => Promise<void>): Promise<void> {
    this.requireGood(ino);
    let tell: (e: Error) => void = () => undefined;
    const refused = new Promise<void>((_, reject) => { tell = reject; });
    const set = this.waiting.get(ino) ?? new Set();
    this.waiting.set(ino, set.add(tell));
    try {
      await Promise.race([sync(), refused]);
    } finally {
      set.delete(tell);
      if (set.size === 0) this.waiting.delete(ino);
    }
  }

  /** @throws what the device has refused of the inode, once */
  requireGood(ino: number): void {
    const error = this.errors.get(ino);
    if (error === undefined) return;
    this.errors.delete(ino);
    throw error;
  }

  /** Nobody uses the inode here any more. */
  forget(ino: number): void {
    this.errors.delete(ino);
  }

  /** A write that was already answered has failed: the next fsync or close reports it. */
  refused(ino: number, e: unknown): void {
    const error = asScoutfsError(e);
    // The store below is full. It gets room one day, and whoever needs the data there waits.
    if (error.code === DEVICE_FULL) return;
    const waiting = this.waiting.get(ino);
    if (waiting === undefined && this.errors.size < ERRORS_MAX) this.errors.set(ino, error);
    for (const tell of waiting ?? []) tell(error);
  }
}
