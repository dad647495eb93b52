/**
 * Keeps the state directory of one of our mounts open, so that creating and removing files in it
 * needs no lookup in the root directory. A process blocked on the agent can hold the root's lock.
 *
 * Invariant: the descriptor is used only while the root still has that inode under the name.
 */
import { basename, dirname } from 'node:path';
import type { ByNumber } from '../../api/by_number.js';
import type { ArchiveFile } from '../../api/file.js';
import type { Filesystem } from '../../api/filesystem.js';
import { realClock } from '../../env/clock.js';
import type { MountRoot } from '../../env/os/mount_root.js';
import { withTimeout } from '../../util/async.js';
import { typeOf } from './file_type.js';
import { STATE_DIR, isStatePath } from './state_paths.js';
import { ROOT_INO } from './volume.js';

const OPEN_MS = 2000;
const MODES = { file: 0o100600, directory: 0o040700 } as const;

export class StateDirectory {
  /** A replaced directory stays open, because a call may still be using its descriptor's number. */
  private readonly opened = new Map<bigint, Promise<ArchiveFile | null>>();
  private hasOpened = false;
  private hasTimedOut = false;

  constructor(private readonly root: MountRoot, private readonly fs: Filesystem,
    private readonly calls: ByNumber | null) {}

  /**
   * An absolute path for a path in the volume. The first call for the state directory waits for
   * the root's lock, unless the kernel has that directory cached.
   */
  async resolve(path: string): Promise<Buffer> {
    const dir = isStatePath(Buffer.from(path)) ? await this.open() : null;
    return dir === null ? this.root.resolve(path)
      : Buffer.from(`/proc/self/fd/${dir.fd}/.${path.slice(STATE_DIR.length)}`);
  }

  /** Whether `resolve` is waiting for that lock. */
  async isBlocked(): Promise<boolean> {
    if (this.hasOpened || this.calls === null) return false;
    return this.hasTimedOut ||=
      await withTimeout(realClock, OPEN_MS, this.resolve(STATE_DIR)) === null;
  }

  /** Creates something that only its owner can access. @throws EEXIST */
  async create(path: string, type: 'file' | 'directory'): Promise<void> {
    const dir = isStatePath(Buffer.from(dirname(path))) && await this.isBlocked()
      ? await this.calls?.lookup(ROOT_INO, Buffer.from(dirname(path))) ?? null : null;
    await (dir === null ? this.root.create(await this.resolve(path), type)
      : this.calls?.create(dir.ino, Buffer.from(basename(path)), MODES[type]));
  }

  async close(): Promise<void> {
    for (const dir of this.opened.values()) await (await dir)?.close();
  }

  private async open(): Promise<ArchiveFile | null> {
    const found = await this.calls?.lookup(ROOT_INO, Buffer.from(STATE_DIR)) ?? null;
    if (found === null || typeOf(found) !== 'directory') return null;
    const dir = this.opened.get(found.ino) ?? this.fs.openFile(found.ino, 'scan').catch(() => {
      // The call by path shows what is wrong.
      this.opened.delete(found.ino);
      return null;
    });
    this.opened.set(found.ino, dir);
    return dir.finally(() => { this.hasOpened = true; });
  }
}
