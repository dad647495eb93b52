/**
 * What `doctor` knows about this host's fencing daemon and its tests of the fence devices.
 *
 * Invariants
 *   - no fence device is contacted: the results come from the run directory (fencing/status.ts)
 *   - only a recent test of a line that the running daemon has loaded counts as passed
 */
import { basename } from 'node:path';
import { timeText } from '../../env/clock.js';
import { pidPath, procRoot } from '../../env/os/proc.js';
import type { SystemFiles } from '../../env/os/system_files.js';
import { ageText } from '../../util/text.js';
import { TEST_INTERVAL_MS } from '../fencing/device_watch.js';
import type { DaemonStatus, FailedRequest, LoadedLine } from '../fencing/status.js';
import { readDaemonStatus, readLineTest } from '../fencing/status.js';
import type { Facts, Finding } from './finding.js';
import { note, warning } from './finding.js';

const INTERPRETER = /^(node|(ba)?sh$)/;
/** --check, --confirm-off and --dry-run of `scoutfs fenced`, which can be abbreviated. */
const ONE_SHOT_OPTION = /^(--ch|--confir|--dr|-n)/;
const TEST_AGE_MAX_SEC = 2 * TEST_INTERVAL_MS / 1000;
/** While a request keeps failing, each member leads and repeats it within this time. */
const FAILURE_AGE_MAX_SEC = 300;
const CHECK = 'scoutfs fenced --check';

/** Upstream's daemon is a shell script. */
function isFenceDaemon(system: SystemFiles, pid: number): boolean {
  const [interpreter = '', ...words] = system.read(pidPath(pid, 'cmdline')).split('\0');
  const [script = '', command] = words.filter((word) => !word.startsWith('-'));
  const name = basename(script, '.js');
  return INTERPRETER.test(basename(interpreter)) &&
    (name === 'scoutfs-fenced' || (name === 'scoutfs' && command === 'fenced')) &&
    !words.some((word) => ONE_SHOT_OPTION.test(word));
}

/** Whether a fence agent is running on this host. */
export function hasFenceAgent(system: SystemFiles): boolean {
  return system.names(procRoot()).some((pid) => /^\d+$/.test(pid) && isFenceDaemon(system, +pid));
}

/** Null unless the daemon that wrote it is running, and this user may read it. */
export function daemonStatus(system: SystemFiles): DaemonStatus | null {
  const status = readDaemonStatus(system);
  return status !== null && isFenceDaemon(system, status.pid) ? status : null;
}

export function recentFailures({ system, nowSec }: Pick<Facts, 'system' | 'nowSec'>):
FailedRequest[] {
  return (daemonStatus(system)?.failed ?? [])
    .filter(({ sec }) => Math.abs(nowSec - sec) < FAILURE_AGE_MAX_SEC);
}

function lineFindings({ system, nowSec }: Facts, { loadedSec }: DaemonStatus, line: LoadedLine):
Finding[] {
  const host = line.addrs.join();
  const test = readLineTest(system, line.key);
  const failure = line.fault ?? test?.failure ?? null;
  const ageSec = Math.abs(nowSec - (test?.sec ?? loadedSec));

  if (failure !== null) {
    return [{ ...warning(`device:${host}`, '', `the fence device of ${host} has failed its test, ` +
      `so a failure of that host would block the cluster: ${line.where}: ${failure}`,
    `repair the device and run ${CHECK}; or correct the line on every member and run ` +
      'systemctl reload scoutfs-fenced'), parties: line.addrs.slice(0, 1) }];
  }
  if (ageSec >= TEST_AGE_MAX_SEC) {
    return [warning(`old_test:${host}`, '', `the fence device of ${host} has not been tested for ${
      ageText(ageSec * 1000)}: ${line.where}`, `run ${CHECK}, and see the log of scoutfs-fenced`)];
  }
  return test !== null ? []
    : [note('untested', '', `the fence device of ${host} is not tested yet: ${line.where}`, CHECK)];
}

/** For a host whose fencing daemon is running. */
export function deviceFindings(f: Facts): Finding[] {
  const status = daemonStatus(f.system);
  if (status !== null) return status.lines.flatMap((line) => lineFindings(f, status, line));

  return [note('untested', '', `the state of the fence devices is unknown: ${f.isRoot
    ? 'the running scoutfs-fenced reports no tests' : 'only root can read it'}`, CHECK)];
}

/** Whether the host has fence devices, and each has passed its last test after a log's `time`. */
export function hasPassedSince({ system }: Facts, addr: string, time: string): boolean {
  const lines = daemonStatus(system)?.lines.filter(({ addrs }) => addrs.includes(addr)) ?? [];
  return lines.length > 0 && lines.every(({ key, fault }) => {
    const test = readLineTest(system, key);
    return fault === null && test?.failure === null &&
      timeText({ sec: test.sec, nsec: 0 }).replace(' ', 'T') > time;
  });
}

/** Whether the lack of a finding shows that the devices work. */
export function areDevicesTested({ system }: Facts): boolean {
  const lines = daemonStatus(system)?.lines;
  return lines?.every(({ key }) => readLineTest(system, key) !== null) === true;
}
