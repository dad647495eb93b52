/**
 * The other file systems that are mounted below a directory, so that a walk can avoid them. Even a
 * stat(2) of a user's FUSE mount fails for root, and blocks if its server does not respond.
 *
 * Invariant: only the mount table is read, once.
 */
import { mountOf, mountTable } from './mount_table.js';
import { encodePath } from './path_bytes.js';

export class Submounts {
  /**
   * @param points relative paths. As in the mount table, invalid UTF-8 is replaced.
   * @param hasBindMounts the directory's own file system is also mounted below it
   */
  constructor(private readonly points: ReadonlySet<string> = new Set(),
    readonly hasBindMounts = false) {}

  /** @param directory a real path */
  static below(directory: string): Submounts {
    const table = mountTable();
    const top = encodePath(directory).toString();
    const own = mountOf(top, table);
    const sameFileSystem = new Set(table
      .filter(({ minor, source }) => minor === own?.minor && source === own.source)
      .map(({ id }) => id));

    const prefix = top.replace(/\/?$/, '/');
    const others = table.filter(({ id, parent, dir }) =>
      dir.startsWith(prefix) && sameFileSystem.has(parent) && !sameFileSystem.has(id));
    return new Submounts(new Set(others.map(({ dir }) => dir.slice(prefix.length))),
      table.some(({ id, dir }) => dir.startsWith(prefix) && sameFileSystem.has(id)));
  }

  get isEmpty(): boolean {
    return this.points.size === 0;
  }

  /** Whether a relative path is one of the mount points. */
  has(path: Buffer): boolean {
    return this.points.has(path.toString());
  }

  /** Whether the names lead from the directory to one of the mount points, or through one. */
  covers(path: readonly Buffer[]): boolean {
    return !this.isEmpty && path.some((_, i) => this.points.has(path.slice(0, i + 1).join('/')));
  }
}
