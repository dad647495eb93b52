/**
 * The names under which the kernel may have a dentry of each cached directory.
 *
 * The lookup of a new name moves a directory's dentry, unless the kernel finds the old parent
 * locked. The daemon does not see which happened, so it also keeps the previous name.
 *
 * Invariants
 *   - a directory has at most two names, and `children` has exactly those of all directories
 *   - a name can differ from the volume's only after its parent's lock has been drained
 *   - names are latin1 strings. The lookup of an unchanged name builds none before such a drain.
 */
import { ROOT_INO } from '../core/constants.js';
import type { Name } from '../fs/vfs.js';
import type { Saved } from '../util/saved.js';
import { keyOf } from './recent_renames.js';

export interface Link {
  readonly parent: Directory;
  readonly name: string;
  readonly child: Directory;
}

export interface Directory {
  readonly ino: number;
  link: Link | null;
  previous: Link | null;
  children: Map<string, Link> | null;
  wasDrained: boolean;
}

function isNamed({ name: known }: Link, { bytes, off, len }: Name): boolean {
  if (known.length !== len) return false;
  for (let i = 0; i < len; i++) if (known.charCodeAt(i) !== bytes[off + i]) return false;
  return true;
}

export class DirectoryNames {
  private readonly directories = new Map<number, Directory>();

  /** The links of the first `max` directories. */
  save(max: number): [parent: number, name: string, child: number][] {
    return [...this.directories.values()].slice(0, max)
      .flatMap(({ previous, link }) => [previous, link]).filter((link) => link !== null)
      .map(({ parent, name, child }) => [parent.ino, name, child.ino]);
  }

  restore(links: Saved<DirectoryNames>): void {
    for (const [parent, name, child] of links) this.add(parent, name, child);
  }

  /** Records that the kernel gets a dentry of the directory `ino`. */
  noteEntry(parent: number, name: Name, ino: number): void {
    const link = this.directories.get(ino)?.link ?? null;
    if (link?.parent.ino !== parent || !isNamed(link, name)) this.add(parent, keyOf(name), ino);
  }

  /** Records a rename on this mount. */
  noteRename(parent: number, name: Name, newParent: number, newName: Name,
    isExchange: boolean): void {
    const moved = this.noteRemoval(parent, name);
    const target = this.noteRemoval(newParent, newName);
    if (moved !== null) this.noteEntry(newParent, newName, moved);
    if (target !== null && isExchange) this.noteEntry(parent, name, target);
  }

  /** Records that this mount has removed a name. @returns the directory that had it, or null */
  noteRemoval(parent: number, name: Name): number | null {
    const link = this.link(parent, name) ?? null;
    this.remove(link);
    return link?.child.ino ?? null;
  }

  noteDrain(nodes: readonly { ino: number }[]): void {
    for (const { ino } of nodes) {
      const directory = this.directories.get(ino);
      if (directory !== undefined) directory.wasDrained = true;
    }
  }

  /** The kernel has evicted an inode, and so has no dentry of it or in it. */
  forget(ino: number): void {
    const directory = this.directories.get(ino);
    if (directory === undefined) return;

    const { link, previous, children } = directory;
    for (const each of [link, previous, ...children?.values() ?? []]) this.remove(each);
    this.directories.delete(ino);
  }

  link(parent: number, name: Name): Link | undefined {
    return this.directories.get(parent)?.children?.get(keyOf(name));
  }

  /** The link with this name, if another mount may have changed it. */
  drainedLink(parent: number, name: Name): Link | undefined {
    return this.directories.get(parent)?.wasDrained === true ? this.link(parent, name) : undefined;
  }

  /** The links from the root to `base` and then along `path`, as far as they are known. */
  along(path: string, base = ROOT_INO): Link[] {
    const start = this.directories.get(base);
    const links: Link[] = [];

    // Outdated names can form a cycle.
    for (let link = start?.link; link && !links.includes(link); link = link.parent.link) {
      links.unshift(link);
    }

    for (const name of path.split('/')) {
      const link = (links.at(-1)?.child ?? start)?.children?.get(name);
      if (link === undefined) break;
      links.push(link);
    }
    return links;
  }

  remove(link: Link | null): void {
    if (link === null) return;

    const { parent, name, child } = link;
    if (parent.children?.get(name) === link) parent.children.delete(name);
    if (parent.children?.size === 0) parent.children = null;
    if (child.link === link) child.link = null;
    if (child.previous === link) child.previous = null;
  }

  private add(parentIno: number, name: string, ino: number): void {
    const parent = this.obtain(parentIno);
    const child = this.obtain(ino);
    this.remove(parent.children?.get(name) ?? null);
    if (child.link !== null) {
      this.remove(child.previous);
      child.previous = child.link;
    }

    child.link = { parent, name, child };
    parent.children ??= new Map();
    parent.children.set(name, child.link);
  }

  private obtain(ino: number): Directory {
    return this.directories.getOrInsertComputed(ino,
      () => ({ ino, link: null, previous: null, children: null, wasDrained: false }));
  }
}
