/**
 * What `restore` and `rebuild` have created, and what they could not.
 *
 * Every problem is printed at once on standard error. Names are escaped there, so that they cannot
 * control a terminal or forge a line.
 */
import { decodePath } from '../../env/os/path_bytes.js';
import { asScoutfsError } from '../../observe/errors.js';
import { strerrorNr } from '../../observe/strerror.js';

/** The JSON result lists at most this many problems. */
const PROBLEMS_MAX = 10_000;

/** A path as a linked list. The name has one character per byte. */
export interface Place {
  parent: Place | null;
  name: string;
}

/**
 * - `not_archived`: the file had data without a copy
 * - `exists`: something else has the name
 * - `cold`: the copy is being retrieved from a cold storage class
 * - `failed`: not created for another reason
 * - `attribute`: created, but without an attribute
 */
export type ProblemKind = 'not_archived' | 'exists' | 'cold' | 'failed' | 'attribute';

export class Problem extends Error {
  constructor(readonly kind: ProblemKind, message: string) {
    super(message);
  }
}

export function namesOf(place: Place | null): Buffer[] {
  const names: Buffer[] = [];
  for (let at = place; at !== null; at = at.parent) names.push(Buffer.from(at.name, 'latin1'));
  return names.reverse();
}

/** Backslashes, control characters and bytes that are not UTF-8 become `\xNN`. */
export function escapePath(path: string): string {
  return path.replace(/[\\\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Cs}]/gu, (c) => {
    const bytes = /\p{Cs}/u.test(c) ? [c.charCodeAt(0) & 0xff] : [...Buffer.from(c)];
    return bytes.map((byte) => `\\x${byte.toString(16).padStart(2, '0')}`).join('');
  });
}

/** The text of an error. A system call's own message names an unhelpful path in /proc. */
export function reasonOf(e: unknown): string {
  const { errno, message } = asScoutfsError(e);
  return message.includes('/proc/self/fd') ? strerrorNr(errno) : message;
}

export class Report {
  readonly counts = { files: 0, directories: 0, other: 0, hard_links: 0, unchanged: 0, bytes: 0n };
  readonly problems: { path: string; kind: ProblemKind; reason: string }[] = [];
  problemCount = 0;
  /** Entries that were handled, with any outcome. */
  done = 0;

  constructor(private readonly err: (line: string) => void) {}

  problem(place: Place | null, kind: ProblemKind, reason: string): void {
    const path = namesOf(place).map(decodePath).join('/') || '.';
    if (this.problemCount++ < PROBLEMS_MAX) this.problems.push({ path, kind, reason });
    this.err(`${escapePath(path)}: ${reason}`);
  }

  toJson(): object {
    return { ...this.counts, bytes: Number(this.counts.bytes), problem_count: this.problemCount,
      problems: this.problems };
  }
}
