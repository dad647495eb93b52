/**
 * Decides which requests are a use of a file, for the list in `opened_inodes.ts`.
 *
 * A read is a use, and an open is not. But reads from the page cache, by read(2) or through a
 * mapping, cause no request. So for a *trust period* after a READ, an open of a file that may have
 * cached pages counts in place of its reads. A later open drops the pages instead, and a reader
 * then sends READs again. The period doubles each time one does, so that hot files stay cached.
 *
 * Time is counted in listings of `opened_inodes`. An agent makes at least four in each `stay` or
 * `idle` period of its policy. Without an agent, no period ends and no page is dropped.
 *
 * Invariant: a handle that can read cached pages has counted as a use, or had the pages dropped.
 */
import type { OpenedInodes } from './opened_inodes.js';

const TRUST_LISTINGS_FIRST = 4;
const TRUST_LISTINGS_MAX = 64;

interface Trust {
  /** The number of listings at the last READ. */
  readAt: number;
  listings: number;
}

export interface CacheState {
  mayHavePages: boolean;
  /** Dropping waits for locked pages, so it needs a file that is online and has no other user. */
  mayDrop: boolean;
}

export class FileUse {
  /** For the inodes that the kernel has. */
  private readonly trusts = new Map<number, Trust>();
  /** The open files that have been used since their first open. */
  private readonly active = new Set<number>();

  constructor(private readonly list: OpenedInodes) {}

  /** A restart drops all pages, which ends the trust periods. */
  save(): number[] { return [...this.active]; }

  restore(active: readonly number[]): void {
    for (const ino of active) this.active.add(ino);
  }

  /** @returns whether the kernel has to drop the file's pages */
  opened(ino: number, { mayHavePages, mayDrop }: CacheState): boolean {
    if (!mayHavePages) return false;
    if (mayDrop && !this.isTrusted(ino)) return true;

    this.used(ino);
    return false;
  }

  read(ino: number): void {
    const readAt = this.list.listings;
    const trust = this.trusts.get(ino);
    // Most READs follow another one, and are no news.
    if (trust?.readAt === readAt && this.active.has(ino)) return;

    const listings = trust === undefined ? TRUST_LISTINGS_FIRST
      : this.isTrusted(ino) ? trust.listings : Math.min(2 * trust.listings, TRUST_LISTINGS_MAX);
    this.trusts.set(ino, { readAt, listings });
    this.used(ino);
  }

  /** @param isLast no other application has the file open on this mount */
  closed(ino: number, isLast: boolean): void {
    if (this.active.has(ino)) this.list.closed(ino);
    if (isLast) this.active.delete(ino);
  }

  evicted(ino: number): void {
    this.trusts.delete(ino);
  }

  private isTrusted(ino: number): boolean {
    const { listings } = this.list;
    const trust = this.trusts.get(ino);
    return listings === 0 || (trust !== undefined && listings < trust.readAt + trust.listings);
  }

  private used(ino: number): void {
    this.active.add(ino);
    this.list.opened(ino);
  }
}
