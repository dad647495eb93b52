/**
 * How the protection and the names of an inode have changed, and which inodes have had a name,
 * from some part up to the newest.
 *
 * An upper directory has a line in nearly every part, and few changes. So equal consecutive lines
 * are condensed into a *run*, and the runs outlast the listing.
 *
 * Invariants
 *   - only the parts of one branch count (`verified_parts.ts`)
 *   - while its runs are cached, a record is read once: a later part or an earlier time adds a scan
 *     of only the missing parts
 *   - cached runs are used only if the listing has the same parts in their range
 */
import { WeightedCache } from '../../util/weighted_cache.js';
import { parseNameRecord, partOf } from '../catalogue/index/records.js';
import type { KeyRange } from '../catalogue/index/table.js';
import type { InodeLine, Link } from '../catalogue/line.js';
import { numberOfId } from '../catalogue/part.js';
import type { Protection } from '../restore/user/rights.js';
import { archivedProtection, protectionKey } from '../restore/user/rights.js';
import { lineOf, lineRange, nameRange } from '../catalogue/history/tree_records.js';
import type { VerifiedParts } from './verified_parts.js';

const CACHED_BYTES_MAX = 16 << 20;
/** The memory of a cache entry or a run, besides the text of its key. */
const OVERHEAD_BYTES = 400;

/** What matters of a line. */
export interface RecordedState extends Protection {
  crtime: bigint;
  links: readonly Link[];
}

/** Consecutive records with the same key, and the numbers of the first and the last part. */
export interface Run<T> {
  key: string;
  value: T;
  first: number;
  last: number;
}

/** Null stands for a deletion. */
export type StateRun = Run<RecordedState | null>;

/** The runs of all parts in a range of numbers. */
interface Scanned<T> {
  runs: readonly Run<T>[];
  first: number;
  last: number;
  fingerprint: number;
}

/** One kind of record of one inode or name. */
interface Subject<T> {
  key: string;
  cache: WeightedCache<string, Scanned<T>>;
  range(first: number, last: number): KeyRange;
  parse(record: string): Pick<Run<T>, 'key' | 'value'>;
}

export const hasLink = ({ links }: RecordedState, { dir, name }: Link): boolean =>
  links.some((link) => link.dir === dir && link.name.equals(name));

export function runKey(line: InodeLine): string {
  const names = line.links.map(({ dir, name }) => `${dir} ${name.toString('latin1')}`);
  return JSON.stringify([protectionKey(archivedProtection(line)), String(line.crtime), names]);
}

function parseState(record: string): Pick<StateRun, 'key' | 'value'> {
  const line = lineOf(record);
  if ('deleted' in line) return { key: '', value: null };

  const { crtime, links } = line;
  return { key: runKey(line), value: { crtime, links, ...archivedProtection(line) } };
}

function parseHolder(record: string): Pick<Run<number>, 'key' | 'value'> {
  const { ino } = parseNameRecord(record);
  return { key: String(ino), value: ino };
}

function append<T>(runs: Run<T>[], run: Run<T>): void {
  const before = runs.at(-1);
  if (before?.key === run.key) runs[runs.length - 1] = { ...before, last: run.last };
  else runs.push(run);
}

async function scan<T>(parts: VerifiedParts, subject: Subject<T>, first: number, last: number):
Promise<Run<T>[]> {
  const runs: Run<T>[] = [];
  if (first > last) return runs;

  for await (const records of parts.listing.scan([subject.range(first, last)], first, last)) {
    for (const record of records) {
      const id = partOf(record);
      const number = numberOfId(id);
      if (number < first || number > last || !parts.isInBranch(id)) continue;
      append(runs, { ...subject.parse(record), first: number, last: number });
    }
  }
  return runs;
}

/** The runs that reach into the parts from `since` on. */
async function runsSince<T>(parts: VerifiedParts, subject: Subject<T>, since: number):
Promise<Run<T>[]> {
  if (since > parts.last) return [];

  const cacheKey = `${parts.key} ${subject.key}`;
  let known = subject.cache.get(cacheKey);
  if (known === undefined || known.fingerprint !== parts.fingerprint(known.first, known.last)) {
    known = { runs: [], first: since, last: since - 1, fingerprint: 0 };
  }

  if (since < known.first || known.last < parts.last) {
    const earlier = await scan(parts, subject, since, known.first - 1);
    const later = await scan(parts, subject, known.last + 1, parts.last);
    const runs: Run<T>[] = [];
    for (const run of [earlier, known.runs, later].flat()) append(runs, run);

    const first = Math.min(since, known.first);
    const last = parts.last;
    const bytes = runs.reduce((sum, { key }) => sum + OVERHEAD_BYTES + 3 * key.length, 0);
    known = { runs, first, last, fingerprint: parts.fingerprint(first, last) };
    subject.cache.set(cacheKey, known, OVERHEAD_BYTES + bytes);
  }
  return known.runs.filter(({ last }) => last >= since);
}

export class RecordedStates {
  private readonly states =
    new WeightedCache<string, Scanned<RecordedState | null>>(CACHED_BYTES_MAX);
  private readonly names = new WeightedCache<string, Scanned<number>>(CACHED_BYTES_MAX);

  /** Oldest first. @param since the number of a part */
  ofInode(parts: VerifiedParts, ino: number, since: number): Promise<StateRun[]> {
    return runsSince(parts, { key: String(ino), cache: this.states, parse: parseState,
      range: (first, last) => lineRange(ino, first, last) }, since);
  }

  /** The inodes that have this name in a line of that part or a later one. */
  async withName(parts: VerifiedParts, { dir, name }: Link, since: number): Promise<number[]> {
    const runs = await runsSince(parts, { key: `${dir} ${name.toString('latin1')}`,
      cache: this.names, parse: parseHolder, range: () => nameRange(dir, name) }, since);
    return [...new Set(runs.map(({ value }) => value))];
  }

  /** Whether the same inode has existed before a recovery or a missing part. */
  async isInEarlierBranch(parts: VerifiedParts, { ino, crtime }: InodeLine): Promise<boolean> {
    if (!parts.hasEarlierBranch) return false;

    for await (const records of parts.listing.scan([lineRange(ino, 0)], 0)) {
      for (const record of records.filter((each) => !parts.isOnlyInBranch(partOf(each)))) {
        const line = lineOf(record);
        if (!('deleted' in line) && line.crtime === crtime) return true;
      }
    }
    return false;
  }
}
