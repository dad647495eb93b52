/**
 * `.scoutfs-archive/quarantine/INODE`: data without a copy that `adopt` takes out of the users'
 * tree. Only root can read it there, and no agent copies it, so it never becomes a version.
 *
 * Invariant: nothing here is replaced or removed; the administrator deletes the directory.
 */
import { unless } from '../restore/directory.js';
import type { TreeDirectory, TreeFile } from '../restore/tree.js';
import { clip } from '../stage/stage_plan.js';
import { QUARANTINE_DIR, QUARANTINE_NAME, STATE_DIR, isStatePath } from '../volume/state_paths.js';
import type { Inode, Volume } from '../volume/volume.js';

const CHUNK_BYTES = 1 << 20;

/** The paths of an inode outside the quarantine and the rest of the manager's state. */
export async function userPaths(volume: Volume, ino: bigint): Promise<Buffer[]> {
  return (await volume.paths(ino)).filter((path) => !isStatePath(path));
}

export class Quarantine {
  /** The files that this run has put there. */
  count = 0;

  constructor(private readonly root: TreeDirectory) {}

  /** Gives a file another name there. @returns its path */
  async link(file: TreeFile): Promise<string> {
    const { ino } = await file.inode();
    return this.add(ino, 'link', (directory, name) => directory.link(file, name));
  }

  /** Copies the online blocks of a file. @returns the path of the copy */
  copy(file: Inode): Promise<string> {
    return this.add(file.ino, 'copy', async (directory, name) => {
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
  }

  private async add(ino: bigint, kind: 'link' | 'copy',
    make: (directory: TreeDirectory, name: Buffer) => Promise<void>): Promise<string> {
    await using state = await this.root.openDirectory(Buffer.from(STATE_DIR));
    await state.makeDirectory(Buffer.from(QUARANTINE_NAME));
    await using directory = await state.openDirectory(Buffer.from(QUARANTINE_NAME));
    for (let n = 0; ; n++) {
      const name = n === 0 ? String(ino) : `${ino}.${n}`;
      await using taken = await unless(directory.openEntry(Buffer.from(name)), 'ENOENT');
      if (taken === null) {
        await make(directory, Buffer.from(name));
        this.count++;
      }

      // The link of an interrupted run is no copy: a release frees its blocks too.
      const isThere = taken === null || (kind === 'link' && (await taken.inode()).ino === ino);
      if (isThere) return `${QUARANTINE_DIR}/${name}`;
    }
  }
}
