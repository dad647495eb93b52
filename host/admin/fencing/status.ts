/**
 * What the fencing daemon leaves in the run directory, so that `doctor` contacts no fence device.
 *
 *   .fenced/daemon     its process, the lines of the table that it has loaded, its failed requests
 *   .fenced/<key>      the last status test of one line, by the daemon, `--check` or `setup`
 *
 * Invariants
 *   - a key covers the whole line, so a test of an edited table says nothing about the loaded one
 *   - keys are hashes of passwords too, so only the daemon's user can read the directory
 *   - an unreadable record counts as missing
 */
import { hash } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { makePublicDir, runRoot } from '../../env/os/rundir.js';
import type { SystemFiles } from '../../env/os/system_files.js';
import { replaceFile } from '../../env/os/whole_file.js';
import { recordFields } from '../health_records.js';
import type { FenceDevice } from './agent_table.js';

export interface LoadedLine {
  key: string;
  /** `PATH: line N` */
  where: string;
  addrs: readonly string[];
  /** An error that the table shows without a test. */
  fault: string | null;
}

export interface FailedRequest {
  rid: string;
  addr: string;
  sec: number;
  failure: string;
}

export interface DaemonStatus {
  pid: number;
  loadedSec: number;
  lines: readonly LoadedLine[];
  failed: readonly FailedRequest[];
}

export interface LineTest {
  sec: number;
  /** Without secrets; null if the test has passed. */
  failure: string | null;
}

const statusDir = (): string => join(runRoot(), '.fenced');
export const statusPath = (name = 'daemon'): string => join(statusDir(), name);

export function lineKey({ addrs, agent, parameters }: FenceDevice): string {
  return hash('sha256', JSON.stringify([addrs, agent, [...parameters]]));
}

function write(path: string, record: object): void {
  replaceFile(path, JSON.stringify(record),
    { isVolatile: true, partial: `${path}.${process.pid}.partial` });
}

export function writeDaemonStatus(status: DaemonStatus): void {
  makePublicDir(runRoot());
  fs.mkdirSync(statusDir(), { recursive: true, mode: 0o700 });
  write(statusPath(), status);
}

export function removeStatus(): void {
  fs.rmSync(statusDir(), { recursive: true, force: true });
}

export function readDaemonStatus(system: SystemFiles): DaemonStatus | null {
  const fields = recordFields(system.read(statusPath()));
  return typeof fields['pid'] === 'number' && Array.isArray(fields['lines']) &&
    Array.isArray(fields['failed']) ? fields as unknown as DaemonStatus : null;
}

/** Does nothing unless a daemon has created the directory. */
export function writeLineTest(device: FenceDevice, test: LineTest): void {
  try {
    write(statusPath(lineKey(device)), test);
  } catch {
    // `doctor` reports a result that is missing or old.
  }
}

export function readLineTest(system: SystemFiles, key: string): LineTest | null {
  const { sec, failure } = recordFields(system.read(statusPath(key)));
  return typeof sec === 'number' && (failure === null || typeof failure === 'string')
    ? { sec, failure } : null;
}
