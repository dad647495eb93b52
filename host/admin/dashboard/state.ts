/**
 * The state that `scoutfs dashboard` sends to its page. This file has no imports because the page
 * is compiled for a browser.
 */

/** Chart series: one value per second, null where no mount responded. */
export const SERIES = [
  'reads', 'writes', 'names', 'changes', 'readBytes', 'writtenBytes', 'typicalSecs', 'slowSecs',
  'stagedBytes', 'releasedBytes', 'waiting', 'offlineWaiters', 'spaceWaiters',
  'lockWaits', 'lockHandovers',
] as const;
export type SeriesName = (typeof SERIES)[number];

/** Columns of equal length; `at` in seconds since 1970. */
export type Track = Record<'at' | SeriesName, (number | null)[]>;

export interface PageMount {
  /** The mount's key in `tracks`. */
  ident: string;
  rid: string;
  mountPoint: string;
  slot: number | null;
  role: string | null;
  /** The daemon is running and responds. */
  answers: boolean;
  alive: boolean;
}

export interface PageMember {
  slot: number;
  address: string;
  state: string;
  rid: string | null;
  alive: boolean | null;
  mountPoint: string | null;
}

/** A local or remote mount that the leader knows. */
export interface KnownMount {
  rid: string;
  address: string;
  member: boolean;
  state: string;
  mountPoint: string | null;
}

export interface PageWait {
  mountPoint: string;
  kind: string;
  secs: number;
  text: string;
}

export interface PageArchive {
  /** null unless an agent on this host is running */
  volume: Record<'agents' | 'archivedBytes' | 'containers' | 'uncopiedFiles' | 'uncopiedBytes' |
    'uncopiedAgeSec' | 'lostContainers' | 'lostBytes' | 'failedFiles' | 'queued' |
    'unrecoverableAgeSec', number> & { complete: boolean; estimated?: true } | null;
  /** Of the local agents, over the last minute; null while it is unknown. */
  copyBytesPerSec: number | null;
  /** Since the local agents started. */
  stages: { count: number; meanSecs: number; p99BelowSecs: number | null };
  targets: readonly (Record<'name' | 'kind' | 'state', string> &
    Record<'missingCopies' | 'badCopies' | 'errors', number>)[];
  agents: readonly {
    mountPoint: string;
    state: 'running' | 'running, no staging' | 'failing' | 'not running';
    counters: Record<'copiedBytes' | 'releasedBytes' | 'stagedBytes', number> | null;
  }[];
}

/** As `scoutfs archive queue` lists it. */
export interface PageQueue {
  entries: readonly (Record<'path' | 'kind' | 'uid' | 'host' | 'process' | 'state', string> &
    { secs: number | null })[];
  omitted: number;
  warnings: readonly string[];
}

export interface PageVolume {
  /** null unless a local agent has replied recently */
  queue?: PageQueue | null;
  /** null if no archive agent has run on a local mount */
  archive: PageArchive | null;
  fsid: string;
  leader: { slot: number; address: string; rid: string; term: number } | null;
  members: readonly PageMember[] | null;
  mounts: readonly KnownMount[] | null;
  here: readonly PageMount[];
  waiting: readonly PageWait[];
  /** newest first */
  events: readonly { atSec: number; kind: string; text: string }[];
  /** Bytes, as `scoutfs df` counts them; null until a server has reported them. */
  space: Record<'data' | 'metadata', { size: number; free: number }> | null;
}

export interface PageFinding {
  check: string;
  level: string;
  subject: string;
  text: string;
  advice: string;
}

export interface PageState {
  /** Name of the host. */
  host: string;
  /** Pass this number to request the next update. */
  seq: number;
  volumes: readonly PageVolume[];
  /** New points only, per mount; the key '' has the total of all mounts. */
  tracks: Readonly<Record<string, Track>>;
  doctor: { atSec: number; findings: readonly PageFinding[] } | null;
}
