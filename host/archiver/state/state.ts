/**
 * The manager's state in the volume: `.scoutfs-archive/`, whose files have xattrs and no data.
 * Those change atomically, also when the data device is full.
 *
 *   state             id, policy, and the progress of the agents' work (`keys.ts`)
 *   agents            arc.agent.ID: heartbeats (`agent/roster.ts`)
 *   places            where each directory was when its files were judged (`copy/places.ts`)
 *   catalogue, children, parts   the catalogue's own state (`catalogue/`)
 *   containers/XX/ID  ledgers (`ledger.ts`)
 *   spare             a directory with copies of arc.id and arc.policy, and arc.head
 *
 * Invariants
 *   - the directory belongs to root and has mode 0700: its contents decide which programs run as
 *     root and which data is released
 *   - only id and policy cannot be derived again, so the next open creates any other lost file
 *   - a policy is stored only with a permit (`policy/permit.ts`)
 */
import type { Clock } from '../../env/clock.js';
import { AGENTS_FILE } from '../../observe/archive/space_protocol.js';
import { VITAL, stateDirFault } from '../../observe/archive/state_dir.js';
import type { Fields } from '../../observe/archive/stored.js';
import { countOf, encodeJson } from '../../observe/archive/stored.js';
import { ScoutfsError, asScoutfsError, assert, errnoError } from '../../observe/errors.js';
import { backoffMs } from '../../util/async.js';
import type { Permit } from '../policy/permit.js';
import { PLACES_FILE, SPARE_DIR, STATE_DIR, STATE_FILE } from '../volume/state_paths.js';
import type { Inode, Volume } from '../volume/volume.js';
import { getJson } from '../volume/volume.js';
import type { StateKey } from './family.js';
import { STATE } from './keys.js';
import { getMirrored } from './mirrored.js';

/** `state` is last: the others exist once it does. */
const FILES = ['catalogue', 'children', 'parts', 'places', 'spare/anchor', 'agents', 'state']
  .map((name) => `${STATE_DIR}/${name}`);
/** The `code` of the error for a volume on which `init` has not run. */
export const NOT_INITIALIZED = 'ARCHIVE_NOT_INITIALIZED';

const SETTLE_POLL_MS = 20;
const SETTLE_POLL_MAX_MS = 500;
const SETTLE_TIMEOUT_MS = 120_000;

/** Identifies an archive; the marker on each target has the same `id`. */
export interface ArchiveId {
  id: string;
  created: number;
}

/** A `keep` that stays in force although the policy has a shorter one (`store/keep.ts`). */
export interface KeepHold {
  keepMs: number | null;
  /** When the hold began, by the clock and by the count of `elapsed.ts`. */
  since: number;
  elapsedMs: number;
}

export interface StoredPolicy {
  text: string;
  hold: KeepHold | null;
  /** See `policy/revision.ts`. */
  revision: number;
}

function notInitialized(): ScoutfsError {
  return new ScoutfsError(NOT_INITIALIZED, 'ENOENT',
    { message: "this volume has no archive: run 'scoutfs archive init POLICY', or "
      + `'scoutfs archive adopt POLICY' if it has lost ${STATE_DIR}` });
}

async function checkDirectory(volume: Volume): Promise<void> {
  await using dir = await volume.openPath(STATE_DIR);
  if (dir === null) throw notInitialized();
  const { type, uid, mode } = dir.posix;
  const fault = stateDirFault({ isDirectory: type === 'directory', uid, mode }, STATE_DIR);
  if (fault === null) return;
  throw errnoError('EPERM', `${fault.cause}: ${fault.remedy} in the volume's root directory`);
}

/** Creates whatever is missing in the directory. */
async function createFiles(volume: Volume): Promise<void> {
  for (const dir of [`${STATE_DIR}/containers`, SPARE_DIR]) await volume.create(dir, 'directory');
  for (const path of FILES) {
    await using file = await volume.openPath(path);
    if (file === null && path === PLACES_FILE) {
      // A directory without a place counts as never judged, so all files are judged again. An
      // archive without this file can also have empty ledgers, which the sweep pads.
      await using state = await volume.openPath(STATE_FILE);
      for (const key of [STATE.rescan, STATE.swept]) await state?.removeXattr(key.xattr);
    }
    if (file === null) await volume.create(path, 'file');
    if (file === null || file.posix.size === 0) await volume.pad(path);
  }
}

/** Id and policy, in the order of `VITAL`, each from `state` or else from its copy. */
async function readVital(volume: Volume):
Promise<{ values: (Buffer | null)[]; isInBoth: boolean }> {
  await using file = await volume.openPath(STATE_FILE);
  await using spare = await volume.openPath(SPARE_DIR);
  const result = { values: [] as (Buffer | null)[], isInBoth: true };
  for (const name of VITAL) {
    const [own = null, copy = null] = [await file?.getXattr(name), await spare?.getXattr(name)];
    result.values.push(own ?? copy);
    result.isInBoth &&= own !== null && copy?.equals(own) === true;
  }
  return result;
}

/** Restores the files of an archive that still has its id and policy, and the copy of those. */
async function restoreFiles(volume: Volume): Promise<void> {
  const { values, isInBoth } = await readVital(volume);
  if (values.includes(null)) return;
  await createFiles(volume);
  if (isInBoth) return;
  await using file = await volume.openPath(STATE_FILE);
  await using spare = await volume.openPath(SPARE_DIR);
  for (const [i, name] of VITAL.entries()) {
    // The policy may be changing, so `state` is never overwritten.
    await file?.setXattr(name, values[i] as Buffer, 'create');
    await spare?.setXattr(name, await file?.getXattr(name) ?? values[i] as Buffer);
  }
}

/**
 * Unlike `State.open`, it repairs nothing.
 * @throws NOT_INITIALIZED; EPERM when the directory is not private to root
 */
export async function readIdAndPolicy(volume: Volume):
Promise<{ archiveId: ArchiveId; policyText: string }> {
  await checkDirectory(volume);
  const read = async <T>(key: StateKey<T>): Promise<T> => {
    const fields = await getMirrored(volume, key.xattr);
    const value = fields === null ? null : key.decode(fields, key.name) ?? null;
    if (value === null) throw notInitialized();
    return value;
  };

  const { id, created } = await read(STATE.id);
  return { archiveId: { id, created }, policyText: (await read(STATE.policy)).text };
}

export class State implements AsyncDisposable {
  private constructor(private readonly volume: Volume, readonly file: Inode,
    readonly agentsFile: Inode) {}

  /** Creates whatever is missing of the directory and opens it. Sets no id and no policy. */
  static async create(volume: Volume): Promise<State> {
    await volume.create(STATE_DIR, 'directory');
    await checkDirectory(volume);
    await createFiles(volume);
    return State.open(volume);
  }

  /** @throws NOT_INITIALIZED; EPERM when the directory is not private to root */
  static async open(volume: Volume): Promise<State> {
    await checkDirectory(volume);
    await restoreFiles(volume).catch((e: unknown) => {
      // Staging and `status` work without the missing parts, or report them.
      if (!['EROFS', 'ENOSPC', 'EDQUOT'].includes(asScoutfsError(e).errno)) throw e;
    });
    const file = await volume.openPath(STATE_FILE);
    const agentsFile = file === null ? null : await volume.openPath(AGENTS_FILE);
    if (file !== null && agentsFile !== null) return new State(volume, file, agentsFile);
    await file?.[Symbol.asyncDispose]();
    throw notInitialized();
  }

  /** Whether an inode is `state` or `agents`, which change without any user activity. */
  isOwnInode(ino: bigint): boolean {
    return ino === this.file.ino || ino === this.agentsFile.ino;
  }

  /** @returns null if it is absent @throws EUCLEAN */
  async get<T>(key: StateKey<T>): Promise<T | null> {
    const fields = await this.fields(key);
    return fields === null ? null : key.decode(fields, key.name) ?? null;
  }

  /** Whether it exists, also if its decoder would reject it. @throws EUCLEAN if it is not JSON */
  async has(key: StateKey<unknown>): Promise<boolean> {
    return await this.fields(key) !== null;
  }

  /** BigInts become strings. @returns false when the condition `only` does not hold */
  set<T>(key: StateKey<T>, value: NoInfer<T>, only?: 'create' | 'replace'): Promise<boolean> {
    assert(key.name !== STATE.policy.name, 'a policy needs a permit');
    return this.file.setXattr(key.xattr, encodeJson(value), only);
  }

  remove(key: StateKey<unknown>): Promise<boolean> {
    return this.file.removeXattr(key.xattr);
  }

  private fields(key: StateKey<unknown>): Promise<Fields | null> {
    return getJson(this.file, key.xattr);
  }

  /** @throws NOT_INITIALIZED */
  async archiveId(): Promise<ArchiveId> {
    const stored = await this.get(STATE.id);
    if (stored === null) throw notInitialized();
    return { id: stored.id, created: stored.created };
  }

  /** @throws NOT_INITIALIZED */
  async policyText(): Promise<string> {
    return (await this.policy()).text;
  }

  /** @throws NOT_INITIALIZED */
  async policy(): Promise<StoredPolicy> {
    const stored = await this.get(STATE.policy);
    if (stored === null) throw notInitialized();
    return { text: stored.text, revision: stored.revision ?? 0, hold: stored.hold ?? null };
  }

  /** Whether this is still the state that the directory has, with its id and policy. */
  async isIntact(): Promise<boolean> {
    const inos = new Map<string, bigint>();
    await using dir = await this.volume.openPath(STATE_DIR);
    for await (const { name, ino } of dir?.entries() ?? []) {
      inos.set(`${STATE_DIR}/${name.toString()}`, ino);
    }
    if (inos.get(STATE_FILE) !== this.file.ino || inos.get(AGENTS_FILE) !== this.agentsFile.ino ||
      !FILES.every((path) => inos.has(path.startsWith(SPARE_DIR) ? SPARE_DIR : path))) return false;
    return await this.has(STATE.id) && await this.has(STATE.policy);
  }

  /** @param revision by default, the same text keeps its revision, and another has none */
  async setPolicy(permit: Permit, hold?: KeepHold | null, revision?: number): Promise<void> {
    // It is not decoded, so that a malformed policy can be replaced.
    const stored = await this.fields(STATE.policy);
    const kept = stored?.['text'] === permit.text ? stored['revision'] : 0;
    await this.writePolicy(permit, hold, revision ?? countOf(kept ?? 0, STATE.policy.name));
    await restoreFiles(this.volume);
    await this.volume.sync();
  }

  /** Stores the policy and, last, the id, which marks the volume as initialized. */
  async initialize(id: ArchiveId, permit: Permit, hold?: KeepHold | null, revision = 0):
  Promise<void> {
    await this.writePolicy(permit, hold, revision);
    await this.set(STATE.id, id);
    await restoreFiles(this.volume);
    await this.volume.sync();
  }

  /** @throws EBUSY if the policy has changed since the survey for this permit */
  async checkPermit({ text, replaces }: Permit): Promise<void> {
    // A policy without an id is left from an interrupted `initialize`, and was never in force.
    const stored = await this.has(STATE.id) ? await this.fields(STATE.policy) : null;
    if (stored !== null && stored['text'] !== replaces && stored['text'] !== text) {
      throw errnoError('EBUSY', 'another command has stored a different policy: compare yours '
        + "with the one that 'scoutfs archive policy' prints, and try again");
    }
  }

  private async writePolicy(permit: Permit, hold: KeepHold | null | undefined, revision: number):
  Promise<void> {
    const { text } = permit;
    await this.checkPermit(permit);
    await this.file.setXattr(STATE.policy.xattr,
      encodeJson({ text, ...hold && { hold }, ...revision > 0 && { revision } }));
  }

  /**
   * Waits until every change that any mount made before this call is committed, and thus visible
   * to walks and searches.
   * @returns a committed sequence number that covers those changes
   * @throws ETIMEDOUT when some mount does not commit
   */
  async settle(clock: Clock): Promise<bigint> {
    // After the first commit this mount has a later transaction than any that was open before.
    await this.file.touch();
    await this.volume.sync();
    await this.file.touch();
    const { metaSeq } = await this.file.stat();
    await this.volume.sync();
    const deadlineMs = clock.monotonicMs() + SETTLE_TIMEOUT_MS;
    for (let pollMs = SETTLE_POLL_MS; ; pollMs = backoffMs(pollMs, 1, SETTLE_POLL_MAX_MS)) {
      const { committedSeq } = await this.volume.stat();
      if (committedSeq >= metaSeq) return committedSeq;
      if (clock.monotonicMs() > deadlineMs) {
        throw errnoError('ETIMEDOUT', 'another mount has not committed for '
          + `${SETTLE_TIMEOUT_MS / 1000} s: check it with 'scoutfs cluster'`);
      }
      await clock.sleep(pollMs);
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.file[Symbol.asyncDispose]();
    await this.agentsFile[Symbol.asyncDispose]();
  }
}
