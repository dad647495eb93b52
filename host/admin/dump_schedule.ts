/**
 * Decides when a scheduled metadata dump (`dump-metadata --if-due`) is due. The timer fires hourly
 * at any size, so the command remembers its last run, in one JSON file for each volume.
 *
 * Invariants
 *   - the work of the scheduled dumps that complete takes at most a tenth of a host's time
 *   - only a dump that is still at its destination postpones the next one
 *   - no other dump reads or changes the schedule
 *   - without a consistent record, or with one from the future, a dump is due
 */
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import { WARNING } from '../disk/advice.js';
import type { Clock } from '../env/clock.js';
import { makePublicDir } from '../env/os/rundir.js';
import { realSystem } from '../env/os/system_files.js';
import { removeFile } from '../env/os/whole_file.js';
import { asScoutfsError } from '../observe/errors.js';
import { CORRUPT_SUFFIX } from '../tools/dump/file.js';
import { recordFields, writeRecord } from './health_records.js';
import type { ToolIo } from './io.js';

const SCHEDULE_DIR = '/var/lib/scoutfs/dump-schedule';
const PERIOD_PER_WORK = 10;
/** The timer leaves this much time anyway, so `systemctl start` need not wait for a short dump. */
const TIMER_GAP_SEC = 50 * 60;
/** A dump reports progress every few MiB, so the rest of a longer interval is a stall. */
const PROGRESS_INTERVAL_MAX_MS = 60_000;

/** A scheduled run that has written a dump. */
export interface ScheduledRun {
  /** Unix times. */
  startSec: number;
  endSec: number;
  /** See `WorkTimer`. */
  workSec: number;
  /** The exit status. */
  status: number;
  /** The absolute path of the dump. */
  path: string;
}

/** The least time from the start of that run to the start of the next. */
export const periodSecOf = (run: ScheduledRun | null): number =>
  (run?.workSec ?? 0) * PERIOD_PER_WORK;

export const dueSecOf = (run: ScheduledRun): number => run.startSec + periodSecOf(run);

/** Measures a dump and its check, without the stalls of a device or of the destination. */
export class WorkTimer {
  workMs = 0;
  private lastMs: number;

  constructor(private readonly clock: Pick<Clock, 'monotonicMs'>) {
    this.lastMs = clock.monotonicMs();
  }

  noteProgress(): void {
    const nowMs = this.clock.monotonicMs();
    this.workMs += Math.min(nowMs - this.lastMs, PROGRESS_INTERVAL_MAX_MS);
    this.lastMs = nowMs;
  }
}

const isCount = (value: unknown): value is number =>
  Number.isSafeInteger(value) && (value as number) >= 0;

export class DumpSchedule {
  private readonly path: string;

  /** @param fsid hexadecimal, without leading zeros */
  constructor(fsid: string, private readonly dir = SCHEDULE_DIR) {
    this.path = join(dir, fsid);
  }

  lastRun(system = realSystem): ScheduledRun | null {
    const { startSec, endSec, workSec, status, path } = recordFields(system.read(this.path));
    const isValid = isCount(startSec) && isCount(endSec) && isCount(workSec) && isCount(status) &&
      typeof path === 'string' && workSec <= endSec - startSec;
    return isValid ? { startSec, endSec, workSec, status, path } : null;
  }

  /**
   * @param destination the absolute path of the next dump, or of its directory
   * @returns the run after which the next one has to wait; null if a dump is due
   */
  postponingRun(nowSec: number, destination: string): ScheduledRun | null {
    const last = this.lastRun();
    if (last === null || periodSecOf(last) <= TIMER_GAP_SEC) return null;
    if (nowSec < last.endSec || nowSec >= dueSecOf(last)) return null;

    const isAtDestination = [last.path, dirname(last.path)].includes(destination) ||
      last.path === destination + CORRUPT_SUFFIX;
    return isAtDestination && fs.existsSync(last.path) ? last : null;
  }

  record(io: Pick<ToolIo, 'err'>, run: ScheduledRun): void {
    try {
      makePublicDir(this.dir);
      writeRecord(this.path, run);
    } catch (e) {
      io.err(`${WARNING}the next dump will not be postponed: ${asScoutfsError(e).message}`);
    }
  }

  makeDue(): void {
    removeFile(this.path);
  }
}
