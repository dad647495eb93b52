/**
 * What a view asks the volume beside it: the policy, the newest catalogue part, and the current
 * permissions of inodes and paths.
 *
 * Invariants
 *   - it reads only attributes, follows no symlink, and changes nothing
 *   - it has nothing of the volume open while it is idle (`volume_visits.ts`)
 *   - a cached answer or error is used for at most `CACHE_MS` after its question was asked
 *   - a volume of another archive counts as an unavailable one
 */
import { PATH_BYTES } from '../../api/filesystem.js';
import type { Clock } from '../../env/clock.js';
import { Submounts } from '../../env/os/submounts.js';
import { ScoutfsError, asScoutfsError, errnoError } from '../../observe/errors.js';
import { BoundedCache } from '../../util/bounded_cache.js';
import { numberOfId, timelineOf } from '../catalogue/part.js';
import type { CatalogueState, PartEntry } from '../catalogue/state.js';
import { parsePolicy } from '../policy/parser.js';
import type { Policy } from '../policy/policy.js';
import { usersOf } from '../policy/users.js';
import { unless } from '../restore/directory.js';
import { joinPath } from '../restore/tree.js';
import { CLOSED_DIRECTORY } from '../restore/user/current_permissions.js';
import type { KnownParts } from '../restore/user/known_parts.js';
import { readChainState, readPartEntry } from '../restore/user/known_parts.js';
import type { Protection } from '../restore/user/rights.js';
import { ACCESS_ACL, WINDOWS_ACL } from '../restore/user/rights.js';
import type { ArchiveId } from '../state/state.js';
import { readIdAndPolicy } from '../state/state.js';
import { UNVERIFIED, isFromQuarantine } from '../state/unverified.js';
import { typeOf } from '../volume/file_type.js';
import { borrowMountedVolume, openMountedVolume } from '../volume/mounted_volume.js';
import type { Link, PosixStat, Volume } from '../volume/volume.js';
import { ROOT_INO } from '../volume/volume.js';
import { onlyOwner } from './narrow.js';
import type { Path } from './paths.js';
import { namesOfPath } from './paths.js';
import type { OpenVolume } from './volume_visits.js';
import { VolumeVisits } from './volume_visits.js';

/** The `code` of the errors of the methods that need the volume. */
export const VOLUME_UNAVAILABLE = 'VOLUME_UNAVAILABLE';

/** Each name of a file costs calls to the volume in every verdict. More leave it to its owner. */
export const NAMES_MAX = 100;

const CACHE_MS = 1000;
const CACHED_ANSWERS = 20_000;
const LOOKUP_ATTEMPTS = 3;
/** Up to this depth, a path is resolved name by name, which caches the directories above it. */
const SHALLOW_NAMES = 16;
const SLASH = Buffer.from('/');

/** An inode as the volume has it now. */
export interface LiveState extends Protection {
  ino: number;
  /** Reliable only for a file or a directory. */
  crtime: bigint;
  /** The directories that have a name for it. */
  parents: number[];
}

export interface LiveOptions {
  clock: Clock;
  /** Gets one line when the volume becomes unavailable, and one when it is back. */
  warn(message: string): void;
}

async function borrow(mountPoint: string): Promise<OpenVolume> {
  const submounts = Submounts.below(mountPoint);
  const volume = await borrowMountedVolume(mountPoint);
  return { volume, submounts, [Symbol.asyncDispose]: () => volume[Symbol.asyncDispose]() };
}

async function stateOf(ino: bigint, { type, nlink, mode, uid, gid }: PosixStat, crtime: bigint,
  acls: readonly (Buffer | null)[], links: () => Promise<Link[]> | Link[]): Promise<LiveState> {
  const [acl = null, windowsAcl] = acls.map((value) => (value ? Buffer.from(value) : undefined));
  const protection = { mode, uid, gid, acl, windowsAcl };
  if (type !== 'directory' && nlink > NAMES_MAX) {
    return { ino: Number(ino), crtime, ...onlyOwner(protection), parents: [] };
  }

  const parents = new Set((await links()).map(({ dirIno }) => Number(dirIno)));
  return { ino: Number(ino), crtime, ...protection, parents: [...parents] };
}

async function readState(volume: Volume, ino: bigint): Promise<LiveState | null> {
  // Unlike an open, a description breaks no lease.
  const [described = null] = await volume.batch?.describe([ino], 0, { evenIfOpen: true }) ?? [];
  if (described !== null) {
    const { posix, stat, xattrs, links } = described;
    if (isFromQuarantine(posix, xattrs.get(UNVERIFIED)?.value ?? null)) return null;

    const acls = [ACCESS_ACL, WINDOWS_ACL].map((name) => xattrs.get(name)?.value ?? null);
    return await stateOf(ino, posix, stat.crtimeNs, acls, () => links);
  }

  await using file = await volume.open(ino);
  if (file === null) return null;
  const mark = file.posix.type === 'file' ? await file.getXattr(UNVERIFIED) : null;
  if (isFromQuarantine(file.posix, mark)) return null;

  const acls =
    [await unless(file.getXattr(ACCESS_ACL), 'EOPNOTSUPP'), await file.getXattr(WINDOWS_ACL)];
  const hasCrtime = file.posix.type === 'file' || file.posix.type === 'directory';
  const crtime = hasCrtime ? (await file.stat()).crtimeNs : 0n;
  return await stateOf(ino, file.posix, crtime, acls, () => volume.links(ino));
}

/** Splits a path into as few relative paths as `Volume.lookUp` accepts. */
function* piecesOf(path: Buffer): Generator<Buffer> {
  let rest = path;
  while (rest.length > PATH_BYTES) {
    const end = rest.lastIndexOf(SLASH, PATH_BYTES);
    if (end < 0) break;

    yield rest.subarray(0, end);
    rest = rest.subarray(end + 1);
  }
  yield rest;
}

const isCovered = ({ submounts }: OpenVolume, path: Path): boolean =>
  !submounts.isEmpty && submounts.covers(namesOfPath(path));

/**
 * @param dir the directory that all but the last name of the path lead to
 * @returns the inode number; that of `CLOSED_DIRECTORY` if another mount covers the path
 */
async function lookUp(opened: OpenVolume, dir: number, path: Path): Promise<number | null> {
  if (isCovered(opened, path)) return CLOSED_DIRECTORY.ino;

  let ino = await opened.volume.lookUp?.(BigInt(dir), path.name);
  if (ino === undefined) {
    await using file = await opened.volume.openPath(joinPath(namesOfPath(path)));
    ino = file?.ino ?? null;
  }
  return ino === null ? null : Number(ino);
}

export class LiveVolume implements AsyncDisposable {
  private readonly visits: VolumeVisits;
  private readonly answers = new BoundedCache<string, Promise<unknown>>(CACHED_ANSWERS);
  private answersSinceMs = -Infinity;
  /** By timeline and number. These entries never change. */
  private readonly expired = new BoundedCache<string, PartEntry | null>(CACHED_ANSWERS);
  private stored: { text: string; policy: Policy } | null = null;
  private isAvailable = true;

  /** @param id of the archive that the volume must have */
  constructor(readonly mountPoint: string, private readonly id: ArchiveId,
    open: () => Promise<OpenVolume>, private readonly o: LiveOptions) {
    this.visits = new VolumeVisits(o.clock, open);
  }

  /** @param path any path in the volume @throws if that is no volume with an archive */
  static async open(path: string, options: LiveOptions): Promise<LiveVolume> {
    await using volume = await openMountedVolume(path);
    const { archiveId, policyText } = await readIdAndPolicy(volume);

    const mountPoint = volume.root.path;
    const live = new LiveVolume(mountPoint, archiveId, () => borrow(mountPoint), options);
    live.parse(policyText);
    return live;
  }

  archiveId(): string {
    return this.id.id;
  }

  /**
   * The same object until the stored text changes. While the volume is unavailable, it is the last
   * policy that was read.
   */
  async policy(): Promise<Policy> {
    const policy = await this.currentPolicy() ?? this.stored?.policy;
    if (policy === undefined) throw errnoError('EIO', 'the policy of the volume cannot be read');
    return policy;
  }

  /** Whether the volume has written a part that the listing lacks. False if it is unavailable. */
  async isAheadOf({ headers }: { headers: { has(id: string): boolean } }): Promise<boolean> {
    const head = await this.head();
    return head !== null && !headers.has(head);
  }

  /** Whether the listing has the volume's newest part. False if the volume is unavailable. */
  async isCoveredBy({ headers }: { headers: { has(id: string): boolean } }): Promise<boolean> {
    const head = await this.head();
    return head !== null && headers.has(head);
  }

  /**
   * It is read again after each inode or name that was found missing.
   * @returns the id of the volume's newest part; null if there is none, if the volume is
   *   unavailable, or if its policy does not let users restore
   */
  async headForUsers(): Promise<string | null> {
    const policy = await this.currentPolicy();
    return policy !== null && usersOf(policy)?.restore === true ? await this.head() : null;
  }

  /** @param head a result of `headForUsers` @throws VOLUME_UNAVAILABLE, also from `entry` */
  async knownParts(head: string): Promise<KnownParts> {
    const written = numberOfId(head);
    const floor = (await this.chainState())?.floor ?? 1;
    const entry = async (number: number): Promise<PartEntry | null> => {
      const key = `${timelineOf(head)} ${number}`;
      const known = this.expired.get(key);
      if (known !== undefined) return known;

      const found = await this.ask(({ volume }) => readPartEntry(volume, number));
      if (found === null ? number < written : found.expired) this.expired.set(key, found);
      return found;
    };
    return { written, floor, last: written, entry };
  }

  /** @returns null if the volume lacks the inode @throws VOLUME_UNAVAILABLE */
  inode(ino: number): Promise<LiveState | null> {
    return this.find(`inode ${ino}`, ({ volume }) => readState(volume, BigInt(ino)));
  }

  /** @returns null if the path does not exist @throws VOLUME_UNAVAILABLE */
  at(path: Path): Promise<LiveState | null> {
    return this.cached(`path ${path.key}`, async () => {
      // This comes first, so that the recursion through a deep path leaves the stack.
      const root = await this.inode(Number(ROOT_INO));
      if (path.parent === null) return root;

      const isFar = path.depth > SHALLOW_NAMES && !this.answers.has(`path ${path.parent.key}`);
      const found = isFar ? await this.fromRoot(path) : undefined;
      if (found !== undefined) return found;

      const dir = await this.at(path.parent);
      if (dir === null || typeOf(dir) !== 'directory') return null;
      return dir.ino === CLOSED_DIRECTORY.ino ? dir : await this.entry(dir.ino, path);
    });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.visits[Symbol.asyncDispose]();
  }

  /**
   * A deep path must take less than `CACHE_MS`, or each verdict would have to walk it again.
   * @returns undefined if only single steps can tell
   */
  private async fromRoot(path: Path): Promise<LiveState | null | undefined> {
    if (await this.ask((opened) => Promise.resolve(isCovered(opened, path)))) return undefined;

    let ino = ROOT_INO;
    for (const piece of piecesOf(joinPath(namesOfPath(path)))) {
      const next = await this.find(`piece ${ino} ${piece.toString('latin1')}`,
        async ({ volume }) => await volume.lookUp?.(ino, piece));
      if (next == null) return next;
      ino = next;
    }
    return await this.inode(Number(ino)) ?? undefined;
  }

  /** All names of an inode share its cached state. The parameters are those of `lookUp`. */
  private async entry(dir: number, path: Path): Promise<LiveState | null> {
    const key = `entry ${dir} ${path.name.toString('latin1')}`;
    for (let attempt = 1; attempt <= LOOKUP_ATTEMPTS; attempt++) {
      const ino = await this.find(key, (opened) => lookUp(opened, dir, path));
      if (ino === null) return null;
      if (ino === CLOSED_DIRECTORY.ino) return { ...CLOSED_DIRECTORY, crtime: 0n, parents: [dir] };

      const state = await this.inode(ino);
      if (state !== null) return state;

      // After a save by rename, another inode has the name.
      this.answers.delete(key);
    }
    throw new ScoutfsError(VOLUME_UNAVAILABLE, 'EAGAIN', { message: 'a name keeps changing' });
  }

  private cached<T>(key: string, ask: () => Promise<T>): Promise<T> {
    const nowMs = this.o.clock.monotonicMs();
    if (nowMs - this.answersSinceMs >= CACHE_MS) {
      this.answers.clear();
      this.answersSinceMs = nowMs;
    }
    return this.answers.getOrCompute(key, ask) as Promise<T>;
  }

  private async ask<T>(task: (opened: OpenVolume) => Promise<T>): Promise<T> {
    try {
      return await this.visits.run(task);
    } catch (e) {
      const { errno, message } = asScoutfsError(e);
      throw new ScoutfsError(VOLUME_UNAVAILABLE, errno, { message });
    }
  }

  private find<T>(key: string, read: (opened: OpenVolume) => Promise<T | null>): Promise<T | null> {
    return this.cached(key, async () => {
      const found = await this.ask(read);
      if (found === null) this.answers.delete('chain');
      return found;
    });
  }

  private chainState(): Promise<CatalogueState | null> {
    return this.cached('chain', () => this.ask(({ volume }) => readChainState(volume)));
  }

  /** @returns null if there is no part, or the volume is unavailable */
  private async head(): Promise<string | null> {
    if (await this.currentPolicy() === null) return null;
    return (await this.chainState().catch(() => null))?.head ?? null;
  }

  /** @returns null if the volume is unavailable */
  private currentPolicy(): Promise<Policy | null> {
    return this.cached('policy', async () => {
      try {
        const policy = await this.ask(({ volume }) => this.readPolicy(volume));
        if (!this.isAvailable) this.o.warn('the volume is available again');
        this.isAvailable = true;
        return policy;
      } catch (e) {
        const { message } = asScoutfsError(e);
        if (this.isAvailable) {
          this.o.warn(`only root can read the history until the volume is available: ${message}`);
        }
        this.isAvailable = false;
        return null;
      }
    });
  }

  private async readPolicy(volume: Volume): Promise<Policy> {
    const { archiveId, policyText } = await readIdAndPolicy(volume);
    if (archiveId.id !== this.id.id) {
      throw errnoError('ESTALE', `${JSON.stringify(this.mountPoint)} has another archive`);
    }
    return this.parse(policyText);
  }

  private parse(text: string): Policy {
    if (this.stored?.text !== text) {
      this.stored = { text, policy: parsePolicy(Buffer.from(text), 'the stored policy') };
    }
    return this.stored.policy;
  }
}
