/**
 * The data without a copy that `adopt` takes out of the users' tree. It can be another user's.
 *
 *   .scoutfs-archive/quarantine/INODE             blocks that differ from the archived version
 *   .scoutfs-archive/quarantine/unverified/PATH   a file that nothing can verify
 *
 * Invariants
 *   - no agent copies anything from here, so it never becomes a version
 *   - nothing here is replaced or removed; the administrator deletes the directory
 *   - after `restrictToRoot`, only root can open a file here, even by an old NFS handle
 *   - a file keeps its record while that may be the last reference to a needed copy
 */
import { errnoError } from '../../observe/errors.js';
import { InoBitmap } from '../catalogue/ino_set.js';
import { clearRetention } from '../restore/attributes.js';
import type { Pins } from '../restore/copy_references.js';
import { unless } from '../restore/directory.js';
import type { TreeDirectory, TreeFile } from '../restore/tree.js';
import { joinPath, openAt, splitPath } from '../restore/tree.js';
import { differsFrom } from '../stage/conflict.js';
import { clip } from '../stage/stage_plan.js';
import { readRecords, recordFor, removeRecordsBefore } from '../state/record.js';
import { markUnverified, readFormer } from '../state/unverified.js';
import { QUARANTINED_TEXT, QUARANTINE_DIR, isStatePath } from '../volume/state_paths.js';
import type { Inode, Volume } from '../volume/volume.js';

const PRIVATE_MODE = 0o600;
/** Without the set-id bits. */
const PERMISSIONS = 0o777;
const CAPABILITY = 'security.capability';
const UNVERIFIED_DIR = 'unverified';
const QUARANTINE_NAMES = splitPath(Buffer.from(QUARANTINE_DIR));
const CHUNK_BYTES = 1 << 20;

/** The paths of an inode outside the quarantine and the rest of the manager's state. */
export async function userPaths(volume: Volume, ino: bigint): Promise<Buffer[]> {
  return (await volume.paths(ino)).filter((path) => !isStatePath(path));
}

type Make = (directory: TreeDirectory, name: Buffer) => Promise<void>;

export class Quarantine {
  /** The files that this run replaces with their archived version, or with a later state. */
  readonly superseded = new Set<number>();
  private readonly added = new InoBitmap();

  constructor(private readonly root: TreeDirectory) {}

  /** The files that this run has put there. */
  get count(): number {
    return this.added.size;
  }

  /** Gives a file another name there. @returns its path */
  async link(file: TreeFile): Promise<string> {
    const { ino } = await file.inode();
    return String(await this.add(ino, 'link', (directory, name) => directory.link(file, name)));
  }

  /** The same under its present path. */
  async linkUnverified(path: Buffer): Promise<Buffer> {
    const names = splitPath(path);
    await using file = await openAt(this.root, names);
    const { ino } = await file.inode();
    return await this.add(ino, 'link', (directory, name) => directory.link(file, name),
      (suffix) => [Buffer.from(UNVERIFIED_DIR + suffix), ...names]);
  }

  /** Copies the online blocks of a file. @returns the path of the copy */
  async copy(file: Inode): Promise<string> {
    const path = await this.add(file.ino, 'copy', async (directory, name) => {
      const made = await directory.makeFile(name, async (copy) => {
        const whole = { offset: 0, length: file.posix.size };
        for (const { offset, length } of clip(await file.extents(), 'online', whole)) {
          for (let at = offset; at < offset + length; at += CHUNK_BYTES) {
            await copy.write(await file.read(at, Math.min(CHUNK_BYTES, offset + length - at)), at);
          }
        }
        await copy.sync();
      });
      await made.close();
    });
    return String(path);
  }

  private async add(ino: bigint, kind: 'link' | 'copy', make: Make,
    namesOf = (suffix: string): Buffer[] => [Buffer.from(`${ino}${suffix}`)]): Promise<Buffer> {
    // The link of an interrupted run is no copy: a release frees its blocks too.
    const linked = kind === 'link' ? ino : null;
    for (let n = 0; ; n++) {
      const names = [...QUARANTINE_NAMES, ...namesOf(n === 0 ? '' : `.${n}`)];
      if (!await this.addAt(this.root, names, linked, make)) continue;

      this.added.add(Number(ino));
      return joinPath(names);
    }
  }

  /** @returns false if an earlier recovery has taken one of the names */
  private async addAt(directory: TreeDirectory, [first, ...rest]: readonly Buffer[],
    linked: bigint | null, make: Make): Promise<boolean> {
    const name = first as Buffer;
    if (rest.length > 0) {
      await directory.makeDirectory(name);
      await using next = await unless(directory.openDirectory(name), 'ENOTDIR', 'ELOOP');
      return next !== null && await this.addAt(next, rest, linked, make);
    }

    await using taken = await unless(directory.openEntry(name), 'ENOENT');
    if (taken !== null) return (await taken.inode()).ino === linked;

    await make(directory, name);
    return true;
  }
}

/** The regular files in a directory and below it, with their names from the root. */
async function* filesBelow(directory: Inode, volume: Volume, names: readonly Buffer[]):
AsyncGenerator<{ file: Inode; names: Buffer[] }> {
  for await (const { name, ino } of directory.entries()) {
    await using file = await volume.open(ino);
    if (file?.posix.type === 'file') yield { file, names: [...names, name] };
    if (file?.posix.type === 'directory') yield* filesBelow(file, volume, [...names, name]);
  }
}

async function* quarantinedFiles(volume: Volume): ReturnType<typeof filesBelow> {
  await using directory = await volume.openPath(QUARANTINE_DIR);
  if (directory !== null) yield* filesBelow(directory, volume, QUARANTINE_NAMES);
}

/** Each name that `Quarantine.linkUnverified` has made, with the path that it stands for. */
export async function* unverifiedNames(volume: Volume):
AsyncGenerator<{ file: Inode; path: Buffer }> {
  for await (const { file, names } of quarantinedFiles(volume)) {
    const path = joinPath(names.slice(QUARANTINE_NAMES.length + 1));
    if (path.length > 0) yield { file, path };
  }
}

/** Stores what `restrictToRoot` will change, unless an interrupted run has done that. */
export async function markQuarantined(file: Inode): Promise<void> {
  const { uid, gid, mode, ctimeNs } = file.posix;
  const former = await readFormer(file) ?? { uid, gid, mode, ctime: ctimeNs };
  await markUnverified(file, (await file.stat()).dataVersion, former);
}

interface QuarantinedTree {
  root: TreeDirectory;
  pins: Pins;
  quarantine: Quarantine;
}

/** A mount refuses to serve bytes that differ from their record, and these can be a later write. */
async function removeFalseRecord({ pins, quarantine }: QuarantinedTree, file: Inode):
Promise<void> {
  const stat = await file.stat();
  const records = await readRecords(file);
  const record = recordFor(records, stat);
  if (record === null || stat.offlineBlocks > 0) return;
  // The earlier records would go too, and one of them can have the only good copy.
  const needed = quarantine.superseded.has(Number(file.ino)) ? [] : records;
  for (const each of needed) if (await pins.mayExist(each)) return;
  if (!await differsFrom(pins.ctx, file, record)) return;

  await removeRecordsBefore(file, { version: record.version, generation: record.generation + 1 });
}

async function restrictFile(root: TreeDirectory, file: Inode, names: readonly Buffer[]):
Promise<void> {
  await using entry = await openAt(root, names);
  if ((await file.stat()).retention) {
    await using readable = await entry.reopen();
    await clearRetention(readable);
  }
  await markQuarantined(file);
  await file.removeXattr(CAPABILITY);
  await entry.chown(0, 0);
  // With an ACL, this empties its mask.
  await entry.chmod(PRIVATE_MODE);
}

/** Gives root the files that have no other name. A file handle bypasses their directory. */
export async function restrictToRoot(tree: QuarantinedTree,
  onError: (path: Buffer, error: unknown) => void): Promise<void> {
  const { root, pins: { ctx: { volume } } } = tree;
  for await (const { file, names } of quarantinedFiles(volume)) {
    if ((await userPaths(volume, file.ino)).length > 0) continue;

    const isPrivate = file.posix.uid === 0 && (file.posix.mode & 0o7777) === PRIVATE_MODE;
    try {
      if (!isPrivate || (await file.stat()).retention) await restrictFile(root, file, names);
      await removeFalseRecord(tree, file);
    } catch (e) {
      onError(joinPath(names), e);
    }
  }
}

/** Undoes `restrictToRoot`, except for privileges. @throws if it is still in the quarantine */
export async function restoreAccess(root: TreeDirectory, volume: Volume, ino: bigint):
Promise<void> {
  await using file = await volume.open(ino);
  const former = file && await readFormer(file);
  if (former === null) return;

  const [path] = await userPaths(volume, ino);
  if (path === undefined) throw errnoError('EINVAL', QUARANTINED_TEXT);

  await using entry = await openAt(root, splitPath(path));
  if ((await entry.inode()).ino !== ino) throw errnoError('EAGAIN', 'it was moved; try again');
  await entry.chown(former.uid, former.gid);
  await entry.chmod(former.mode & PERMISSIONS);
}
