/**
 * Records the pages that a process has written through mmap, and that could not be stored.
 *
 * A process that calls neither msync(2) nor fsync(2) gets no error, so each loss is also counted,
 * logged and kept for `scoutfs doctor`, until its file is emptied or the volume is unmounted.
 */
import { PAGE_BYTES } from '../env/arch.js';
import type { Clock } from '../env/clock.js';
import type { Counters } from '../observe/counters.js';
import { C } from '../observe/counters.js';
import type { DroppedFile } from '../observe/dropped_pages.js';
import type { ScoutfsError } from '../observe/errors.js';

/** Beyond this, the file with the oldest loss is only in the log. */
const FILES_MAX = 1000;
/** Losses of one file that follow each other within this time get one log line. */
const BURST_SEC = 60;

export class DroppedPages {
  /** In the order of their latest loss. */
  private readonly files = new Map<number, DroppedFile>();

  constructor(private readonly clock: Clock, private readonly counters: Counters,
    private readonly log: (what: string, error: unknown) => void) {}

  save(): DroppedFile[] {
    return [...this.files.values()];
  }

  restore(files: readonly DroppedFile[]): void {
    for (const file of files) this.files.set(file.ino, file);
  }

  note(ino: number, lenBytes: number, error: ScoutfsError): void {
    const pages = Math.ceil(lenBytes / PAGE_BYTES);
    this.counters.add(C.data_dropped_pages, pages);

    const atSec = this.clock.now().sec;
    const before = this.files.get(ino);
    if (before === undefined || Math.abs(atSec - before.atSec) >= BURST_SEC) {
      this.log(`data written to inode ${ino} through mmap is lost`, error);
    }

    this.files.delete(ino);
    this.files.set(ino, { ino, pages: pages + (before?.pages ?? 0), errno: error.errno, atSec });
    const [oldest = ino] = this.files.keys();
    if (this.files.size > FILES_MAX) this.files.delete(oldest);
  }

  /** Call when the file has been truncated to zero. */
  forget(ino: number): void {
    this.files.delete(ino);
  }
}
