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
import type { Clock } from '../../env/clock.js';
import { Submounts } from '../../env/os/submounts.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { BoundedCache } from '../../util/bounded_cache.js';
import { StateFiles } from '../catalogue/state.js';
import { parsePolicy } from '../policy/parser.js';
import type { Policy } from '../policy/policy.js';
import { usersOf } from '../policy/users.js';
import { unless } from '../restore/directory.js';
import { CLOSED_DIRECTORY } from '../restore/user/current_permissions.js';
import type { Protection } from '../restore/user/rights.js';
import { ACCESS_ACL } from '../restore/user/rights.js';
import type { ArchiveId } from '../state/state.js';
import { readIdAndPolicy } from '../state/state.js';
import { typeOf } from '../volume/file_type.js';
import { borrowMountedVolume, openMountedVolume } from '../volume/mounted_volume.js';
import type { Link, PosixStat, Volume } from '../volume/volume.js';
import { ROOT_INO } from '../volume/volume.js';
import type { OpenVolume } from './volume_visits.js';
import { VolumeVisits } from './volume_visits.js';

const CACHE_MS = 1000;
const CACHED_ANSWERS = 20_000;
const SLASH = Buffer.from('/');

/** An inode as the volume has it now. */
export interface LiveState extends Protection {
  ino: number;
  /** The directories that have a name for it. */
  parents: number[];
}

export interface LiveOptions {
  clock: Clock;
  /** Gets one line when the volume becomes unavailable, and one when it is back. */
  warn(message: string): void;
}

interface Status {
  policy: Policy;
  /** The id of the newest part that the volume has written; null if it has no chain. */
  head: string | null;
}

async function borrow(mountPoint: string): Promise<OpenVolume> {
  const submounts = Submounts.below(mountPoint);
  const volume = await borrowMountedVolume(mountPoint);
  return { volume, submounts, [Symbol.asyncDispose]: () => volume[Symbol.asyncDispose]() };
}

function stateOf(ino: bigint, { mode, uid, gid }: PosixStat, acl: Buffer | null, links: Link[]):
LiveState {
  const parents = new Set(links.map(({ dirIno }) => Number(dirIno)));
  return { ino: Number(ino), mode, uid, gid, acl: acl && Buffer.from(acl), parents: [...parents] };
}

async function readState(volume: Volume, ino: bigint): Promise<LiveState | null> {
  // Unlike an open, a description breaks no lease.
  const [described = null] = await volume.batch?.describe([ino], 0, { evenIfOpen: true }) ?? [];
  if (described !== null) {
    const { posix, xattrs, links } = described;
    return stateOf(ino, posix, xattrs.get(ACCESS_ACL)?.value ?? null, links);
  }

  await using file = await volume.open(ino);
  if (file === null) return null;

  const acl = await unless(file.getXattr(ACCESS_ACL), 'EOPNOTSUPP');
  return stateOf(ino, file.posix, acl, await volume.links(ino));
}

/** @param dir the directory that all but the last name of the path lead to */
async function readEntry({ volume, submounts }: OpenVolume, dir: number, path: readonly Buffer[]):
Promise<LiveState | null> {
  if (submounts.covers(path)) return { ...CLOSED_DIRECTORY, parents: [dir] };

  let ino = await volume.lookUp?.(BigInt(dir), path.at(-1) as Buffer);
  if (ino === undefined) {
    const joined = Buffer.concat(path.flatMap((name) => [SLASH, name]).slice(1));
    await using file = await volume.openPath(joined);
    ino = file?.ino ?? null;
  }
  return ino === null ? null : await readState(volume, ino);
}

async function readHead(volume: Volume): Promise<string | null> {
  await using files = await unless(StateFiles.open(volume), 'ENOENT');
  const state = files && await unless(files.read(), 'EUCLEAN');
  return state?.head ?? null;
}

export class LiveVolume implements AsyncDisposable {
  private readonly visits: VolumeVisits;
  private readonly answers = new BoundedCache<string, Promise<unknown>>(CACHED_ANSWERS);
  private answersSinceMs = -Infinity;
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
    const policy = (await this.status())?.policy ?? this.stored?.policy;
    if (policy === undefined) throw errnoError('EIO', 'the policy of the volume cannot be read');
    return policy;
  }

  /** Whether the volume has written a part that the listing lacks. False if it is unavailable. */
  async isAheadOf({ headers }: { headers: { has(id: string): boolean } }): Promise<boolean> {
    const head = (await this.status())?.head ?? null;
    return head !== null && !headers.has(head);
  }

  /**
   * @param options `isFresh` bypasses the cache
   * @returns the id of the volume's newest part; null if there is none, if the volume is
   *   unavailable, or if its policy does not let users restore
   */
  async headForUsers({ isFresh = false } = {}): Promise<string | null> {
    if (isFresh) this.answers.delete('status');
    const status = await this.status();
    return status !== null && usersOf(status.policy)?.restore === true ? status.head : null;
  }

  /** @returns null if the volume lacks the inode @throws if the volume is unavailable */
  inode(ino: number): Promise<LiveState | null> {
    return this.cached(`inode ${ino}`, () =>
      this.visits.run(({ volume }) => readState(volume, BigInt(ino))));
  }

  /** @returns null if the path does not exist @throws if the volume is unavailable */
  async at(path: readonly Buffer[]): Promise<LiveState | null> {
    let state = await this.inode(Number(ROOT_INO));
    for (const [i, name] of path.entries()) {
      if (state === null || typeOf(state) !== 'directory') return null;
      if (state.ino === CLOSED_DIRECTORY.ino) return state;

      const dir = state.ino;
      state = await this.cached(`entry ${dir} ${name.toString('latin1')}`, () =>
        this.visits.run((opened) => readEntry(opened, dir, path.slice(0, i + 1))));
    }
    return state;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.visits[Symbol.asyncDispose]();
  }

  private cached<T>(key: string, ask: () => Promise<T>): Promise<T> {
    const nowMs = this.o.clock.monotonicMs();
    if (nowMs - this.answersSinceMs >= CACHE_MS) {
      this.answers.clear();
      this.answersSinceMs = nowMs;
    }
    return this.answers.getOrCompute(key, ask) as Promise<T>;
  }

  /** @returns null if the volume is unavailable */
  private status(): Promise<Status | null> {
    return this.cached('status', async () => {
      try {
        const status = await this.visits.run(({ volume }) => this.readStatus(volume));
        if (!this.isAvailable) this.o.warn('the volume is available again');
        this.isAvailable = true;
        return status;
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

  private async readStatus(volume: Volume): Promise<Status> {
    const { archiveId, policyText } = await readIdAndPolicy(volume);
    if (archiveId.id !== this.id.id) {
      throw errnoError('ESTALE', `${JSON.stringify(this.mountPoint)} has another archive`);
    }
    return { policy: this.parse(policyText), head: await readHead(volume) };
  }

  private parse(text: string): Policy {
    if (this.stored?.text !== text) {
      this.stored = { text, policy: parsePolicy(Buffer.from(text), 'the stored policy') };
    }
    return this.stored.policy;
  }
}
