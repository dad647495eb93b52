/**
 * What a check of `scoutfs doctor` says, and what it looks at.
 *
 * Facts are gathered first (facts.ts), each by something that comes to an end; a check is a
 * plain function of them. So a check never waits, and each trouble can be prepared.
 */
import type { DeviceLook } from '../../env/device/probe.js';
import type { SystemFiles } from '../../env/os/system_files.js';
import type { SuperBlock } from '../../core/format.js';
import type { Answer, Cluster } from '../cluster_view.js';

/**
 * From the least to the worst. A note is worth knowing and hurts nobody; a warning will hurt; a
 * trouble hurts now, or at the next failure.
 */
export const LEVELS = ['ok', 'note', 'warning', 'trouble'] as const;
export type Level = (typeof LEVELS)[number];

export interface Finding {
  level: Level;
  /** A device, a mount point, an address: what it is about; '' for the host. */
  subject: string;
  text: string;
  /** What to do; '' when nothing is to be done. */
  advice: string;
}

/** A line of a log from the last day that says `error` or `warn`. */
export interface LogLine {
  time: string;
  level: string;
  text: string;
}

export interface LogLook {
  path: string;
  sizeBytes: number;
  /** Its end. */
  text: string;
  lines: readonly LogLine[];
}

/** A mount of this host and what it says of itself. */
export interface MountLook extends Answer {
  /** Null when it cannot be seen. */
  logPath: string | null;
}

/** Both devices of a volume that is mounted here or was named. */
export interface VolumeLook {
  meta: DeviceLook;
  data: DeviceLook | null;
  /** Null when the super block could not be read, or is none: then `fault` says so. */
  sb: SuperBlock | null;
  fault: string | null;
  /** Mounts of this host that use it. */
  mounts: readonly MountLook[];
  /** Others that have a device open for writing: `bash (process 12)`, by device. */
  writers: readonly { path: string; who: string }[];
  /** Latest time in a quorum block, in seconds since 1970, and its slot. */
  latestEvent: { sec: number; slot: number } | null;
}

export interface Facts {
  nowSec: number;
  isRoot: boolean;
  system: SystemFiles;
  mounts: readonly MountLook[];
  /** Mount points whose daemon has died. */
  dead: readonly string[];
  clusters: readonly Cluster[];
  volumes: readonly VolumeLook[];
  logs: readonly LogLook[];
}

export interface Check {
  name: string;
  /** What is right when it finds nothing; '' when it has nothing to look at. */
  readonly well: (f: Facts) => string;
  readonly find: (f: Facts) => Finding[];
}

type Say = (subject: string, text: string, advice?: string) => Finding;
const saying = (level: Level): Say => (subject, text, advice = '') =>
  ({ level, subject, text, advice });
export const note = saying('note');
export const warning = saying('warning');
export const trouble = saying('trouble');

/** The worst of some findings. */
export function worstOf(findings: readonly Finding[]): Level {
  return LEVELS[Math.max(0, ...findings.map((f) => LEVELS.indexOf(f.level)))] ?? 'ok';
}
