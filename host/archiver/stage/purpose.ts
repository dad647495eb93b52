/**
 * Why data is staged. The purpose alone decides a stage's priority on the targets and its claim on
 * the data device.
 *
 * Invariant: a call to another agent has the purpose as flags, which release 0.7.0 understands.
 */
import type { Fields } from '../../observe/archive/stored.js';

/** How a stage gets its free space. */
type Claim =
  /** Any file can be released for it, even before its `stay` has passed. */
  | 'demand'
  /** Idle files are released for it. */
  | 'idle'
  /** It stops at the high watermark. */
  | 'spare'
  /** It may exceed the high watermark, and the release pass then frees idle files. */
  | 'exchange'
  /** It leaves free what its request says. `agent/request_room.ts` makes the room. */
  | 'queued';

export const PURPOSES = {
  /** A process is blocked on the data. */
  waiter: { isUrgent: true, claim: 'demand' },
  /** A whole container on tape, for a process that is blocked on one of its members. */
  container: { isUrgent: true, claim: 'spare' },
  /** A reader is about to need the data. */
  readAhead: { isUrgent: false, claim: 'exchange' },
  /** Nothing waits for the data. */
  prefetch: { isUrgent: false, claim: 'spare' },
  /** An agent needs the data for a new copy. */
  repair: { isUrgent: false, claim: 'idle' },
  /** A queued stage request. */
  request: { isUrgent: false, claim: 'queued' },
  /** A command or a release needs the data to continue. */
  command: { isUrgent: false, claim: 'demand' },
} as const satisfies Record<string, { isUrgent: boolean; claim: Claim }>;

type Purpose = keyof typeof PURPOSES;

export type StagePurpose =
  | { purpose: Exclude<Purpose, 'request'> }
  /** `keptFreeOf` returns the free space that the stage of a file must leave. */
  | { purpose: 'request'; keptFreeOf: (ino: bigint) => number };

/** Whether the stage goes without its data instead of waiting for space. */
export function isSpeculative({ purpose }: StagePurpose): boolean {
  const { claim } = PURPOSES[purpose];
  return claim === 'spare' || claim === 'exchange';
}

/** The fields of a call that stages these files. */
export function encodePurpose(stage: StagePurpose, inos: readonly bigint[]): Fields {
  if (stage.purpose === 'request') {
    return { keptFree: inos.reduce((max, ino) => Math.max(max, stage.keptFreeOf(ino)), 0) };
  }

  return {
    isReadAhead: stage.purpose === 'readAhead',
    isRepair: stage.purpose === 'repair',
    speculative: isSpeculative(stage),
    urgent: PURPOSES[stage.purpose].isUrgent,
  };
}

export function decodePurpose({ isReadAhead, isRepair, keptFree, speculative, urgent }: Fields):
StagePurpose {
  if (typeof keptFree === 'number') return { purpose: 'request', keptFreeOf: () => keptFree };
  if (isRepair === true) return { purpose: 'repair' };
  if (isReadAhead === true) return { purpose: 'readAhead' };
  if (speculative === true) return { purpose: urgent === true ? 'container' : 'prefetch' };

  return { purpose: urgent === true ? 'waiter' : 'command' };
}
