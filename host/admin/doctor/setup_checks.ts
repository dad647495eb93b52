/**
 * Checks that the steps of `setup` still hold, and that dumps, scrubs and drills are recent.
 *
 * Invariants
 *   - a volume that `setup` has not configured gets no finding
 *   - a job that has never run is as old as the setup, so a new host is healthy
 */
import { FSTAB, optionOf, parseFstab } from '../../mount/fstab.js';
import { keyFileOf } from '../../mount/options.js';
import { reportIn } from '../../observe/archive/agent_report.js';
import { ageText, shellWord } from '../../util/text.js';
import type { Job } from '../health_records.js';
import { isOverdue, readSetupRecord, runRecordPath, setupRecordPath } from '../health_records.js';
import type { VolumeUnits } from '../setup/wanted_units.js';
import { NOT_UPLOADED_STATUS } from '../setup/wanted_units.js';
import { historyUnitOf } from '../units.js';
import { currentReport } from './archive_checks.js';
import { hasUploadRecord } from './dump_check.js';
import type { Check, Facts, Finding, SetupFacts } from './finding.js';
import { CANNOT_RUN_STATUS, following, note, problem, warning } from './finding.js';
import { cancelledSetupUnits } from './setup_probe.js';

export const NO_NOTIFY_ID = 'no_notify';

const SETUP = 'scoutfs setup MOUNT';
const DUMP_ADVICE = `see 'journalctl -t scoutfs-dump', then run ${SETUP}`;
/** A release without health records does not enable these units. */
const NEWER_UNITS = ['mount_retry', 'scrub_timer', 'doctor_timer'];

export const unitsOf = ({ units }: SetupFacts): VolumeUnits | null =>
  (units === 'unknown' ? null : units);

/** It is mounted, or should be. */
export const isInUse = (s: SetupFacts): boolean =>
  s.mount !== null || !s.options.includes('noauto');

/** The mount's record names the targets of a failed upload, but a remount removes it. */
export function hasUnrecordedUploadFailure(f: Facts, s: SetupFacts): boolean {
  const service = unitsOf(s)?.dumpService;
  return service?.hasFailed === true && service.exitStatus === NOT_UPLOADED_STATUS &&
    s.mount !== null && !hasUploadRecord(f, s.mount);
}

function unitFindings(f: Facts, s: SetupFacts): Finding[] {
  if (s.units === null) return [];
  if (s.units === 'unknown') {
    return [(f.isRoot ? warning : note)('unchecked', s.dir,
      'its services were not checked: systemd does not reply', "run 'systemctl status'")];
  }

  // Other checks report a missing mount or agent.
  const hasAgent = reportIn(s.mount?.files ?? null)?.running === true;
  return Object.values(s.units.wanted)
    .filter((unit) => !unit.isDone && (unit.needsMount !== true || s.mount !== null))
    .filter((unit) => unit.name !== 'agent' || hasAgent)
    .map(({ name, isMasked, lack }) => {
      if (isMasked) return note(`masked:${name}`, s.dir, `${lack}: the unit is masked`);

      const level = s.record === null && NEWER_UNITS.includes(name) ? note : warning;
      return level(`off:${name}`, s.dir, `${lack}: the unit is stopped or disabled`, SETUP);
    });
}

/** The unit has no start limit, so systemd does not list it as failed. */
function historyFindings(s: SetupFacts): Finding[] {
  const service = unitsOf(s)?.historyService;
  if (s.mount === null || service === undefined) return [];

  const isFailing = service.isRestarting || (service.isEnabled && service.hasFailed);
  return !isFailing ? [] : [following(['daemons', 'archive targets'],
    warning('history_failing', s.dir, `its history view is down: ${historyUnitOf(s.dir)} fails`,
      "see 'journalctl -t scoutfs-history'; unmount any other view from the service's directory"))];
}

function backgroundFindings({ dir, hasFailedSetup }: SetupFacts): Finding[] {
  return hasFailedSetup !== true ? [] : [warning('background_failed', dir,
    'its background setup has failed',
    `see 'journalctl -t scoutfs-setup', then run ${SETUP}`)];
}

function joinFindings({ system }: Facts): Finding[] {
  return cancelledSetupUnits(system).map((unit) => warning('not_joined', '',
    'this host has not joined its cluster: the volume was disabled in /etc/fstab during its setup',
    `see 'journalctl -t scoutfs-setup', then join again; or systemctl disable ${shellWord(unit)}`));
}

function fstabFindings({ system, mounts }: Facts): Finding[] {
  const listed = parseFstab(system.read(FSTAB)).map(({ dir }) => dir);
  return mounts.flatMap(({ mount: { mountPoint: dir, fsid } }) =>
    (listed.includes(dir) || readSetupRecord(system, dir)?.fsid !== fsid.toString(16) ? []
      : warning('not_in_fstab', dir, `it has no line in ${FSTAB}, so it may not be mounted at boot`,
        `restore the line; if you have undone the setup, delete ${
          shellWord(setupRecordPath(dir))}`)));
}

function fileFindings(f: Facts, { dir, options, record, mountPoint }: SetupFacts): Finding[] {
  const found: Finding[] = [];
  if (record === null) {
    found.push(note('unmonitored', dir, 'its dumps and scrubs are not monitored', SETUP));
  }

  const key = keyFileOf(optionOf({ options }, 'cluster_key'));
  if (key !== null && f.isRoot && !f.system.exists(key)) {
    found.push(problem('no_cluster_key', dir,
      'its cluster_key file is missing, so the next mount will fail',
      `copy it from another host of the cluster; on a single host, run ${SETUP}`));
  }

  if (mountPoint?.hasFiles === true) {
    found.push(warning('hidden_files', dir,
      'the directory beneath the mount has files, which are not archived',
      `${SETUP} shows how to move them`));
  }
  // Only a note, because some file systems lack the flag.
  if (mountPoint?.isImmutable === false) {
    found.push(note('writable_dir', dir, 'programs can write there while the volume is unmounted',
      SETUP));
  }
  return found;
}

/** The agent's own check reports an outdated kit. */
function kitFindings({ dir, mount }: SetupFacts): Finding[] {
  return mount === null || currentReport(mount)?.kitSec !== null ? []
    : [warning('missing', dir, 'its archive has no recovery kit', 'scoutfs archive kit FILE')];
}

/** systemd clears the status when the service starts, so the service never reports itself. */
function notifyFindings({ setups = [] }: Facts): Finding[] {
  const monitored = setups.find((s) => unitsOf(s)?.wanted.doctor_timer.isMasked === false);
  if (monitored?.notifyFault != null) {
    return [warning('undelivered', '',
      `notifications are not being delivered: ${monitored.notifyFault}`,
      `scoutfs setup --notify PROGRAM ${shellWord(monitored.dir)}`)];
  }

  if (setups.some((s) => unitsOf(s)?.doctorService.exitStatus === CANNOT_RUN_STATUS)) {
    return [warning('undelivered', '', 'notifications are not being delivered',
      "see 'journalctl -t scoutfs-doctor'; the next regular check tries again")];
  }

  // Only a note, because a site can watch its hosts through the metrics instead.
  return monitored?.lacksNotify !== true ? [] : [note(NO_NOTIFY_ID, '',
    'this host sends no notifications of problems',
    `scoutfs setup --notify PROGRAM ${shellWord(monitored.dir)}`)];
}

/** The check `fence agent` reports a daemon that is needed and not running. */
function fenceFindings({ setups = [] }: Facts): Finding[] {
  const isDisabled = setups.map((s) => unitsOf(s)?.fenceService)
    .some((state) => state?.isActive === true && !state.isEnabled);
  return !isDisabled ? [] : [warning('fenced_disabled', '',
    'scoutfs-fenced will not start at the next boot',
    'systemctl enable scoutfs-fenced')];
}

/** @returns null if the job is not overdue */
function overdueText({ nowSec }: Facts, s: SetupFacts, job: Job): string | null {
  const lastSec = (s.runs[job] ?? s.record)?.sec;
  const periodSec = job === 'dump' ? s.dumpPeriodSec : 0;
  if (lastSec === undefined || !isOverdue(job, lastSec, nowSec, periodSec)) return null;

  return `a ${job} is overdue: ${lastSec > nowSec ? 'the clock has gone back since the last one'
    : `this host has completed none for ${ageText((nowSec - lastSec) * 1000)}`}`;
}

function dumpFindings(f: Facts, s: SetupFacts): Finding[] {
  const units = unitsOf(s);
  if (!isInUse(s) || units?.wanted.timer.isMasked === true) return [];

  const overdue = overdueText(f, s, 'dump');
  // The check `dumps` names the targets of a failed upload.
  const hasFailed = units?.dumpService.hasFailed === true &&
    units.dumpService.exitStatus !== NOT_UPLOADED_STATUS;
  return [
    ...overdue === null ? [] : [warning('overdue', s.dir, overdue, DUMP_ADVICE)],
    ...!hasFailed ? [] : [following(['fstab', 'daemons'],
      warning('failed', s.dir, 'the last metadata dump has failed', DUMP_ADVICE))],
    ...!hasUnrecordedUploadFailure(f, s) ? [] : [following(['archive targets', 'dumps'],
      warning('not_uploaded', s.dir, 'the last metadata dump was not uploaded to all targets',
        DUMP_ADVICE))],
  ];
}

function scrubFindings(f: Facts, s: SetupFacts): Finding[] {
  if (s.runs.scrub?.passed === false) {
    return [problem('failed', s.dir, 'the last scrub has found bad blocks',
      'scoutfs scrub MOUNT lists them; after a repair, it ends this finding')];
  }

  const overdue = overdueText(f, s, 'scrub');
  return overdue === null || !isInUse(s) || unitsOf(s)?.wanted.scrub_timer.isMasked === true ? []
    : [warning('overdue', s.dir, overdue, 'scoutfs scrub MOUNT')];
}

/** A drill writes to no target, so one on another host leaves no trace here. */
function drillFindings(f: Facts, s: SetupFacts): Finding[] {
  const { drill } = s.runs;
  const text = drill?.passed === false ? 'the last recovery drill has failed'
    : overdueText(f, s, 'drill');
  if (text === null || s.record === null) return [];

  const id = drill?.passed === false ? 'failed' : 'overdue';
  const advice = 'scoutfs recover --drill KIT';
  return drill === null ? [note(id, s.dir, text, advice)]
    : [warning(id, s.dir, text, `${advice}; if another host runs the drills, delete ${
      shellWord(runRecordPath('drill', s.record.archiveId))}`)];
}

function jobCheck(job: Job, find: (f: Facts, s: SetupFacts) => Finding[]): Check {
  return { name: `last ${job}`, okText: () => '',
    find: (f) => (f.setups ?? []).flatMap((s) => find(f, s)) };
}

export const SETUP_CHECKS: readonly Check[] = [
  { name: 'setup',
    okText: ({ setups = [] }) => (setups.length === 0 ? '' : 'its services and files are in place'),
    find: (f) => [...notifyFindings(f), ...fenceFindings(f), ...joinFindings(f),
      ...fstabFindings(f), ...(f.setups ?? []).flatMap((s) => [...backgroundFindings(s),
        ...unitFindings(f, s), ...historyFindings(s), ...fileFindings(f, s)]),
    ] },
  { name: 'recovery kit', okText: () => '', find: (f) => (f.setups ?? []).flatMap(kitFindings) },
  jobCheck('dump', dumpFindings), jobCheck('scrub', scrubFindings),
  jobCheck('drill', drillFindings),
];
