/**
 * Input and output types of the `scoutfs doctor` checks.
 *
 * Facts are gathered first, each with a time limit (facts.ts). A check is a pure function of the
 * facts, so it never blocks and tests can construct any failure.
 */
import type { DeviceProbe } from '../../env/device/probe.js';
import type { SystemFiles } from '../../env/os/system_files.js';
import type { SuperBlock } from '../../core/format.js';
import type { StateDirStat } from '../../observe/archive/state_dir.js';
import type { DataMismatch } from '../../observe/data_mismatches.js';
import type { DroppedFile } from '../../observe/dropped_pages.js';
import type { MountReply, Cluster } from '../cluster_view.js';
import type { Job, RunRecord, SetupRecord } from '../health_records.js';
import type { ScrubResult } from '../scrub.js';
import type { VolumeUnits } from '../setup/wanted_units.js';

/** The exit status if the checks cannot run, or a notification was not delivered. */
export const CANNOT_RUN_STATUS = 3;

/**
 * In increasing severity. A note is informational. A warning means that a failure is likely later.
 * `trouble` means a problem now, or at the next failure.
 */
const LEVELS = ['ok', 'note', 'warning', 'trouble'] as const;
export type Level = (typeof LEVELS)[number];

export interface Finding {
  /**
   * Identifies the fault among those of its check, subject and target, for notifications
   * (watch/alerts.ts). It can contain a name, but no age, size or count. It is stored, so a changed
   * id repeats a notification. No output has the id or the target (`shownFinding`).
   */
  id: string;
  /** The archive target that it is about. */
  target?: string;
  /** The failed hosts, or mount points of this host, that it is about. No output has them. */
  parties?: readonly string[];
  level: Level;
  /** The affected device, mount point or address; '' for the host. */
  subject: string;
  text: string;
  /** What to do; '' when nothing is to be done. */
  advice: string;
  /** The checks whose findings would explain this one. */
  follows?: readonly string[];
  /** An outage or a failed upload. No other finding explains those that follow its check. */
  is_cause?: true;
  /** The mounts that it was found on. `verdictOf` adds them if the check has not. */
  mount_points?: readonly string[];
  /** The finding that explains this one (causes.ts). */
  caused_by?: { check: string; subject: string };
  /** The checks of the findings that this one explains. */
  explains?: readonly string[];
}

/** An `error` or `warn` log line from the last 24 hours. */
export interface LogLine {
  time: string;
  level: string;
  text: string;
}

export interface LogFacts {
  path: string;
  sizeBytes: number;
  /** The tail of the log. */
  text: string;
  lines: readonly LogLine[];
}

/** A local mount and the contents of its control files. */
export interface MountFacts extends MountReply {
  /** Null if the log cannot be located. */
  logPath: string | null;
  stateDir?: StateDirFacts;
  /** The time of the latest recovery kit in the volume; null if absent or not read. */
  kitSec?: number | null;
  /** The nested mounts and overlays that its daemon can break, one phrase each. */
  mountsAtRisk?: readonly string[];
  /** The files of `dropped_pages`, without those that are known to be deleted. */
  damagedFiles?: readonly DamagedFile[];
  /** The files of `data_mismatches`, without those that are known to be resolved. */
  mismatches?: readonly MismatchedFile[];
}

/** Of one check and mount. The others get one finding together. */
export const NAMED_FILES_MAX = 20;

export interface MismatchedFile extends DataMismatch, Pick<DamagedFile, 'path'> {}

export interface DamagedFile extends DroppedFile {
  /** From the root of the volume. Only root can look it up. */
  path?: string;
}

/**
 * `lost`: absent although the volume has an archive. `unknown`, or null in `lacksIdOrPolicy`: the
 * probe has failed. `busy`: the mount was waiting, so it was not probed. null: there is no
 * archive, or the mount is not reachable.
 */
export type StateDirFacts =
  (StateDirStat & { lacksIdOrPolicy?: boolean | null }) | 'lost' | 'unknown' | 'busy' | null;

/** A mount of upstream's kernel module. */
export interface ModuleMount {
  dir: string;
  stateDir: StateDirFacts;
}

/** A file that every local user can read. */
export interface ReadableFile {
  path: string;
  kind: 'device' | 'log';
}

/** Both devices of a volume that is mounted here or was given on the command line. */
export interface VolumeFacts {
  meta: DeviceProbe;
  data: DeviceProbe | null;
  /** Null if the super block is unreadable or invalid; `fault` has the reason if it is invalid. */
  sb: SuperBlock | null;
  fault: string | null;
  /** The path of a device that is smaller than the volume, if that is the fault. */
  shortDevice?: string;
  /** Set if only one device was rolled back. */
  rollback?: { cause: string; advice: string } | null;
  /** Mounts of this host that use it. */
  mounts: readonly MountFacts[];
  /** Other processes that have a device open for writing, e.g. `bash (process 12)`. */
  writers: readonly { path: string; writer: string; program: string }[];
  /** Latest time in a quorum block, in seconds since 1970, and its slot. */
  latestEvent: { sec: number; slot: number } | null;
  /** Bad blocks among those that mounting needs or a mount has reported; null if that failed. */
  badBlocks?: ScrubResult['bad'] | null;
  /** The mounts that a leader can ask to fence; read only after a failed fence request. */
  recordedRids?: readonly string[];
  /** From `sync-log status`, if the log is on; null if that failed. */
  syncLogs?: { records: number | null; corruption: string | null } | null;
}

/** A volume that `setup` or `recover` has configured on this host. */
export interface SetupFacts {
  dir: string;
  /** From /etc/fstab. */
  options: readonly string[];
  mount: MountFacts | null;
  record: SetupRecord | null;
  runs: Record<Job, RunRecord | null>;
  /** See `dump_schedule.ts`. */
  dumpPeriodSec?: number;
  /** Null without systemd; `unknown` if it does not reply. */
  units: VolumeUnits | 'unknown' | null;
  /** The directory beneath the mount; null if this user may not examine it. */
  mountPoint: { isImmutable: boolean; hasFiles: boolean } | null;
  /** If `setup` has made this host a member. */
  fencing?: {
    /** Why scoutfs-fenced cannot load its configuration. */
    error: string | null;
    /** The hosts in its table; null if that was not read, or a fence program runs first. */
    addrs: readonly number[] | null;
  };
  /** If the volume is mounted, and other hosts can join it. Null where reading has failed. */
  cluster?: {
    /** The addresses of the mounts without a quorum slot, including failed ones not fenced yet. */
    withoutSlot: readonly number[] | null;
    /** The hosts that each member could fence in its last test; none if that has failed. */
    records: readonly { member: number; hosts: readonly number[] }[] | null;
  };
  /** scoutfs-setup@.service is enabled, and its last run has failed. */
  hasFailedSetup?: boolean;
  /** Why the stored notification program cannot be run. Only root can tell. */
  notifyFault?: string | null;
  /** No notification program is configured. */
  lacksNotify?: boolean;
}

/** An unmounted volume of /etc/fstab, and those of its devices that have no super block. */
export interface LostVolume {
  dir: string;
  devices: readonly string[];
}

export interface Facts {
  nowSec: number;
  isRoot: boolean;
  system: SystemFiles;
  mounts: readonly MountFacts[];
  /** Mount points whose daemon has died. */
  dead: readonly string[];
  clusters: readonly Cluster[];
  volumes: readonly VolumeFacts[];
  logs: readonly LogFacts[];
  moduleMounts?: readonly ModuleMount[];
  readableFiles?: readonly ReadableFile[];
  setups?: readonly SetupFacts[];
  lostVolumes?: readonly LostVolume[];
}

export interface Check {
  name: string;
  /** The text to report without findings; '' if the check does not apply. */
  readonly okText: (f: Facts) => string;
  readonly find: (f: Facts) => Finding[];
}

type MakeFinding = (id: string, subject: string, text: string, advice?: string) => Finding;
const atLevel = (level: Level): MakeFinding => (id, subject, text, advice = '') =>
  ({ id, level, subject, text, advice });
export const note = atLevel('note');
export const warning = atLevel('warning');
export const problem = atLevel('trouble');

export const following = (checks: readonly string[], finding: Finding): Finding =>
  ({ ...finding, follows: checks });

export const ofTarget = (target: string, finding: Finding): Finding => ({ ...finding, target });

export const asCause = (finding: Finding): Finding => ({ ...finding, is_cause: true });

/** Removes the port. */
export const hostOf = (address: string): string => address.split(':')[0] ?? '';

export const needsAttention = ({ level }: Pick<Finding, 'level'>): boolean =>
  level === 'warning' || level === 'trouble';

/** The highest level among the findings. */
export function worstOf(findings: readonly Pick<Finding, 'level'>[]): Level {
  return LEVELS[Math.max(0, ...findings.map((f) => LEVELS.indexOf(f.level)))] ?? 'ok';
}
