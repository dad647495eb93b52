/**
 * The history of an archive, for a process that stays: it keeps a current `Listing` of the targets.
 *
 * Invariants
 *   - it only lists and reads the catalogue, which a sequential target keeps on disk
 *   - one refresh runs at a time. If it fails, the listing before it remains.
 *   - a refresh that sorts parts in place of an unreachable index starts over when that is back
 *   - an unchanged catalogue keeps its `Listing`, so callers can attach caches to that
 */
import { errnoError } from '../../observe/errors.js';
import { Coalescer } from '../../util/coalescer.js';
import { isUnreadable } from '../catalogue/index/listing.js';
import type { Share } from '../catalogue/index/records.js';
import type { PartStore } from '../catalogue/part_store.js';
import { findOutdated } from '../restore/outdated_policy.js';
import type { Recovery } from '../restore/recovery.js';
import { PartLister, Superseded } from './history_parts.js';
import { Shared } from '../catalogue/history/shared.js';
import type { Progress } from '../catalogue/history/tables.js';
import { Tables } from '../catalogue/history/tables.js';
import type { Lasting } from './listing.js';
import { Listing } from './listing.js';
import { Slots } from './times_slots.js';
import { TreeCaches } from '../catalogue/history/tree.js';

/** For a table that was replaced, for its successor being corrupt, and for the result. */
const ATTEMPTS = 3;
/** Failing requests cause at most one listing in this time. */
const RETRY_MS = 1000;

export interface HistoryOptions {
  /**
   * Called before each later listing.
   * @returns null if the policy is still that of `current`, or else a `Recovery` for the new one
   */
  reopen?: (current: Recovery) => Promise<Recovery | null>;
  /** While parts without an index are read and sorted. */
  progress?: Progress;
}

/** The state after a successful refresh. */
interface Current {
  listing: Listing;
  shares: readonly Share[];
  /** Ends the hold on the listing. */
  release: () => Promise<void>;
}

/** Those of one policy. */
interface Targets {
  recovery: Recovery;
  lister: PartLister;
  shared: Shared;
}

const targetsOf = (recovery: Recovery): Targets =>
  ({ recovery, lister: new PartLister(recovery), shared: new Shared(recovery) });

function hasSameParts(a: PartStore, b: PartStore): boolean {
  return a.parts.length === b.parts.length && a.parts.every(({ id }, i) => id === b.parts[i]?.id) &&
    a.unreachable.join() === b.unreachable.join();
}

function hasSameTables(a: readonly Share[], b: readonly Share[]): boolean {
  return a.length === b.length &&
    a.every(({ table, parts }, i) => table === b[i]?.table && parts.size === b[i].parts.size);
}

export class History implements AsyncDisposable {
  private current: Current | undefined;
  private targets: Targets;
  private readonly lasting: Lasting;
  /** Each request is the time after which its listing must have begun. */
  private readonly refreshes = new Coalescer<number, Listing>(Infinity, async (requests) => {
    const listing = await this.listSince(requests.reduce((a, b) => Math.max(a, b)));
    return requests.map(() => listing);
  });
  private last: { startMs: number; result: Promise<Listing> } | undefined;
  /** The value of `Tables.failures` when the last refresh began. */
  private knownFailures = 0;
  private isClosed = false;

  private constructor(recovery: Recovery, private readonly o: HistoryOptions) {
    this.targets = targetsOf(recovery);
    const tables = new Tables(o.progress ?? (() => undefined));
    this.lasting = { tables, slots: new Slots(), caches: new TreeCaches() };
  }

  /**
   * Takes over the recovery, and those from `reopen`. It disposes of them, also if it fails.
   * @throws NO_CATALOGUE, CATALOGUE_FORMAT
   */
  static async open(recovery: Recovery, o: HistoryOptions = {}): Promise<History> {
    const history = new History(recovery, o);
    try {
      await history.refresh();
      return history;
    } catch (e) {
      await history[Symbol.asyncDispose]();
      throw e;
    }
  }

  /** The result of the last successful refresh. */
  get listing(): Listing {
    return (this.current as Current).listing;
  }

  /** That of `listing`. It changes with the policy. */
  get recovery(): Recovery {
    return this.listing.recovery;
  }

  /**
   * Lists the targets, unless a listing has begun less than `ageMs` ago. Its failure counts too.
   * With an age, changes among the older parts of a long history can show a minute late.
   * @throws EIO if no target is reachable
   */
  refresh(ageMs = 0): Promise<Listing> {
    const sinceMs = ageMs === 0 ? Infinity : this.nowMs() - ageMs;
    if (this.last !== undefined && this.last.startMs > sinceMs) return this.last.result;
    return this.refreshes.request(sinceMs);
  }

  /** Repeats a task with a new listing if a table fails. The keeper replaces them at any time. */
  async attempt<T>(task: (listing: Listing) => Promise<T> | T): Promise<T> {
    for (let attempts = 1; ; attempts++) {
      this.checkOpen();
      const { listing } = this;
      const release = listing.hold();
      try {
        return await task(listing);
      } catch (e) {
        if (attempts === ATTEMPTS || !isUnreadable(e)) throw e;

        const isNewFailure = this.lasting.tables.failures > this.knownFailures;
        if (listing === this.listing) await this.refresh(isNewFailure ? 0 : RETRY_MS);
        if (listing === this.listing) throw e;
      } finally {
        await release();
      }
    }
  }

  /** Ends a running refresh. Tasks that still run keep their tables until they end. */
  async [Symbol.asyncDispose](): Promise<void> {
    if (this.isClosed) return;
    this.isClosed = true;
    await this.last?.result.catch(() => undefined);

    await this.current?.release();
    await this.lasting.tables[Symbol.asyncDispose]();
    await this.targets.shared.release();
  }

  private nowMs(): number {
    return this.targets.recovery.effects.clock.monotonicMs();
  }

  private checkOpen(): void {
    if (this.isClosed) throw errnoError('ESHUTDOWN', 'the view is being unmounted');
  }

  private listSince(sinceMs: number): Promise<Listing> {
    if (this.last === undefined || this.last.startMs <= sinceMs) {
      this.last = { startMs: this.nowMs(), result: this.list(sinceMs === Infinity) };
    }
    return this.last.result;
  }

  private async list(mustBeWhole: boolean): Promise<Listing> {
    this.checkOpen();
    const { current, lasting } = this;
    this.knownFailures = lasting.tables.failures;
    if (current !== undefined) await this.followPolicy();

    const { recovery, shared } = this.targets;
    const { store, shares } = await this.openTables(await this.listParts(mustBeWhole));
    const isUnchanged = current?.listing.recovery === recovery &&
      hasSameParts(current.listing.store, store) && hasSameTables(current.shares, shares);
    if (isUnchanged) return current.listing;

    const resources = [shared, ...lasting.tables.filesOf(shares)];
    const listing =
      await Listing.survey({ recovery, store, shares, resources }, lasting, current?.listing);
    this.current = { listing, shares, release: listing.hold() };
    await current?.release();
    return listing;
  }

  /** @returns the listing that it has ended up with, and the tables of its parts */
  private async openTables(listed: PartStore): Promise<{ store: PartStore; shares: Share[] }> {
    const { lasting: { tables }, targets: { recovery, lister } } = this;
    const checkOpen = (): void => { this.checkOpen(); };

    let store = listed;
    if (!await tables.open(recovery, store, checkOpen)) {
      store = await this.listParts(true);
      await tables.open(recovery, store, checkOpen);
    }

    // Sorting the parts of an unreachable index can take hours, and every open waits for it.
    const isDegraded = store.listErrors.length > 0 || tables.hasUnavailable;
    const checkTargets = !isDegraded ? null : lister.watch(async (later) =>
      later.reachable.length > store.reachable.length || await tables.isAnyBack(later));
    try {
      const shares = await tables.serve(recovery, store, () => {
        checkOpen();
        checkTargets?.();
      });
      return { store, shares };
    } catch (e) {
      if (e instanceof Superseded) return this.openTables(e.store);
      throw e;
    }
  }

  private async followPolicy(): Promise<void> {
    const { recovery, shared } = this.targets;
    const reopened = await this.o.reopen?.(recovery) ?? null;
    if (reopened === null) return;

    this.targets = targetsOf(reopened);
    await shared.release();
  }

  private async listParts(mustBeWhole: boolean): Promise<PartStore> {
    const { recovery, lister } = this.targets;
    const store = await lister.list(mustBeWhole);
    if (store.reachable.length === 0) throw errnoError('EIO', store.unreachable.join('; '));

    for (const message of store.unreachable) recovery.warn(message);
    const outdated = findOutdated(store, recovery.policy, recovery.revision);
    if (outdated !== null) recovery.warn(outdated.message);
    return store;
  }
}
