/**
 * The one reader of the catalogue's history: every pass over a `Lineage` is a `replay`.
 * `chain.ts` instead follows the links from one part, for the namespace at one time.
 *
 *   part     1 <-- 2 <-- (3 is missing) <-- 4 <-- 5     6 <-- 7      6 follows a rebuild
 *   chain    1     1                        1     1     6     6
 *   branch   0     0                        1     1     2     2
 *   gap      -     -                        3     3     -     -
 *
 * Invariants
 *   - no chain or branch has parts of two timelines with overlapping numbers
 *   - each part is either yielded or passed to `onUnreadable`, which has no default
 *   - a part is read only when the caller requests it, so leaving the loop saves the other reads
 *   - memory holds one part, and a few numbers for each earlier one
 */
import { asScoutfsError } from '../../observe/errors.js';
import type { Lineage } from './lineage.js';
import type { PartContents } from './part.js';
import { numberOfId } from './part.js';
import type { ListedPart, PartStore, ReadFailure } from './part_store.js';
import { offsetOf } from './positions.js';

/** Less than every part number and every base. */
export const NO_GAP = -1;

interface Attempt {
  listed: ListedPart;
  /** One for each replica that was tried and could not be used. */
  failures: ReadFailure[];
}

export interface UnreadablePart extends Attempt {
  /** Some replica was unavailable and not corrupt, so a later read may succeed. */
  mayBeIntact: boolean;
}

interface ReadPart extends Attempt {
  contents: PartContents;
}

/** How a part relates to those that were yielded before it. */
interface Ancestry {
  /**
   * The number of the latest part without a predecessor; 0 if none was read in this numbering
   * (`positions.ts`). Such a part follows a rebuild, which reuses inode numbers.
   */
  chain: number;
  /** It has no predecessor, or begins another numbering: no earlier line holds for it. */
  startsChain: boolean;
  /**
   * Counts the runs of linked parts. A branch also ends at a missing part, which may have started
   * a chain. Parts with the same predecessor, such as interim parts, share a branch.
   */
  branch: number;
  /** The number of its newest ancestor that has expired, is lost or is unreadable; or `NO_GAP`. */
  gap: number;
}

export type ReplayedPart = ReadPart & Ancestry;

interface ReadOptions {
  /** For a part without a usable replica. The replay continues unless the function throws. */
  onUnreadable: 'skip' | ((part: UnreadablePart) => void);
  /** Reports each replica that could not be used, even if another one could. */
  warn?: (message: string) => void;
  /** Called after each part, readable or not. */
  progress?: (done: number, total: number) => void;
}

interface ReplayOptions extends ReadOptions {
  order: 'oldestFirst' | 'newestFirst';
}

class AncestryTracker {
  private chain = 0;
  private offset: number | null = null;
  private branch = -1;
  private branchIds = new Set<string | null>();
  private readonly gaps = new Map<string, number>();

  add(listed: ListedPart, previous: string | null): Ancestry {
    const { id, number } = listed;
    const startsNumbering = this.offset !== null && this.offset !== offsetOf(listed);
    this.offset = offsetOf(listed);

    const startsChain = previous === null || startsNumbering;
    if (startsChain) this.chain = previous === null ? number : 0;

    if (startsChain || !this.branchIds.has(previous)) {
      this.branch++;
      // Interim parts share the predecessor of their regular part, which may have expired.
      this.branchIds = new Set([previous]);
    }
    this.branchIds.add(id);

    const gap = previous === null ? NO_GAP : this.gaps.get(previous) ?? numberOfId(previous);
    this.gaps.set(id, gap);
    return { chain: this.chain, startsChain, branch: this.branch, gap };
  }
}

/**
 * Reads parts in the caller's order, and so without their ancestry. It is for callers that carry
 * nothing from one part to the next. @throws CATALOGUE_FORMAT
 */
export async function* readEach(store: PartStore, parts: readonly ListedPart[], o: ReadOptions):
AsyncIterable<ReadPart> {
  const { onUnreadable } = o;
  for (const [i, listed] of parts.entries()) {
    const failures: ReadFailure[] = [];
    const contents = await store.read(listed, (failure) => {
      failures.push(failure);
      o.warn?.(failure.message);
    });

    if (contents !== null) {
      yield { listed, failures, contents };
    } else if (onUnreadable !== 'skip') {
      onUnreadable({ listed, failures, mayBeIntact: failures.some(({ corrupt }) => !corrupt) });
    }
    o.progress?.(i + 1, parts.length);
  }
}

/**
 * Reads each part once. Only `oldestFirst` gives the ancestry, which depends on the earlier parts.
 * @throws CATALOGUE_FORMAT
 */
export function replay(lineage: Lineage, o: ReplayOptions & { order: 'oldestFirst' }):
AsyncIterable<ReplayedPart>;
export function replay(lineage: Lineage, o: ReplayOptions): AsyncIterable<ReadPart>;
export async function* replay({ store, parts }: Lineage, o: ReplayOptions):
AsyncIterable<ReadPart> {
  if (o.order === 'newestFirst') {
    yield* readEach(store, parts.toReversed(), o);
    return;
  }

  const ancestry = new AncestryTracker();
  for await (const part of readEach(store, parts, o)) {
    yield { ...part, ...ancestry.add(part.listed, part.contents.header.previous) };
  }
}

/** The lines of a part, up to the first block that cannot be decompressed. */
export function* validLines(part: PartContents, onInvalid: (message: string) => void):
Generator<string, void, undefined> {
  try {
    for (const lines of part.batches()) yield* lines;
  } catch (e) {
    const { code, message } = asScoutfsError(e);
    if (code !== 'BAD_CATALOGUE') throw e;
    onInvalid(message);
  }
}
