/**
 * Decides when a scheduled metadata dump (`dump-metadata --if-due`) is due. The timer fires hourly
 * at any size, so the command remembers its last run, in one JSON file for each volume.
 *
 * Invariants
 *   - scheduled dumps take at most a tenth of a host's time, whether they succeed or fail
 *   - no other dump reads or changes the schedule
 *   - without a readable record, or with one from the future, a dump is due
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { WARNING } from '../disk/advice.js';
import { makePublicDir } from '../env/os/rundir.js';
import type { SystemFiles } from '../env/os/system_files.js';
import { realSystem } from '../env/os/system_files.js';
import { asScoutfsError } from '../observe/errors.js';
import { recordFields, writeRecord } from './health_records.js';
import type { ToolIo } from './io.js';

const SCHEDULE_DIR = '/var/lib/scoutfs/dump-schedule';
const PERIOD_PER_DURATION = 10;
/** The timer leaves this much time anyway, so `systemctl start` need not wait for a short dump. */
const TIMER_GAP_SEC = 50 * 60;

export interface ScheduledRun {
  /** Unix time at which the dump, with its check, ended. */
  endSec: number;
  durationSec: number;
  /** The exit status. */
  status: number;
}

/** The least time from the start of that run to the start of the next. */
export const periodSecOf = (run: ScheduledRun | null): number =>
  (run?.durationSec ?? 0) * PERIOD_PER_DURATION;

export const dueSecOf = (run: ScheduledRun): number =>
  run.endSec - run.durationSec + periodSecOf(run);

export class DumpSchedule {
  private readonly path: string;

  /** @param fsid hexadecimal, without leading zeros */
  constructor(fsid: string, private readonly dir = SCHEDULE_DIR) {
    this.path = join(dir, fsid);
  }

  lastRun(system: SystemFiles = realSystem): ScheduledRun | null {
    const { endSec, durationSec, status } = recordFields(system.read(this.path));
    const isValid =
      typeof endSec === 'number' && typeof durationSec === 'number' && typeof status === 'number';
    return isValid ? { endSec, durationSec, status } : null;
  }

  /** @returns the run after which the next one has to wait; null if a dump is due */
  postponingRun(nowSec: number): ScheduledRun | null {
    const last = this.lastRun();
    if (last === null || periodSecOf(last) <= TIMER_GAP_SEC) return null;

    return last.endSec <= nowSec && nowSec < dueSecOf(last) ? last : null;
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
    fs.rmSync(this.path, { force: true });
  }
}
