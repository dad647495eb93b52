/**
 * The catalogue as the agent uses it. The catalogue is the namespace of the volume, stored on
 * every target, so that released files can be found again from the targets alone.
 *
 *   writing   writer.ts, collector.ts, describe.ts, children.ts, state.ts, maintain.ts,
 *             coverage.ts, writer_queue.ts, scan.ts, base_schedule.ts, lister.ts
 *   owner     ownership.ts, owner_record.ts, tips.ts, volume_origin.ts
 *   format    part.ts, line.ts
 *   reading   part_store.ts, lineage.ts, replay.ts, chain.ts, snapshot.ts, earlier.ts, needs.ts,
 *             adopt.ts
 *   index     index/, written by `index/indexer.ts`
 *
 * Invariants
 *   - if a survey's `seq` for a target has reached a copied file that has not failed, that target
 *     has the file's current state, a path to it and the ledgers of its containers
 *   - nothing is deleted, and no part written, unless this volume owns the archive
 *   - no turn in the writers' queue lasts for a pass over the volume or the catalogue
 *   - all state is in the volume, so any number of agents may call any method at any time
 */
import { isOlder, nowMs } from '../../observe/archive/stored.js';
import { ScoutfsError, asScoutfsError, errnoError, publicError } from '../../observe/errors.js';
import type { Elapsed } from '../state/elapsed.js';
import { isFatal } from '../stop.js';
import type { CallOptions } from '../targets/target.js';
import { Children } from './children.js';
import type { PartLimits } from './collector.js';
import { PART_LIMITS } from './collector.js';
import type { EntryCache, TargetCoverage } from './coverage.js';
import { Listing, fullTargets } from './coverage.js';
import { takeOver } from './enter_parts.js';
import type { JournalProgress } from './journal.js';
import type { Listing as Names, Prepared } from './lister.js';
import { prepareListing } from './lister.js';
import type { Maintained, MaintainOptions } from './maintain.js';
import { Maintenance, isUploading } from './maintain.js';
import type { Needs, NeedsOptions } from './needs.js';
import { needsOf } from './needs.js';
import type { JudgeDeps } from './ownership.js';
import { DRILL_TEXT, OWNERSHIP_PARTS, judgeByTargets, judgeOwnership } from './ownership.js';
import { nameOfId, numberOfId } from './part.js';
import type { ListedPart, ReadFailure } from './part_store.js';
import { PartStore } from './part_store.js';
import type { Background } from './scan.js';
import type { CatalogueState, PartEntry } from './state.js';
import { StateFiles, changesCursor, coveredSeq, firstNeeded, openStateFile } from './state.js';
import type { CatalogueDeps, Destination, PartOutcome, PartRequest } from './writer.js';
import { confirmHead, tick, writePart } from './writer.js';

export type { CatalogueDeps, Maintained, MaintainOptions };

/** The `code` of the error for a volume that must not write to its targets. */
const NOT_OWNER = 'ARCHIVE_NOT_OWNER';
const INCOMPLETE_SHOWN_MAX = 1000;
/** How long the loss of a part before the current base can go unnoticed. */
const WHOLE_PASS_MS = 24 * 3600_000;
/** Writers wait while this many parts are copied, so that a lagging target can catch up. */
const FILLED_IN_TURN_MAX = 4;

export function isNotOwner(e: unknown): boolean {
  return asScoutfsError(e).code === NOT_OWNER;
}

export interface Coverage {
  /** As `coveredSeq`. */
  seq: bigint;
  /** Inodes that were last changed up to here have no copy, and may not have a line yet. */
  unscannedSeq: bigint;
}

/** The catalogue as a listing of the targets shows it. */
export interface Survey {
  targets: Map<string, TargetCoverage>;
  /** Whether any inode lacks a complete line. */
  hasFlaws: boolean;
  isFlawed(ino: bigint): boolean;
}

export interface Ownership {
  owned: boolean;
  /** Why not, with the way out; empty if owned. */
  reason: string;
  /** It is the owner, and deletes nothing that it has inherited until a takeover. */
  interim: boolean;
}

export interface RetainedParts {
  store: PartStore;
  parts: ListedPart[];
  /** Those of `parts` that are in the current chain, or that their writer can still add to it. */
  needed: ListedPart[];
  /** False if an unreachable target may have others. */
  isComplete: boolean;
}

export interface CatalogueStatus {
  /** The number and time of the newest confirmed part. */
  part: number | null;
  partMs: number | null;
  coveredSeq: bigint;
  /** When the newest base was completed; null if there is none. */
  baseMs: number | null;
  scanning: boolean;
  /** Inodes that cannot be read. They are not released. */
  failed: number[];
  /** Inodes with more xattrs or names than a line takes, up to 1000. They are not released. */
  incomplete: number[];
  rebuilding: boolean;
}

interface WriteOptions {
  drain?: boolean;
  prepared?: Prepared;
  checkStop?: () => void;
}

interface OwnerCheck extends CallOptions {
  /** The caller is going to write the owner record, so a pending takeover counts as ownership. */
  isTakingOver?: boolean;
}

export interface Contradiction {
  /** Null if no target could be listed. */
  isFound: boolean | null;
  listErrors: PartStore['listErrors'];
}

export class Catalogue {
  /** This process is the `adopt` for which all others wait (`state/recovery.ts`). */
  isAdopting = false;
  /** This process was the first to find a part lost on all targets. */
  hasFoundLoss = false;
  private readonly entries: EntryCache = { floor: 0, entries: new Map() };
  private readonly journalProgress: JournalProgress = new Map();
  private readonly pinned = new Set<number>();
  /** The last pass of `maintain` over all parts that has left them on every target. */
  private wholePass: { base: number; timeMs: number } | null = null;

  constructor(private readonly d: CatalogueDeps & JudgeDeps) {}

  get limits(): PartLimits {
    return { ...PART_LIMITS, ...this.d.limits };
  }

  /**
   * Writes a part with the committed changes and a slice of a base that is due. With `drain` it
   * continues until it has all those changes. Waits for the regular parts of other processes.
   * @returns `more` if changes are left
   * @throws NOT_OWNER; CATALOGUE_NOT_WRITTEN if no target accepts the part
   */
  async write({ drain = false, prepared, checkStop }: WriteOptions = {}):
  Promise<{ parts: number; lines: number; more: boolean }> {
    await using files = await StateFiles.open(this.d.volume);
    let { committedSeq } = await this.d.volume.stat();
    const total = { parts: 0, lines: 0, more: false };
    do {
      checkStop?.();
      const { lines, more } = await this.inTurn(async () => {
        // If a part is still needed after the wait, it also serves the writers that came later.
        if (!total.more && coveredSeq(await files.read()) < committedSeq) {
          ({ committedSeq } = await this.d.volume.stat());
        }
        return this.writePart(files, { lastSeq: committedSeq, prepared });
      });
      total.parts += lines > 0 ? 1 : 0;
      total.lines += lines;
      total.more = more;
    } while (drain && total.more);
    return total;
  }

  /** Continues a base. @returns false if it gave way to another writer @throws as `write` does */
  async writeInBackground(background: Background): Promise<boolean> {
    await using files = await StateFiles.open(this.d.volume);
    const { committedSeq: lastSeq } = await this.d.volume.stat();
    const { isVoid } = await this.writePart(files, { lastSeq, background });
    return isVoid !== true;
  }

  /** Records the deletions in the deferred directories (`lister.ts`). @throws as `write` does */
  async writeDeferred(checkStop: () => void): Promise<void> {
    const { d: { volume, random, log }, limits } = this;
    const dirs = [...(await this.state()).deferred.keys()];
    while (dirs.length > 0) {
      await using file = await openStateFile(volume, 'children');
      const state = await this.state();
      const prepared = new Map<number, Names | null>();
      const o = { volume, limits, children: new Children(file, random),
        cursor: changesCursor(state), deferred: state.deferred };
      for (let bytes = 0; dirs.length > 0 && bytes < limits.listedBytes;) {
        const dir = dirs.pop() as number;
        try {
          prepared.set(dir, await prepareListing(o, dir, checkStop));
        } catch (e) {
          if (isFatal(e)) throw e;
          log.warn(`catalogue: cannot list directory inode ${dir}: ${asScoutfsError(e).message}`);
        }
        bytes += prepared.get(dir)?.end.size ?? 0;
      }
      await this.write({ drain: true, prepared, checkStop });
    }
  }

  /** Lets a part expire early. Without a tally, a base in progress is soon followed by another. */
  async startBaseAfter(part: number): Promise<void> {
    await using files = await StateFiles.open(this.d.volume);
    await this.inTurn(() => files.update(({ base, scan, next }) =>
      (base === null || (scan?.from ?? base) > part ? {}
        : { tally: null, scan: scan ?? { from: next, ino: 1 } })));
  }

  async state(): Promise<CatalogueState> {
    await using files = await StateFiles.open(this.d.volume);
    return await files.read();
  }

  /** What some target has. Reads only the volume. */
  async coverage(): Promise<Coverage> {
    const state = await this.state();
    return { seq: coveredSeq(state), unscannedSeq: state.sinceInit?.seq ?? 0n };
  }

  /** What each target has. Lists older parts only if a target lags. @throws NOT_OWNER */
  async survey(): Promise<Survey> {
    await using files = await StateFiles.open(this.d.volume);
    const recent = await this.listAsOwner(files, ({ base }) => base ?? 0);
    const listing =
      recent.isWhole || await recent.hasChainEverywhere() ? recent : await this.listAsOwner(files);
    const { state } = listing;
    const failed = new Set(state.failed);
    return {
      targets: await listing.coverage(this.d.volume, this.d.targets),
      hasFlaws: failed.size > 0 || !state.incomplete.isEmpty,
      isFlawed: (ino) => failed.has(Number(ino)) || state.incomplete.has(Number(ino)),
    };
  }

  /** Counts the time that has passed, and logs a jump of the clock. */
  async tick(): Promise<Elapsed> {
    return tick(this.d, await this.state());
  }

  /** The highest sequence number that has been covered for this long; 0 if there is none. */
  async coveredFor(ageMs: number): Promise<bigint> {
    await using files = await StateFiles.open(this.d.volume);
    const state = await files.read();
    // While the chain is being replaced, an older one is what a rebuild would use.
    return state.base === null ? 0n : (await this.coversAt(files, state, ageMs))?.seq ?? 0n;
  }

  /**
   * What the live files need. Reads the whole catalogue from the targets.
   * @param target judge by the newest complete catalogue that this target has
   * @returns null while there is no complete catalogue
   * @throws NOT_OWNER; EAGAIN if a part cannot be read
   */
  async needs(o: Omit<NeedsOptions, 'headId' | 'warn'>, target?: string): Promise<Needs | null> {
    await using files = await StateFiles.open(this.d.volume);
    const listing = await this.listAsOwner(files);
    const { state, store } = listing;
    if (state.head === null || state.base === null) return null;
    for (let n = state.floor; store.unreachable.length > 0 && n < state.next; n++) {
      const entry = await listing.entryOf(n);
      if (entry?.confirmed !== true || store.find(entry.ids[0] ?? '') !== undefined) continue;
      if ((await files.part(n))?.expired === true) continue;
      throw errnoError('EAGAIN', `nothing is deleted while catalogue part ${n} cannot be read: `
        + store.unreachable.join('; '));
    }
    const headId = target === undefined ? state.head
      : (await listing.entryOf(await listing.newestComplete(target)))?.ids[0];
    return headId === undefined ? null : await needsOf(this.skippingUnreadable(store),
      { ...o, headId, warn: (message) => { this.d.log.warn(message); } });
  }

  /** A part that has failed its verification and fails again counts as corrupt. */
  skippingUnreadable(store: PartStore): PartStore {
    return store.withReader(async (part, onFailure) => {
      const failures: ReadFailure[] = [];
      const contents = await store.read(part, (failure) => failures.push(failure));
      await using files = contents === null ? await StateFiles.open(this.d.volume) : null;
      const isLost = (await files?.part(part.number))?.unreadable === part.id;
      for (const failure of failures) {
        onFailure(isLost && failure.isCold !== true ? { ...failure, corrupt: true } : failure);
      }
      return contents;
    });
  }

  /** The targets that had no space for the last part that they were sent. */
  fullTargets(): Promise<string[]> {
    return fullTargets(this.d.volume);
  }

  list(): Promise<PartStore> {
    return PartStore.list(this.d.targets, this.d.archiveId);
  }

  /** The listed parts that have not expired. A target that refuses deletions also has others. */
  async retainedParts(): Promise<RetainedParts> {
    const store = await this.list();
    await using files = await StateFiles.open(this.d.volume);
    const state = await files.read();
    const parts: ListedPart[] = [];
    const needed: ListedPart[] = [];
    const { floor } = state;
    for (const part of store.parts) {
      const entry = await files.part(part.number);
      if (entry === null ? part.number >= floor : entry.expired !== true) parts.push(part);
      const isKnown = entry?.ids.includes(part.id) === true && entry.expired !== true;
      // Until a chain has its first base, a recovery uses an earlier chain.
      if (isKnown && part.number >= (firstNeeded(state) ?? floor)) needed.push(part);
    }
    const isComplete = store.reachable.length > 0 && (store.unreachable.length === 0 ||
      await files.firstUnlisted(state, (id) => store.find(id) !== undefined) === undefined);
    return { store, parts, needed, isComplete };
  }

  /** Whether this volume may write to the targets and delete from them. Lists each target once. */
  async ownership({ isTakingOver }: Pick<OwnerCheck, 'isTakingOver'> = {}): Promise<Ownership> {
    const store = await this.list();
    await using files = await StateFiles.open(this.d.volume);
    const { refusal, tenure } =
      await judgeOwnership(this.d, files, store, this.isAdopting, isTakingOver);
    const owned = refusal === null;
    const interim = owned && tenure.inheritedMs > 0 && tenure.isTakenOver !== true;
    return { owned, reason: refusal ?? '', interim };
  }

  /**
   * Whether the targets show another owner. It stores nothing.
   * @param withOldParts also finds another history that has ended long ago
   */
  async contradiction(withOldParts: boolean): Promise<Contradiction> {
    await using files = await StateFiles.open(this.d.volume);
    const { store } = await this.listFrom(await files.read(), withOldParts ? 0 : Infinity);
    const { reachable, listErrors } = store;
    if (reachable.length === 0) return { isFound: null, listErrors };

    const { refusal } = await judgeByTargets(this.d, files, store);
    return { isFound: refusal !== null, listErrors };
  }

  /** Whether the next use would drop the catalogue's state and start a new base. */
  async hasLostState(): Promise<boolean> {
    const store = await this.list();
    await using files = await StateFiles.open(this.d.volume);
    return (await judgeOwnership(this.d, files, store, this.isAdopting)).hasLostState;
  }

  /** @returns a listing with the newest parts and the owner records @throws NOT_OWNER */
  async checkOwner(options?: OwnerCheck): Promise<Pick<Listing, 'store' | 'tenure'>> {
    await using files = await StateFiles.open(this.d.volume);
    return await this.listAsOwner(files, ({ next }) => next, options);
  }

  /**
   * Fills lagging targets, repairs corrupt parts and deletes expired ones. Lists the parts before
   * the current base once a day, and whenever there is such work.
   * @param lackedBefore the parts that were missing before the previous round of a fill
   * @throws NOT_OWNER
   */
  async maintain(o: MaintainOptions, lackedBefore = Infinity): Promise<Maintained> {
    await using files = await StateFiles.open(this.d.volume);
    const timeMs = nowMs(this.d.clock);
    const list = (): Promise<Listing> => this.listForMaintenance(files, o);
    let listing = await list();
    const repair = (from: Listing): Promise<Maintenance> => this.repair(listing = from, o);
    const lacking = o.verify === true ? 0 : await this.countLacking(listing);
    const isBulk = lacking > FILLED_IN_TURN_MAX;
    // A target that is slower than the writers catches up only while they wait.
    const isLastRound = !isBulk || lacking >= lackedBefore;
    // Another process may be uploading a missing part, so the targets are listed again in turn.
    const fill = async (): Promise<Maintenance> => (isLastRound
      ? this.inTurn(async () => repair(await list())) : repair(await this.inTurn(list)));
    const pass = await (isBulk ? this.d.queue?.forFilling().run(fill) ?? fill()
      : lacking > 0 ? fill() : repair(listing));
    const { result } = pass;
    const { state: { base, next }, isWhole } = listing;
    // A target gets no new parts while it lacks older ones.
    if (!isLastRound && result.filled > 0 && (await files.read()).next > next) {
      result.filled += (await this.maintain({ keepMs: null, isForRelease: true }, lacking)).filled;
    }
    await pass.expire(o);
    await this.d.volume.sync();
    if (isWhole && base !== null && result.errors.length + result.lost.length === 0) {
      this.wholePass = { base, timeMs };
    }
    return result;
  }

  /** Whether `keep` has ended for parts that are not deleted yet. Reads only the volume. */
  async hasExpiredParts(keepMs: number): Promise<boolean> {
    await using files = await StateFiles.open(this.d.volume);
    const state = await files.read();
    return (state.base ?? 0) > state.floor &&
      ((await this.coversAt(files, state, keepMs))?.base ?? 0) > state.floor;
  }

  private writePart(files: StateFiles, request: Omit<PartRequest, 'upToDate' | 'journalProgress'>):
  Promise<PartOutcome> {
    return writePart(this.d, files, { ...request, journalProgress: this.journalProgress,
      upToDate: (from) => this.upToDate(files, from) });
  }

  private inTurn<T>(work: () => Promise<T>): Promise<T> {
    return this.d.queue?.run(work) ?? work();
  }

  /** The parts that a reachable target lacks; 0 unless one of them is in the current chain. */
  private async countLacking(listing: Listing): Promise<number> {
    const { state, store } = listing;
    let count = 0;
    let newest = 0;
    for (const { number, replicas } of store.parts) {
      if (store.reachable.every((each) => replicas.some(({ target }) => target === each))) continue;
      const entry = await listing.entryOf(number);
      if (entry?.expired === true || isUploading(this.d, entry)) continue;
      count++;
      newest = number;
    }
    return newest >= (state.base ?? 0) ? count : 0;
  }

  private async repair(listing: Listing, o: MaintainOptions): Promise<Maintenance> {
    if (listing.isWhole) this.wholePass = null;
    const floor = listing.isWhole ? await this.floorOf(listing, o) : listing.state.floor;
    const pass = new Maintenance(this.d, listing, floor, this.pinned);
    await pass.repair(o);
    this.hasFoundLoss ||= pass.hasNewLoss;
    return pass;
  }

  async status(): Promise<CatalogueStatus> {
    const state = await this.state();
    const { head } = state;
    const incomplete: number[] = [];
    for (const ino of state.incomplete) if (incomplete.push(ino) === INCOMPLETE_SHOWN_MAX) break;
    return {
      part: head === null ? null : numberOfId(head),
      partMs: head === null ? null : nameOfId(head).timeMs,
      coveredSeq: state.base === null ? 0n : coveredSeq(state),
      baseMs: state.base === null ? null : state.baseMs,
      scanning: state.scan !== null, failed: state.failed, incomplete,
      rebuilding: state.rebuilding !== null,
    };
  }

  /** The lowest part number that `keep` protects. */
  private async floorOf({ files, state, tenure }: Listing, { keepMs }: MaintainOptions):
  Promise<number> {
    if (keepMs === null || tenure.inheritedMs > 0) return state.floor;
    const expired = await this.coversAt(files, state, keepMs);
    return Math.max(state.floor, expired?.base ?? 0);
  }

  private async listForMaintenance(files: StateFiles, o: MaintainOptions): Promise<Listing> {
    const { wholePass: last } = this;
    const isRecent = last !== null && !isOlder(last.timeMs, nowMs(this.d.clock), WHOLE_PASS_MS);
    // A target that was down when the current base began can lack the parts just before it.
    const checkedBelow = o.isForRelease === true ? Infinity : isRecent ? last.base : 0;
    const firstOf = ({ base }: CatalogueState): number =>
      (o.verify === true ? 0 : Math.min(base ?? 0, checkedBelow));
    const isRoutine = o.isRoutine === true && o.neededParts === undefined;
    const listing = await this.listAsOwner(files, firstOf, { isRoutine });
    if (listing.isWhole) return listing;
    const { state, store } = listing;
    const complete = await listing.targetsWithParts(firstOf(state));
    const isIdle = complete.length === store.reachable.length &&
      await listing.hasChainEverywhere() && await this.floorOf(listing, o) === state.floor;
    return isIdle ? listing : this.listAsOwner(files);
  }

  private async coversAt(files: StateFiles, state: CatalogueState, ageMs: number):
  Promise<PartEntry['covers']> {
    const { ms } = await tick(this.d, state);
    return files.coversAt(state, { timeMs: nowMs(this.d.clock), elapsedMs: ms }, ageMs);
  }

  /** The targets that list every confirmed part from a number on. @throws NOT_OWNER */
  private async upToDate(files: StateFiles, from: number): Promise<Destination> {
    const listing = await this.listAsOwner(files, () => from);
    const targets = await listing.targetsWithParts(from);
    return { targets, errors: [...listing.store.unreachable], timeline: listing.tenure.timeline };
  }

  /**
   * Also lists the newest parts and the owner records, which decide the ownership.
   * @param needed the first part that the caller needs; the cost does not depend on older ones
   */
  private async listFrom(state: CatalogueState, needed: number, options?: CallOptions):
  Promise<Pick<Listing, 'store' | 'isWhole'>> {
    const first = Math.min(needed, numberOfId(state.head ?? '0') - OWNERSHIP_PARTS);
    const isWhole = first <= state.floor;
    const store =
      await PartStore.list(this.d.targets, this.d.archiveId, isWhole ? 0 : first, options);
    return { store, isWhole };
  }

  /** @param firstOf as `needed` of `listFrom` */
  private async listAsOwner(files: StateFiles, firstOf?: (state: CatalogueState) => number,
    { isTakingOver = false, ...options }: OwnerCheck = {}): Promise<Listing> {
    const listAll = (): Promise<Listing> => this.listAsOwner(files, undefined, { isTakingOver });
    const state = await files.read();
    const { store, isWhole } = await this.listFrom(state, firstOf?.(state) ?? 0, options);
    if (!isWhole && store.parts.length < OWNERSHIP_PARTS) return listAll();
    const { refusal, tenure, hasLostState } =
      await judgeOwnership(this.d, files, store, this.isAdopting, isTakingOver);
    // The other refusals can name the address of a target.
    if (refusal === DRILL_TEXT) throw publicError('EPERM', refusal, NOT_OWNER);
    if (refusal !== null) throw new ScoutfsError(NOT_OWNER, 'EPERM', { message: refusal });
    if (!hasLostState) {
      await confirmHead(this.d, files, state);
      return new Listing(files, state, store, isWhole, tenure, this.entries);
    }
    if (!isWhole) return listAll();
    this.d.log.warn('catalogue: its state in the volume was lost; starting a new base');
    await takeOver(this.d, store);
    return new Listing(files, await files.read(), store, isWhole, tenure, this.entries);
  }
}
