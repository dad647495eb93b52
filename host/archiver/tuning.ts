/**
 * The sizes and intervals that are not part of the policy. Simulations scale them down.
 */

export const SECOND_MS = 1000;
export const MINUTE_MS = 60 * SECOND_MS;
export const HOUR_MS = 60 * MINUTE_MS;
export const DAY_MS = 24 * HOUR_MS;

export const DEFAULT_TUNING = {
  containerBytes: 2 ** 30,
  /** Also the size of a step of a release. */
  segmentBytes: 2 ** 30,
  /** What a range read fetches at least. The sizes of read-ahead follow from it. */
  pieceBytes: 4 << 20,
  /** Per file. More would not fit into the xattr value of a record. */
  segmentsMax: 400,
  /** Containers up to this size are merged, at least `mergeCount` at a time. */
  mergeBytes: 2 << 20,
  mergeCount: 16,
  /** Files that are sorted and packed together; bounds memory. */
  batchFiles: 10_000,
  /** An agent's copy batches double from this size, so that the first release comes early. */
  firstBatchFiles: 500,
  /** `status` counts a backlog of up to so many files, and estimates a larger one. */
  statusFiles: 20_000,
  /** `status` inspects up to so many containers, unless it is asked for all. */
  statusContainers: 20_000,
  /** Up to this size data is read ahead for copying, and checked in memory for staging. */
  smallBytes: 1 << 20,
  /** File operations in flight per step. */
  fileParallel: 8,
  /** Inodes in one batch call of any size. A page of small rows has more (`row_pages.ts`). */
  callInodes: 128,
  /** What one table of a pass keeps in memory before it spills to scratch files. */
  spillChars: 4 << 20,
  /** Files whose earlier versions are searched for together; bounds memory. */
  searchFiles: 50_000,
  /** Of the containers that a sweep judges together; bounds memory. */
  batchMembers: 100_000,
  /** From this number on, the sweep and `status` avoid reading every ledger. */
  manyContainers: 1000,
  /** Descriptors that a restore from tape may keep open. Only an explicit value applies. */
  openFiles: 200,
  waiterBusyPollMs: 5,
  waiterIdlePollMs: 100,
  pollMs: SECOND_MS,
  heartbeatMs: 10 * SECOND_MS,
  /** In step limits of the targets: how often an owner checks a job that another agent runs. */
  claimSteps: 1,
  catalogueMs: 10 * MINUTE_MS,
  /** How long the owner of an archive counts as alive after its last sign on the targets. */
  leaseMs: 15 * MINUTE_MS,
  /** Retry of failed files, and recording of reads. */
  retryMs: HOUR_MS,
  rescanMs: 7 * DAY_MS,
  /** Of each agent's periodic rescan. */
  rescanInodesPerSec: 2000,
  /** An upload or container that is unfinished for this long is abandoned. */
  abandonMs: 7 * DAY_MS,
  thawPollMs: 5 * MINUTE_MS,
  /** How long an agent lets files gather for a container on a sequential target. */
  gatherMs: 10 * MINUTE_MS,
  /** How long after its last read a file's only copy permits a release without another read. */
  trustMs: 30 * DAY_MS,
  /** Cold storage classes charge for at least this time. */
  coldKeepMs: 180 * DAY_MS,
};
export type Tuning = typeof DEFAULT_TUNING;

/** The time to store for a pass. After a failure, the next is due like the retry of a file. */
export function storedStartMs({ retryMs }: Tuning, startMs: number, intervalMs: number,
  hasFailed: boolean): number {
  return hasFailed ? startMs - Math.max(0, intervalMs - retryMs) : startMs;
}

/** Intervals of the agent, in units of `pollMs`. */
export const POLLS = {
  /** Between two catalogue parts that releases ask for. */
  catalogueMin: 2,
  /** The longest pause of copying for one such part, so that a slow target cannot stop it. */
  urgentPart: 10,
  quota: 2,
  /** Of the tasks that look whether their work is due. */
  keeper: 10,
  state: 30,
  pins: 30,
  /** Between two reads of a copy that fails. */
  reread: 60,
  /** Between two saves of the position of a long pass. */
  checkpoint: 10,
  /** After repeated errors. */
  backoffMax: 30,
  /** How long a stopping agent waits for its tasks. */
  stop: 5,
} as const;
