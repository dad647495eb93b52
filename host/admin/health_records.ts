/**
 * When this host has set up, dumped and scrubbed a volume, and run a drill of its archive. A mount
 * forgets such times, so `doctor` reads them from one JSON file each:
 *
 *   <escaped mount point>.setup                       { sec, fsid, archiveId }
 *   <fsid>.dump, <fsid>.scrub, <archive id>.drill     { sec, passed }
 *
 * Invariants
 *   - runs are recorded only on a host that `setup` has configured
 *   - an unreadable record counts as missing, and a record that cannot be written fails no run
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { WARNING } from '../disk/advice.js';
import { makePublicDir } from '../env/os/rundir.js';
import type { SystemFiles } from '../env/os/system_files.js';
import { unitNameOf } from '../env/os/systemd.js';
import { removeFile, replaceFile } from '../env/os/whole_file.js';
import { asScoutfsError } from '../observe/errors.js';
import type { ToolIo } from './io.js';

export const HEALTH_DIR = '/var/lib/scoutfs/health';

const HOUR_SEC = 3600;
const DAY_SEC = 24 * HOUR_SEC;
/** The alert rules use the same values for dumps and scrubs. */
const AGE_MAX_SEC = { dump: 26 * HOUR_SEC, scrub: 15 * DAY_SEC, drill: 180 * DAY_SEC };

export type Job = keyof typeof AGE_MAX_SEC;

export interface RunRecord {
  sec: number;
  passed: boolean;
}

export interface SetupRecord {
  sec: number;
  /** Hexadecimal, without leading zeros. */
  fsid: string;
  archiveId: string;
}

export const runRecordPath = (job: Job, id: string): string =>
  join(HEALTH_DIR, `${encodeURIComponent(id)}.${job}`);
export const setupRecordPath = (dir: string): string =>
  join(HEALTH_DIR, `${unitNameOf(dir)}.setup`);

/**
 * A time far in the future comes from a wrong clock, and shows no recent run.
 * @param periodSec of the dumps (`dump_schedule.ts`); it is added to the limit
 */
export function isOverdue(job: Job, lastSec: number, nowSec: number, periodSec = 0): boolean {
  return Math.max(lastSec - nowSec, nowSec - lastSec - periodSec) >= AGE_MAX_SEC[job];
}

/** Empty unless the text is a JSON object. */
export function recordFields(text: string): Record<string, unknown> {
  try {
    return { ...JSON.parse(text) as Record<string, unknown> };
  } catch {
    return {};
  }
}

/** A timer and an administrator can write the same record at once. */
export function writeRecord(path: string, record: object, mode = 0o644): void {
  replaceFile(path, JSON.stringify(record), { mode, partial: `${path}.${process.pid}.partial` });
}

export function readSetupRecord(system: SystemFiles, dir: string): SetupRecord | null {
  const { sec, fsid, archiveId } = recordFields(system.read(setupRecordPath(dir)));
  return typeof sec === 'number' && typeof fsid === 'string' && typeof archiveId === 'string'
    ? { sec, fsid, archiveId } : null;
}

export function writeSetupRecord(dir: string, record: SetupRecord): void {
  makePublicDir(HEALTH_DIR);
  writeRecord(setupRecordPath(dir), record);
}

export function removeSetupRecord(dir: string): void {
  removeFile(setupRecordPath(dir));
}

export function lastRun(system: SystemFiles, job: Job, id: string): RunRecord | null {
  const { sec, passed } = recordFields(system.read(runRecordPath(job, id)));
  return typeof sec === 'number' ? { sec, passed: passed === true } : null;
}

export function recordRun(io: ToolIo, job: Job, id: string, passed: boolean): void {
  if (!fs.existsSync(HEALTH_DIR)) return;

  try {
    writeRecord(runRecordPath(job, id), { sec: io.env.clock.now().sec, passed });
  } catch (e) {
    const { errno, message } = asScoutfsError(e);
    // Other users than root can work on images of their own.
    if (errno !== 'EACCES') io.err(`${WARNING}doctor will not know about this ${job}: ${message}`);
  }
}
