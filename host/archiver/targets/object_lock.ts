/**
 * What a target with Object Lock offers beyond `Target`. Keys are the stored ones, with `.age`.
 */
import { isoText } from '../../env/calendar.js';
import type { ObjectEntry, Target } from './target.js';
import { TargetError } from './target.js';

/** The version of an object that was written first. */
export interface Original extends ObjectEntry {
  id: string;
  /** By the server's clock. */
  storedMs: number;
  /** A delete marker or a later version hides it from other S3 clients. */
  isHidden: boolean;
}

export interface Locks {
  /** An upload may have left an object unlocked. True at first; the keeper clears it. */
  needsConfirmation: boolean;
  /** @returns a warning @throws refused unless the bucket has Object Lock */
  checkBucket(): Promise<string | null>;
  /** Ascending by key. */
  originals(prefix: string, after?: string): AsyncIterable<Original>;
  /** Locks an object as if it were written now. A longer lock stays. @throws missing */
  extend(key: string, versionId?: string): Promise<void>;
  /** Sets the lock that the object's upload should have set, if it has none. @throws missing */
  confirm(original: Original): Promise<void>;
  /** 0 if it has no lock. */
  lockedUntilMs(key: string): Promise<number>;
}

/** @param target as `openTarget` returns it */
export function locksOf(target: Target): Locks | null {
  return 'originals' in target ? target as Target & Locks : null;
}

/** A deletion has to wait. This is no fault of the target. */
export class LockedError extends TargetError {
  constructor(target: string, key: string, readonly untilMs: number) {
    super('refused', target, `${key} is locked until ${isoText(untilMs)}`);
  }
}

/** For `.catch`: returns a LockedError, and rethrows every other error. */
export function unlessLocked(e: unknown): LockedError {
  if (e instanceof LockedError) return e;
  throw e;
}
