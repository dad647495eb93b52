/**
 * The owner, mode and ACL that a view with `--users` shows, and that the kernel then enforces
 * (docs/reference/user-restore.md).
 *
 * Invariants
 *   - with the directories above it, an entry grants nothing that `UserAccess` denies
 *   - a class of users keeps a right only if it has had it in every later line and has it in the
 *     volume now: on the inode, on its heirs, and on the directories that it was moved into
 *   - across a recovery, an entry that has not come back is left to its owner
 *   - whatever is unknown is root's only; what takes too long to find out, the owner's
 *   - the result depends on no caller, so no cache of a kernel or a client can leak it
 *   - one user's many requests queue behind each other, and not before those of other users
 *   - beside a volume, only its newest parts are worth a long wait for a listing
 *   - the result is at most `VERDICT_MS` older than the cache of `LiveVolume` allows
 */
import { asScoutfsError } from '../../observe/errors.js';
import { Gate } from '../../util/async.js';
import { WeightedCache } from '../../util/weighted_cache.js';
import type { InodeLine } from '../catalogue/line.js';
import { ROOT_INO } from '../catalogue/line.js';
import { numberOfId } from '../catalogue/part.js';
import { usersOf } from '../policy/users.js';
import { NO_KNOWN_PARTS } from '../restore/user/known_parts.js';
import type { Protection } from '../restore/user/rights.js';
import { archivedProtection } from '../restore/user/rights.js';
import { isDevice, typeOf } from '../volume/file_type.js';
import type { Listing } from './listing.js';
import type { LiveState, LiveVolume } from './live_volume.js';
import { NAMES_MAX, VOLUME_UNAVAILABLE } from './live_volume.js';
import type { Narrowed } from './narrow.js';
import { narrow, onlyOwner, onlyRoot } from './narrow.js';
import type { Path } from './paths.js';
import type { Recorded } from './recorded_limits.js';
import { RecordedLimits, directoriesAbove } from './recorded_limits.js';
import type { Succession } from './recorded_lives.js';
import { RecordedLives, mayBeSame } from './recorded_lives.js';
import { RecordedStates } from './recorded_states.js';
import type { ViewSource } from './source.js';
import type { Tree } from '../catalogue/history/tree.js';
import { linksOf } from '../catalogue/history/tree_records.js';
import { VerifiedParts } from './verified_parts.js';

/** With the volume's cache and the kernel's, of 1 s each, a chmod takes effect within 5 s. */
const VERDICT_MS = 2500;
const ATTEMPTS = 3;
/** The calls of all running verdicts share one queue to the volume. */
const VERDICTS_PER_USER = 4;
const USERS_MAX = 10_000;
/** Without a volume, users are served from a listing of at most this age. */
const RELIST_MS = 60_000;
/** The interval of listings during the first minute in which a part of the volume is missing. */
const CATCH_UP_MS = 2000;
/** As the first part of a move: only the volume has it. */
const NOW = Infinity;

const SET_ID_BITS = 0o6000;
const NO_ACCESS: Protection = { mode: 0, uid: 0, gid: 0, acl: null };

/** The newest part of the volume, and the listing that was begun when it was noticed. */
interface Announced {
  head: string;
  sinceMs: number;
  listed: Promise<unknown>;
}

/** What one listing has recorded. */
interface Limits {
  listing: Listing;
  /** Oldest first. */
  branches: readonly RecordedLimits[];
  lives: RecordedLives;
}

/** Interim parts have the numbers before their regular part, and are uploaded after it. */
function lacksPartsUpTo({ headers, store }: Listing, head: string): boolean {
  const previous = headers.get(head)?.previous;
  if (previous === undefined) return true;
  if (previous === null) return false;

  const from = numberOfId(previous);
  const to = numberOfId(head);
  const between = (): number =>
    store.parts.filter(({ number }) => number > from && number < to).length;
  return to > from + 1 && between() < to - from - 1;
}

/** Mount options protect neither an NFS client nor a copy that root makes. */
function harmless(line: InodeLine): Protection {
  const shown = archivedProtection(line);
  if (typeOf(line) === 'directory') return shown;

  const plain = { ...shown, mode: shown.mode & ~SET_ID_BITS };
  return isDevice(line) ? onlyRoot(plain) : plain;
}

export class Audience {
  private readonly records = new RecordedStates();
  /** By the volume's newest part. */
  private readonly limits = new WeakMap<Listing, WeightedCache<string, Promise<Limits>>>();
  /** By uid. */
  private readonly turns = new WeightedCache<number, Gate>(USERS_MAX);
  private announced: Announced | null = null;
  /** Null without a volume: only the catalogue counts. */
  private readonly live: LiveVolume | null;

  constructor(private readonly source: ViewSource) {
    this.live = source.live;
  }

  /**
   * @param line of that tree
   * @param uid of the caller, which decides only the order
   * @throws as `Listing.scan`
   */
  protection(tree: Tree, line: InodeLine, uid: number): Promise<Narrowed> {
    const turn = this.turns.getOrCompute(uid, () => new Gate(VERDICTS_PER_USER));
    return turn.run(() => this.verdict(tree, line));
  }

  private async verdict(tree: Tree, line: InodeLine): Promise<Narrowed> {
    const shown = harmless(line);
    if (typeOf(line) === 'symlink') return shown;

    try {
      for (let failures = 0; ; failures++) {
        const limits = await this.currentLimits();
        const branch = limits?.branches.findLast(({ parts }) => parts.isVerified(tree.head.id));
        if (limits === null || branch === undefined) return onlyRoot(shown);

        const isLast = branch === limits.branches.at(-1);
        if (failures === ATTEMPTS || linksOf(line).length > NAMES_MAX) {
          return isLast ? await this.ofLiveOwner(line, shown) : onlyRoot(shown);
        }

        const recorded = await branch.of(tree, line);
        if (recorded.places.length === 0 && line.ino !== ROOT_INO) return onlyRoot(shown);

        const succession = isLast && !recorded.isDeletedSurvivor ? undefined
          : await limits.lives.of(line, tree.head.position, recorded);
        if (succession === null) return onlyRoot(shown);

        const untilMs = this.nowMs() + VERDICT_MS;
        const verdict = succession === undefined
          ? await this.judge(branch, line, shown, recorded, untilMs)
          : await this.judgeAcrossBranches(succession, line, shown, recorded, untilMs);
        if (await this.isUpToDate(limits) && this.nowMs() <= untilMs) return verdict;
      }
    } catch (e) {
      if (asScoutfsError(e).code !== VOLUME_UNAVAILABLE) throw e;
      return onlyRoot(shown);
    }
  }

  private nowMs(): number {
    return this.source.history.recovery.effects.clock.monotonicMs();
  }

  /** @returns null if users may see nothing now */
  private async currentLimits(): Promise<Limits | null> {
    const { source, live } = this;
    if (live === null) {
      // The next listing is ready before this one is too old, so only an idle view waits.
      source.touch(RELIST_MS / 2);
      const listing = await source.refresh(RELIST_MS)
        .then(() => source.history.listing, () => null);
      const isAllowed = listing !== null && usersOf(listing.recovery.policy)?.restore === true;
      return isAllowed ? await this.limitsOf(listing, '') : null;
    }

    const head = await live.headForUsers();
    if (head === null) return null;

    const listing = await this.listingUpTo(head);
    return listing.unbroken.has(head) ? await this.limitsOf(listing, head) : null;
  }

  /** If the targets fail, it is the last listing, which is enough if it has the part. */
  private async listingUpTo(head: string): Promise<Listing> {
    const { history } = this.source;
    const refresh = (ageMs: number): Promise<unknown> => history.refresh(ageMs).catch(() => null);

    if (this.announced?.head !== head) {
      const listed = history.listing.headers.has(head) ? Promise.resolve() : refresh(0);
      this.announced = { head, sinceMs: this.nowMs(), listed };
    }
    const { sinceMs, listed } = this.announced;
    await listed;
    await this.source.catchUp();

    // An interim part can be the only one that has a chmod.
    if (this.nowMs() - sinceMs < RELIST_MS && lacksPartsUpTo(history.listing, head)) {
      await refresh(CATCH_UP_MS);
    }
    return history.listing;
  }

  private limitsOf(listing: Listing, head: string): Promise<Limits> {
    const cache = this.limits.getOrInsertComputed(listing, () => new WeightedCache(1));

    return cache.getOrCompute(head, async () => {
      const known = await this.live?.knownParts(head) ?? NO_KNOWN_PARTS;
      const branches = await VerifiedParts.of(listing, known);
      return { listing, lives: new RecordedLives(branches, this.records),
        branches: branches.map((parts) => new RecordedLimits(parts, this.records)) };
    });
  }

  /** A chmod that a new part has recorded is in neither source if the inode is deleted at once. */
  private async isUpToDate({ listing }: Limits): Promise<boolean> {
    if (this.live === null) return true;

    const head = await this.live.headForUsers();
    return head !== null && listing.unbroken.has(head);
  }

  /** `restore` denies nothing to the owner of a version who still owns the inode. */
  private async ofLiveOwner(line: InodeLine, shown: Protection): Promise<Narrowed> {
    const now = await this.live?.inode(line.ino);
    if (now?.uid !== shown.uid) return { ...onlyRoot(shown), hasLaterOwner: now != null };
    return narrow(onlyOwner(shown), { states: [now], gates: [] });
  }

  /** @param untilMs after this time the result is useless, so it gives up and denies access */
  private async judge(limits: RecordedLimits, line: InodeLine, shown: Protection,
    recorded: Recorded, untilMs: number): Promise<Narrowed> {
    const { places, isUnsettled } = recorded;
    if (isUnsettled) return await this.ofLiveOwner(line, shown);

    const heirs = places.flatMap((place) => place.heirs);
    let now: LiveState | undefined;
    for (const { path } of places) {
      if (this.nowMs() > untilMs) return onlyRoot(shown);

      const heir = await this.live?.at(path) ?? null;
      if (heir?.ino === line.ino) now = heir;
      else if (heir !== null) heirs.push(heir);
    }
    now ??= await this.live?.inode(line.ino) ?? undefined;

    return narrow(shown, {
      states: [...recorded.states, ...now ? [now] : [],
        ...heirs.filter((heir) => typeOf(heir) === typeOf(line))],
      gates: await this.gatesOf(limits, recorded, now, untilMs),
    });
  }

  /** For a time before the last branch, and for a deleted inode that is older than its branch. */
  private async judgeAcrossBranches(succession: Succession, line: InodeLine, shown: Protection,
    { places, states, isUnsettled }: Recorded, untilMs: number): Promise<Narrowed> {
    const liveAt = async (paths: readonly Path[]): Promise<LiveState[]> => {
      const found: (LiveState | null | undefined)[] = [];
      for (const path of paths) if (this.nowMs() <= untilMs) found.push(await this.live?.at(path));
      return found.filter((state) => state != null);
    };

    const candidates = await liveAt(succession.paths);
    for (const ino of succession.inos) {
      const state = await this.live?.inode(ino);
      if (state != null) candidates.push(state);
    }
    const same = candidates.filter((state) => mayBeSame(state, line));
    const later = [...states, ...same, ...await liveAt(places.map(({ path }) => path))];

    // The directories above an inode that has just been moved are not among the gates.
    const unmoved = new Set((await liveAt(succession.lastPaths)).map(({ ino }) => ino));
    const isKnown = succession.isContinued && !isUnsettled &&
      same.every((state) => unmoved.has(state.ino) && typeOf(state) === typeOf(line));
    const narrowed = narrow(isKnown ? shown : { ...onlyOwner(shown), uid: NO_ACCESS.uid }, {
      states: [...succession.states, ...later].filter((state) => typeOf(state) === typeOf(line)),
      gates: [...succession.gates, ...await liveAt(succession.gatePaths)]
        .filter((gate) => typeOf(gate) === 'directory'),
    });

    const isStillOwn = succession.hasKeptOwner && later.every(({ uid }) => uid === shown.uid);
    return isStillOwn ? { ...narrowed, uid: shown.uid } : narrowed;
  }

  /** The states of the directories that an inode was moved into, and of those above them. */
  private async gatesOf(limits: RecordedLimits, { places, states }: Recorded,
    now: LiveState | undefined, untilMs: number): Promise<Protection[]> {
    const pending: { dir: number; since: number }[] = [];
    const addIfMoved = (parents: readonly number[], since: number): void => {
      const [dir] = parents;
      const hasMoved = places.some(({ above }) => !parents.includes(above?.dir ?? ROOT_INO));
      if (hasMoved && dir !== undefined) pending.push({ dir, since });
    };
    for (const { links, since } of states) addIfMoved(links.map(({ dir }) => dir), since);
    addIfMoved(now?.parents ?? [], NOW);

    if (pending.length === 0) return [];

    const checked = places.map((place) => new Set(directoriesAbove(place)));
    const gates: Protection[] = [];
    const visitedSince = new Map<number, number>();
    // An array visits the elements that are added during the loop.
    for (const { dir, since } of pending) {
      if (this.nowMs() > untilMs) return [NO_ACCESS];

      // The kernel checks a directory that is above all names of the entry.
      if (checked.every((above) => above.has(dir))) continue;
      if (visitedSince.has(dir) && (visitedSince.get(dir) as number) <= since) continue;
      visitedSince.set(dir, since);

      const recorded = await limits.statesOf(dir, since);
      const current = await this.live?.inode(dir) ?? null;
      if (recorded.length === 0 && current === null) gates.push(NO_ACCESS);

      for (const state of recorded) {
        gates.push(state);
        for (const link of state.links.slice(0, 1)) pending.push({ dir: link.dir, since });
      }
      if (current !== null) gates.push(current);
      for (const parent of current?.parents ?? []) pending.push({ dir: parent, since: NOW });
    }
    return gates;
  }
}
