/**
 * The manager's state in the volume: `.scoutfs-archive/`, which holds only empty files with
 * xattrs. Those change atomically, also when the data device is full.
 *
 *   state             arc.id {id,created}, arc.policy {text}, arc.cursor.NAME, arc.clock, ...
 *   agents            arc.agent.ID: heartbeats (`agents.ts`)
 *   catalogue, children, parts   the catalogue's own state (`catalogue/`)
 *   containers/XX/ID  ledgers (`ledger.ts`)
 *
 * The directory must belong to root and have mode 0700: its contents decide which programs run as
 * root and which data is released.
 */
import type { Clock } from '../env/clock.js';
import { ScoutfsError, errnoError } from '../observe/errors.js';
import { ARC, countOf, encodeJson, getJson, textOf } from './stored.js';
import type { Fields } from './stored.js';
import type { Inode, Volume } from './volume.js';

export const STATE_DIR = '.scoutfs-archive';
export const STATE_FILE = `${STATE_DIR}/state`;
export const AGENTS_FILE = `${STATE_DIR}/agents`;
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

/** Whether a path is the state directory or lies below it. */
export function isStatePath(path: Buffer): boolean {
  const text = path.toString('latin1', 0, STATE_DIR.length + 1);
  return text === STATE_DIR || text === `${STATE_DIR}/`;
}

function notInitialized(): ScoutfsError {
  return new ScoutfsError(NOT_INITIALIZED, 'ENOENT',
    { message: "this volume has no archive: run 'scoutfs archive init POLICY'" });
}

async function checkDirectory(volume: Volume): Promise<void> {
  await using dir = await volume.openPath(STATE_DIR);
  if (dir === null) throw notInitialized();
  const { type, uid, mode } = dir.posix;
  if (type !== 'directory' || uid !== 0 || (mode & 0o777) !== 0o700) {
    throw errnoError('EPERM', `${STATE_DIR} must be a directory with owner root and mode 0700: `
      + 'check who created or changed it, then correct or remove it');
  }
}

export class State implements AsyncDisposable {
  private constructor(private readonly volume: Volume, readonly file: Inode,
    readonly agentsFile: Inode) {}

  /** Creates whatever is missing of the directory and opens it. Sets no id and no policy. */
  static async create(volume: Volume): Promise<State> {
    await volume.create(STATE_DIR, 'directory');
    await checkDirectory(volume);
    await volume.create(`${STATE_DIR}/containers`, 'directory');
    for (const name of ['catalogue', 'children', 'parts', 'agents', 'state']) {
      await volume.create(`${STATE_DIR}/${name}`, 'file');
    }
    return State.open(volume);
  }

  /** @throws NOT_INITIALIZED; EPERM when the directory is not private to root */
  static async open(volume: Volume): Promise<State> {
    await checkDirectory(volume);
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

  /** The value of `arc.NAME`. */
  get(name: string): Promise<Fields | null> {
    return getJson(this.file, ARC + name);
  }

  /** BigInts become strings. @returns false when the condition `only` does not hold */
  set(name: string, value: object, only?: 'create' | 'replace'): Promise<boolean> {
    return this.file.setXattr(ARC + name, encodeJson(value), only);
  }

  remove(name: string): Promise<boolean> {
    return this.file.removeXattr(ARC + name);
  }

  /** The names that begin with `prefix`, as `get` takes them. */
  async names(prefix: string): Promise<string[]> {
    return (await this.file.hiddenXattrNames()).filter((name) => name.startsWith(ARC + prefix))
      .map((name) => name.slice(ARC.length));
  }

  /** @throws NOT_INITIALIZED */
  async archiveId(): Promise<ArchiveId> {
    const f = await this.get('id');
    if (f === null) throw notInitialized();
    return { id: textOf(f['id'], 'arc.id'), created: countOf(f['created'], 'arc.id') };
  }

  /** @throws NOT_INITIALIZED */
  async policyText(): Promise<string> {
    const f = await this.get('policy');
    if (f === null) throw notInitialized();
    return textOf(f['text'], 'arc.policy');
  }

  /** Stores the policy and, last, the id, which marks the volume as initialized. */
  async initialize(id: ArchiveId, policyText: string): Promise<void> {
    await this.set('policy', { text: policyText });
    await this.set('id', id);
    await this.volume.sync();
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
    for (let pollMs = SETTLE_POLL_MS; ; pollMs = Math.min(2 * pollMs, SETTLE_POLL_MAX_MS)) {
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
