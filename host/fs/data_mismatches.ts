/**
 * Reports the files whose online data differs from their archive record.
 *
 * The reader only gets EIO, so each mismatch is counted, logged with the file's path, and listed
 * for the agent and for `scoutfs doctor`.
 */
import type { Items } from '../core/items.js';
import type { Clock } from '../env/clock.js';
import { quotedPath } from '../env/os/path_bytes.js';
import type { Counters } from '../observe/counters.js';
import { C } from '../observe/counters.js';
import type { DataMismatch } from '../observe/data_mismatches.js';
import { RELEASED } from '../observe/data_mismatches.js';
import { pathOf } from './backrefs.js';
import type { OpSource } from './vfs.js';

/** Beyond this, the file with the oldest mismatch is only in the log. */
const FILES_MAX = 1000;
/** Of one file. Further units fail too, but do not keep it listed. */
const OTHER_UNITS_MAX = 1000;
/** Mismatches of one file within this time get one log line. */
const BURST_SEC = 60;
const ADVICE = "Run 'scoutfs archive resolve --keep copy PATH' to get the archived data back, or "
  + "use '--keep disk' if the data on the device is right, as after a crash of an earlier release "
  + 'or a rollback. A mount with verify_data=0 reads it as it is';

export interface DataMismatchesDeps {
  items: Items;
  ops: OpSource;
  clock: Clock;
  counters: Counters;
  logError(text: string): void;
}

interface Listed extends DataMismatch {
  /** The starts of the file's further units that have differed from that record. */
  otherOffsets: number[];
}

export class DataMismatches {
  /** In the order of their latest mismatch. */
  private readonly files = new Map<number, Listed>();

  constructor(private readonly d: DataMismatchesDeps) {}

  save(): Listed[] {
    return [...this.files.values()];
  }

  restore(files: readonly Listed[]): void {
    for (const file of files) this.files.set(file.ino, file);
  }

  note(ino: number, record: string, offset: number): void {
    this.d.counters.inc(C.data_mismatches);

    const atSec = this.d.clock.now().sec;
    const before = this.files.get(ino);
    const known = before?.record === record ? this.offsetsOf(ino) : [];
    const otherOffsets = known.filter((each) => each !== offset).slice(0, OTHER_UNITS_MAX);
    this.files.delete(ino);
    if (before?.record === record && Math.abs(atSec - before.atSec) < BURST_SEC) {
      this.files.set(ino, { ...before, offset, otherOffsets });
      return;
    }

    this.files.set(ino, { ino, record, offset, atSec, otherOffsets });
    const [oldest = ino] = this.files.keys();
    if (this.files.size > FILES_MAX) this.files.delete(oldest);
    void this.log(ino, offset);
  }

  /** The starts of the units that have differed, under this record or an earlier one. */
  offsetsOf(ino: number): number[] {
    const file = this.files.get(ino);
    return file === undefined ? [] : [file.offset, ...file.otherOffsets];
  }

  has(ino: number): boolean {
    return this.files.has(ino);
  }

  /**
   * Removes the units that are good again, as after a transient fault. An entry of another record
   * stays, because it shows `doctor` that the logged mismatch was resolved.
   */
  removeGood(ino: number, record: string, isGood: (offset: number) => boolean): void {
    const file = this.files.get(ino);
    if (file?.record !== record) return;

    const [offset, ...otherOffsets] = this.offsetsOf(ino).filter((each) => !isGood(each));
    if (offset === undefined) this.files.delete(ino);
    else this.files.set(ino, { ...file, offset, otherOffsets });
  }

  /** The record that a file has differed from; null if it is not listed, or was released. */
  recordOf(ino: number): string | null {
    const record = this.files.get(ino)?.record ?? RELEASED;
    return record === RELEASED ? null : record;
  }

  /** Call when a file has no online blocks left. Its entry stays, out of date, for `doctor`. */
  noteReleased(ino: number): void {
    const file = this.files.get(ino);
    if (file !== undefined) this.files.set(ino, { ...file, record: RELEASED });
  }

  private async log(ino: number, offset: number): Promise<void> {
    const path = await pathOf(this.d.items, this.d.ops, ino).catch(() => null);
    const name = path === null ? `inode ${ino}` : `${quotedPath(path)} (inode ${ino})`;
    this.d.logError(`${name} differs from its archived copy at offset ${offset}, so reads fail `
      + `with EIO. ${ADVICE}`);
  }
}
