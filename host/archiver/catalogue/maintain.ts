/**
 * Keeps the same, intact catalogue on every target, and deletes the parts that have expired.
 *
 * Invariants
 *   - only parts that the volume wrote or adopted are copied or deleted
 *   - a part is deleted only if a later base has been complete for `keep`, is on the same target,
 *     and no live file has its last archived version in that part
 *   - a target that keeps an expired part holds up no other, and the part is not copied again
 *   - a copy is written under a new key, because an earlier attempt may have used any other
 *   - a cold part is checked by its size, as a cold container is, and thawed only to be copied
 *   - if a part of the current chain is lost on all targets, the chain is dropped: releases stop
 *     until a new base is complete
 */
import { isOlder, nowMs } from '../../observe/archive/stored.js';
import { asScoutfsError } from '../../observe/errors.js';
import { requestAudit } from '../state/audit_requests.js';
import { readMarker } from '../targets/marker.js';
import { LockedError } from '../targets/object_lock.js';
import type { Target } from '../targets/target.js';
import { failureOf } from '../targets/target.js';
import { HOUR_MS } from '../tuning.js';
import { thawParts } from './cold_parts.js';
import type { Listing } from './coverage.js';
import { isOnTarget } from './coverage.js';
import { PART_PREFIX, Part, parsePartKey, partKey } from './part.js';
import type { ListedPart, MediumCheck, ReadFailure, Replica } from './part_store.js';
import { checkWithoutKey, readReplica } from './part_store.js';
import type { PartEntry } from './state.js';
import { NO_CHAIN, firstNeeded, isExpected } from './state.js';
import type { CatalogueDeps } from './writer.js';
import { putPart } from './writer.js';

/** An object is corrupt if it fails this many reads while its target returns the marker. */
const READ_ATTEMPTS = 3;
/** After this many failed deletions in a row, a target is asked for no more in this pass. */
const REFUSALS_MAX = 4;

export interface MaintainOptions {
  /** Null keeps all parts. */
  keepMs: number | null;
  /** Read every part on every target, instead of trusting the listings. */
  verify?: boolean;
  /** With `verify`. The periodic audit has none, because it would load cartridges. */
  checkMedium?: MediumCheck;
  /** An interrupted pass has verified the parts below this number. */
  verifyFrom?: number;
  /** Leaves the parts before the current base alone, unless a target lacks a later one. */
  isForRelease?: boolean;
  /** No host reaches all targets, so a gap that cannot be filled starts a base at once. */
  isSplit?: boolean;
  /** The periodic check, which has no `neededParts` and so deletes nothing. */
  isRoutine?: boolean;
  /** Finds the parts that live files still need. Without it, none are deleted. */
  neededParts?: () => Promise<ReadonlySet<number>>;
  /**
   * A target is left with a part that is not known to be intact. `lost`: no release can depend on
   * it, because it is corrupt on all targets or precedes the current base.
   */
  onDoubt?: (target: string, kind: 'unread' | 'lost') => void;
  /** Runs before each part, with its number. */
  progress?: (done: number, total: number, next: number) => Promise<void>;
}

export interface Maintained {
  /** Objects copied to a target that lacked them or had them corrupt. */
  filled: number;
  /** Corrupt objects whose target had no intact one of the same part. */
  corrupt: number;
  pruned: number;
  /** Parts that no target has intact. */
  lost: string[];
  /** Parts that this volume does not know. They are never deleted. */
  unknown: string[];
  errors: string[];
}

/** Whether a background part may still be on its way to the targets that lack it. */
export function isUploading(d: CatalogueDeps, entry: PartEntry | null): boolean {
  return entry?.background === true && !entry.confirmed &&
    !isOlder(entry.timeMs, nowMs(d.clock), d.uploadMs ?? HOUR_MS);
}

/** One pass: `repair`, then `expire`. */
export class Maintenance {
  readonly result: Maintained =
    { filled: 0, corrupt: 0, pruned: 0, lost: [], unknown: [], errors: [] };
  /** It has found a part lost on all targets that no earlier pass had. */
  hasNewLoss = false;
  /** Targets that have failed in this pass and are left alone until the next. */
  private readonly failing = new Set<Target>();
  private readonly refusals = new Map<Target, number>();
  private mayExpire = false;

  /**
   * @param floor the lowest part number that `keep` protects
   * @param pinned the result of the last `neededParts`, which is expensive
   */
  constructor(private readonly d: CatalogueDeps, private readonly listing: Listing,
    private readonly floor: number, private readonly pinned: Set<number>) {
    this.result.errors.push(...listing.store.unreachable);
  }

  async repair(o: MaintainOptions): Promise<void> {
    const { verify: isAudit = false, verifyFrom = 0, progress, isSplit, onDoubt } = o;
    const { floor, result, listing: { files, state, store } } = this;
    for (const { target } of store.listErrors) onDoubt?.(target, 'unread');
    // Those below the floor of the state are left because files need them.
    const kept = store.parts.filter(({ number }) => number >= floor || number < state.floor);
    // Oldest first, so that an interruption leaves no gap.
    for (const [i, part] of kept.entries()) {
      if (part.number >= verifyFrom) await progress?.(i, kept.length, part.number);
      // The interrupted pass has not acted on the parts that it found lost.
      const verify = isAudit &&
        (part.number >= verifyFrom || (await files.part(part.number))?.unreadable === part.id);
      const entry = await this.listing.entryOf(part.number);
      if (isUploading(this.d, entry)) continue;
      if (!verify && store.reachable.every(({ name }) => isOnTarget(part, entry, name))) continue;
      if ((await files.part(part.number))?.expired === true) continue;
      if (await files.knows(part)) await this.fill(part, entry, verify, o);
      else if (part.number >= floor) result.unknown.push(part.id);
    }
    const isChainIntact = await this.findLost();
    if (!isChainIntact) {
      this.hasNewLoss = true;
      for (const { name } of store.reachable) await requestAudit(this.d.volume, name);
      this.d.log.warn('catalogue: a needed part is lost on all targets; starting a new base');
      await files.update((now) => now.base === state.base ? NO_CHAIN : {});
    } else if (isSplit === true && state.scan === null && await this.lacksSource()) {
      this.d.log.warn('catalogue: a part is only on an unreachable target; starting a new base');
      await files.update((now) => ({ tally: null, scan: now.scan ?? { from: now.next, ino: 1 } }));
    } else if (state.tally !== null && await this.lacksSource()) {
      await files.update(() => ({ tally: null }));
    }
    const coverage = await this.listing.coverage(this.d.volume, this.d.targets);
    // Older parts are the best that is left while the current chain has a gap.
    if (!isChainIntact || state.base === null || floor <= state.floor) return;
    for (const target of store.reachable) {
      if ((coverage.get(target.name)?.base ?? 0) < floor) this.failing.add(target);
    }
    this.mayExpire = true;
  }

  /** It can read the whole catalogue, so the caller holds no lock. */
  async expire({ neededParts }: MaintainOptions): Promise<void> {
    if (this.mayExpire && neededParts) await this.prune(neededParts);
  }

  /** Whether a working target lacks a part that cannot be read, so that it needs a new base. */
  private async lacksSource(): Promise<boolean> {
    const { state, store } = this.listing;
    const complete = await this.listing.targetsWithParts(firstNeeded(state) ?? state.next);
    return store.reachable.some((each) => !complete.includes(each) && !this.failing.has(each));
  }

  private async fill(part: ListedPart, entry: PartEntry | null, verify: boolean,
    { checkMedium, onDoubt }: MaintainOptions): Promise<void> {
    const { d, result, listing: { state, store } } = this;
    // An interrupted upload can leave a truncated object, which nothing needs.
    const isNeeded = entry?.confirmed === true || part.id === state.head;
    const isOld = part.number < (firstNeeded(state) ?? 0);
    const doubt: typeof onDoubt = isNeeded || (entry !== null && isExpected(entry))
      ? (name, kind) => { onDoubt?.(name, isOld ? 'lost' : kind); } : undefined;
    let good: Part | null = null;
    let cold: Replica | undefined;
    let isCertain = store.unreachable.length === 0;
    const have = new Set<Target>();
    const corrupt: { target: Target; message: string }[] = [];
    const unverified: typeof corrupt = [];
    for (const replica of part.replicas) {
      const hasSize = replica.size === (entry?.size ?? replica.size);
      const isTrusted = !verify && hasSize;
      const read: Part | ReadFailure =
        good !== null && isTrusted ? good : await this.read(replica, part.id, verify);
      if (read instanceof Part) {
        good = read;
      } else if (read.isCold === true && hasSize) {
        cold ??= replica;
        have.add(replica.target);
        isCertain = false;
        continue;
      }
      const needsKey = !(read instanceof Part) && read.needsKey === true;
      const failure = read instanceof Part ? await checkMedium?.(replica) ?? null
        : needsKey ? await checkWithoutKey(replica) : read;
      if (failure?.corrupt === true) corrupt.push({ ...replica, message: failure.message });
      else if (failure !== null && needsKey) unverified.push({ ...replica, ...failure });
      else if (failure?.isCold !== true) have.add(replica.target);
      if (failure?.corrupt === false && !needsKey) {
        result.errors.push(failure.message);
        doubt?.(replica.target.name, 'unread');
      }
      isCertain &&= read instanceof Part || failure?.corrupt === true;
    }
    // One for other keys may be intact or forged, so it is kept, and gets a readable one beside it.
    for (const { target, message } of unverified.filter((each) => !have.has(each.target))) {
      result.errors.push(message);
      if (good !== null) continue;
      have.add(target);
      doubt?.(target.name, 'unread');
    }
    // A corrupt object that was replaced stays until its part expires.
    for (const { target, message } of corrupt.filter((each) => !have.has(each.target))) {
      result.corrupt++;
      result.errors.push(message);
      if (good === null) doubt?.(target.name, isCertain ? 'lost' : 'unread');
    }
    part.replicas = part.replicas.filter(({ target }) => have.has(target));
    const hasChanged =
      (good !== null || (verify && isCertain)) && await this.setUnreadable(part, good === null);
    if (good === null) {
      if (hasChanged && isNeeded) this.hasNewLoss = true;
      if (isCertain && isNeeded) result.lost.push(part.id);
      if (cold !== undefined && store.reachable.some((target) => !have.has(target))) {
        result.errors.push((await thawParts(cold.target, [cold.key], 'repair')).message);
      }
      return;
    }
    for (const target of store.reachable) {
      if (have.has(target) || this.failing.has(target)) continue;
      const key = partKey(part.id, d.random.bytes(4));
      const error = await putPart(d, target, key, part.id, good.bytes);
      if (error !== null) {
        this.fail(target, error);
        continue;
      }
      result.filled++;
      await requestAudit(d.volume, target.name);
      part.replicas.push({ target, key, size: good.bytes.length });
    }
    for (const { target } of corrupt) {
      if (!part.replicas.some((each) => each.target === target)) doubt?.(target.name, 'unread');
    }
  }

  /** @returns whether that is a change */
  private async setUnreadable({ id, number }: ListedPart, isUnreadable: boolean): Promise<boolean> {
    const { files } = this.listing;
    const entry = await files.part(number);
    if (entry === null || (entry.unreadable === id) === isUnreadable) return false;
    return files.setPart(number, { ...entry, unreadable: isUnreadable ? id : undefined });
  }

  private async read(replica: Replica, id: string, verify: boolean): Promise<Part | ReadFailure> {
    for (let attempt = 1; ; attempt++) {
      const read = await readReplica(replica, this.d.archiveId, id);
      if (read instanceof Part || read.needsKey === true || read.isOfTarget) return read;
      if (!verify && !read.corrupt) return read;

      // A target that cannot return its marker either shows nothing about this object.
      const owner = await readMarker(replica.target).catch(() => null);
      if (owner !== this.d.archiveId) return { ...read, corrupt: false };
      if (attempt === READ_ATTEMPTS) return { ...read, corrupt: true };
    }
  }

  /** @returns false if a confirmed part of the current chain is certainly lost */
  private async findLost(): Promise<boolean> {
    const { result, listing: { state, store } } = this;
    if (state.head === null || store.unreachable.length > 0) return true;
    const listed = new Set(store.parts.map((part) => part.number));
    const first = state.base ?? state.scan?.from ?? state.next;
    const unreadable = new Set(result.lost);
    let isIntact = true;
    for (let number = first; number < state.next; number++) {
      if (listed.has(number) && unreadable.size === 0) continue;
      const entry = await this.listing.entryOf(number);
      const id = entry?.ids[0];
      if (id === undefined || !(entry?.confirmed === true || id === state.head)) continue;
      if (store.find(id) === undefined) result.lost.push(id);
      isIntact &&= store.find(id) !== undefined && !unreadable.has(id);
    }
    return isIntact;
  }

  private async prune(neededParts: () => Promise<ReadonlySet<number>>): Promise<void> {
    const { floor, pinned, listing: { files, state, store } } = this;
    const expired: ListedPart[] = [];
    /** The numbers of the parts that some target still has. */
    const left = new Set<number>();
    for (const part of store.parts.filter(({ number }) => number < floor)) {
      if (await files.knows(part)) expired.push(part);
    }
    if (expired.some(({ number, replicas }) => number >= state.floor && !pinned.has(number) &&
      replicas.some(({ target }) => !this.failing.has(target)))) {
      const needed = await neededParts();
      // Another pass may have found a gap meanwhile.
      if ((await files.read()).base === null) return;
      pinned.clear();
      for (const number of needed) pinned.add(number);
      for (const part of expired.filter(({ number }) => !pinned.has(number))) {
        if (!await this.delete(part)) left.add(part.number);
        if (part.number >= state.floor || left.has(part.number)) continue;
        if (this.isEverywhere) await files.removePart(part.number);
      }
    }
    for (const target of store.reachable) {
      await this.attempt(target, async () => {
        for await (const upload of target.unfinished(PART_PREFIX)) {
          const name = parsePartKey(upload.key);
          if (name !== null && name.number < floor && await files.knows(name)) {
            await target.abort(upload);
          }
        }
      });
    }
    if (!this.isEverywhere) return;
    await files.update((now) => ({ floor: Math.max(now.floor, floor) }));
    for (let number = state.floor; number < floor; number++) {
      if (!pinned.has(number) && !left.has(number)) await files.removePart(number);
    }
  }

  /** @returns whether no listed object of the part is left */
  private async delete({ number, replicas }: ListedPart): Promise<boolean> {
    const { refusals, result, listing: { files } } = this;
    const entry = await files.part(number);
    if (entry !== null && entry.expired !== true) {
      await files.setPart(number, { ...entry, expired: true });
    }
    let deleted = 0;
    for (const { target, key, size } of replicas) {
      const refused = refusals.get(target) ?? 0;
      if (this.failing.has(target) || refused === REFUSALS_MAX) continue;
      try {
        await target.delete(key);
      } catch (e) {
        if (failureOf(e) === null) throw e;
        if (refused === 0 && !(e instanceof LockedError)) {
          result.errors.push(asScoutfsError(e).message);
        }
        refusals.set(target, refused + 1);
        continue;
      }
      deleted++;
      refusals.delete(target);
      this.d.logDeletion?.(`target ${target.name}: deleted ${key} (${size} bytes): a later `
        + "base of the catalogue has been complete for 'keep'");
    }
    if (deleted > 0) result.pruned++;
    return deleted === replicas.length;
  }

  /** The entry of a part is needed until every target has deleted its objects. */
  private get isEverywhere(): boolean {
    return this.listing.store.unreachable.length === 0 && this.failing.size === 0;
  }

  private async attempt(target: Target, action: () => Promise<void>): Promise<void> {
    try {
      if (!this.failing.has(target)) await action();
    } catch (e) {
      if (failureOf(e) === null) throw e;
      this.fail(target, asScoutfsError(e).message);
    }
  }

  private fail(target: Target, message: string): void {
    this.failing.add(target);
    this.result.errors.push(message);
  }
}
