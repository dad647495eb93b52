/**
 * Which checks lack some of their facts, and which mounts each finding depends on. Together they
 * tell whether a finding that has disappeared was repaired.
 *
 * Invariant: the missing facts of one volume leave the checks of other volumes decided.
 */
import { reportIn } from '../../observe/archive/agent_report.js';
import { ARCHIVE_CHECKS } from './archive_checks.js';
import { DEVICE_CHECKS } from './device_checks.js';
import type { CheckedFinding } from './examine.js';
import { CHECK_NAMES } from './examine.js';
import { areDevicesTested, hasFenceAgent } from './fence_devices.js';
import type { Facts, MountFacts, SetupFacts, StateDirFacts, VolumeFacts } from './finding.js';
import { isSyncStarting, needsFencing, unmountedDirs } from './host_checks.js';
import { hasUnrecordedUploadFailure, isInUse, unitsOf } from './setup_checks.js';

/** The names of checks, by mount point. */
type UndecidedChecks = ReadonlyMap<string, readonly string[]>;

/** These need no reply from a mount or a device. */
const ALWAYS_DECIDED = ['kernel', 'fuse', 'helpers', 'fstab', 'memory', 'daemons', 'upgrade'];
const NEED_MOUNT = CHECK_NAMES.filter((name) => !ALWAYS_DECIDED.includes(name));
const NEED_AGENT = ARCHIVE_CHECKS.map(({ name }) => name).filter((n) => n !== 'archive state');
const NEED_DEVICES = [...DEVICE_CHECKS.map(({ name }) => name),
  'quorum', 'packets', 'clock', 'fence agent', 'damage', 'sync log', 'permissions'];

const when = (isLacking: boolean, ...checks: string[]): string[] => (isLacking ? checks : []);

function ofStateDir(stateDir: StateDirFacts = null): string[] {
  return when(stateDir === 'unknown' || stateDir === 'busy' ||
    (stateDir !== 'lost' && stateDir?.lacksIdOrPolicy === null), 'archive state');
}

function ofDevices({ meta, data, sb, badBlocks, syncLogs }: VolumeFacts): string[] {
  if (sb === null || meta.state !== 'read' || (data !== null && data.state !== 'read')) {
    return NEED_DEVICES;
  }
  return [...when(badBlocks === null, 'damage'), ...when(syncLogs === null, 'sync log')];
}

function ofMount(f: Facts, m: MountFacts): string[] {
  const { mount, files, logPath } = m;
  if (files === null) return NEED_MOUNT;

  const report = reportIn(files);
  const state = ofStateDir(m.stateDir);
  const mayHaveAgent = report !== null || state.length > 0 ||
    (f.setups ?? []).some(({ dir }) => dir === mount.mountPoint);
  const cluster = f.clusters.find((c) => c.here.some(({ ident }) => ident === mount.ident));

  return [
    ...state, ...f.volumes.filter((v) => v.mounts.includes(m)).flatMap(ofDevices),
    ...when(mayHaveAgent && (report?.running !== true || report.volume === null), ...NEED_AGENT),
    ...when(report?.targets.some(({ unprobed }) => unprobed) === true,
      'archive targets', 'archive storage'),
    ...when(cluster?.members === null, 'members', 'fencing'),
    ...when(needsFencing(f) && hasFenceAgent(f.system) && !areDevicesTested(f), 'fence agent'),
    ...when((files.get('debug/volume') ?? '') === '', 'space', 'work left over', 'change feed'),
    ...when(isSyncStarting(files), 'sync'),
    ...when(logPath !== null && !f.logs.some(({ path }) => path === logPath), 'logs'),
  ];
}

function ofSetup(f: Facts, s: SetupFacts): string[] {
  if (s.mount === null && isInUse(s)) return NEED_MOUNT;

  const units = unitsOf(s);
  // A boot, and the start of the next dump, clear the result of the last one.
  const lacksDumpResult =
    units?.wanted.timer.isDone === true && units.dumpService.exitStatus === null;
  return [
    ...when(s.units === 'unknown', 'setup', 'dumps', 'last dump'),
    ...when(s.cluster?.records === null || s.cluster?.withoutSlot === null, 'fence agent'),
    ...when(lacksDumpResult, 'dumps', 'last dump'),
    ...when(hasUnrecordedUploadFailure(f, s), 'dumps'),
    ...when(s.record === null, 'last scrub', 'last drill'),
  ];
}

/** Has an entry for each known mount point. */
export function undecidedChecks(f: Facts): UndecidedChecks {
  const byDir = new Map<string, string[]>();
  const add = (dir: string, checks: readonly string[]): void => {
    byDir.set(dir, [...new Set([...byDir.get(dir) ?? [], ...checks])]);
  };

  for (const dir of [...f.dead, ...unmountedDirs(f)]) add(dir, NEED_MOUNT);
  for (const m of f.mounts) add(m.mount.mountPoint, ofMount(f, m));
  for (const m of f.moduleMounts ?? []) add(m.dir, ofStateDir(m.stateDir));
  for (const s of f.setups ?? []) add(s.dir, ofSetup(f, s));
  return byDir;
}

/** A finding whose subject shows no volume may come from any mount that its check could examine. */
export function mountPointsOf(f: Facts, undecided: UndecidedChecks,
  { check, subject, mount_points: given }: CheckedFinding): readonly string[] {
  if (given !== undefined) return given;
  if (undecided.has(subject)) return [subject];

  const volume = f.volumes.find(({ meta, data }) => [meta.path, data?.path].includes(subject));
  return volume?.mounts.map(({ mount }) => mount.mountPoint) ??
    [...undecided].flatMap(([dir, checks]) => (checks.includes(check) ? [] : dir));
}
