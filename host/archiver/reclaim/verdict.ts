/**
 * What `judge.ts` takes and returns: the facts about one container, and the verdicts on it.
 *
 * Invariant: an expensive fact is absent until a verdict has asked for it, and an absent fact never
 * permits a deletion.
 */
import type { Need } from '../catalogue/needs.js';
import type { TargetSpec } from '../policy/policy.js';
import type { Copy, ObjectId } from '../state/ledger.js';
import type { Members } from '../state/members.js';
import type { Health } from '../store/objects.js';
import type { Range } from '../targets/target.js';
import type { Erasure, Purge } from './erasure.js';

/** The facts that all containers of a sweep share. */
export interface SweepFacts {
  policy: { keepMs: number | null; targets: readonly Pick<TargetSpec, 'name' | 'repack'>[] };
  abandonMs: number;
  coldKeepMs: number;
  /** What the catalogue covers now, and what it covered `keep` ago. */
  coveredSeq: bigint;
  expiredSeq: bigint;
  /** The hosts' uptime (`state/elapsed.ts`). */
  elapsedMs: number;
  /** The wall clock has just jumped, so it does not show that anything is old. */
  isClockSuspect: boolean;
  /** The targets that had no space for a catalogue part or an object when the sweep began. */
  fullTargets: readonly string[];
}

/** The facts that cost nothing. */
export interface PlainFacts extends SweepFacts {
  nowMs: number;
  /** Why `policy.keepMs` is longer than the stored policy's, if it is. */
  keptBy?: 'inheritance' | 'hold';
  /** What files refer to. Up to 10 s old, so it can only prompt a search. */
  live: { bytes: number; files: number } | null;
}

/** The ledger's xattr `UNNEEDED`. `dead` is the time of the mark that it belongs to. */
export interface UnneededMark {
  since: number;
  elapsed: number;
  dead: number;
}

/** A target as it was after the last search of the volume. A commit has followed. */
export interface TargetFacts {
  isReachable: boolean;
  /** What its own catalogue covers. A rebuild from this target alone uses that. */
  coveredSeq: bigint;
  /** It has refused the last catalogue part for lack of space. */
  isFull: boolean;
}

export interface Facts extends PlainFacts {
  /** Of the ledger, when it was read. */
  metaSeq: bigint;
  /** With it, only the rule `purge` applies. */
  purge?: Pick<Purge, 'step' | 'timeMs'> & { erasure: Erasure };
  unneededMark?: UnneededMark | null;
  /** The first witness: the files with a reference, after all mounts have committed. */
  members?: Members;
  /** The second witness: the live files of the catalogue that need the container. */
  catalogue?: readonly Need[];
  /** The full targets' own catalogues, too, need it only for files that are gone. */
  isOnlyForDeleted?: boolean;
  /** Of the containers that its members were merged into. */
  successors?: Health;
  /** By target: the good copies that it has just shown; in a purge, also the old ones. */
  replacements: Map<string, { copies: readonly Copy[]; isComplete: boolean }>;
  targets: ReadonlyMap<string, TargetFacts>;
}

export type Question =
  | { fact: 'unneededMark' | 'members' | 'catalogue' | 'isOnlyForDeleted' | 'successors' }
  | { fact: 'replacements' | 'targets'; target: string };

/** A change of the ledger or of a file's record. None of them loses data. */
export type Mark =
  | { mark: 'done' | 'repair' | 'dead' | 'dead again' | 'needed' | 'unneeded' | 'not unneeded' }
  | { mark: 'expired' }
  | { mark: 'purged'; offsets: readonly number[]; timeMs: number }
  | { mark: 'abandoned'; object: ObjectId; started?: number }
  | { mark: 'catalogued'; object: ObjectId; since: number; seq: bigint }
  | { mark: 'records'; needs: readonly Need[] };

/** The routes to a deletion. */
export type Rule = 'dead' | 'replaced' | 'full target' | 'purge';

export interface Doomed extends ObjectId {
  /** null for an upload that never became a copy */
  copy: Copy | null;
}

export interface Deletion {
  action: 'delete';
  rule: Rule;
  objects: readonly Doomed[];
  /** The ledger has no other object, and goes too. */
  isLast: boolean;
}

/** Writes new objects from a copy, and marks it as old. */
export interface Repack {
  action: 'repack';
  copy: Copy;
  /** The members of each new object. */
  objects: readonly (readonly Range[])[];
  /** See `CopyInfo.packedFiles`. */
  files?: number;
  /** The new objects have only earlier versions, and are marked as old with this time. */
  oldSince?: number;
}

export type Verdict = Deletion
  | ({ action: 'ask' } & Question)
  | ({ action: 'mark'; reason: string } & Mark)
  /** `isOverdue`: only a fault stands in the way, so the next sweep comes early. */
  | { action: 'keep'; reason: string; object?: ObjectId; isOverdue?: true }
  | Repack;
