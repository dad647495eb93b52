/** Random changes of names and permissions, and what a user's `restore` allows afterwards. */
import type { InodeLine } from '../../../host/archiver/catalogue/line.js';
import { ROOT_INO } from '../../../host/archiver/catalogue/line.js';
import type { Protection } from '../../../host/archiver/restore/user/rights.js';
import { READ, SEARCH } from '../../../host/archiver/restore/user/rights.js';
import type { UserAccess } from '../../../host/archiver/restore/user/user_access.js';
import type { Listing } from '../../../host/archiver/view/listing.js';
import type { Tree } from '../../../host/archiver/catalogue/history/tree.js';
import { typeOf } from '../../../host/archiver/volume/file_type.js';
import { STATE_DIR } from '../../../host/archiver/volume/state_paths.js';
import {
  ACL_GROUP, ACL_GROUP_OBJ, ACL_MASK, ACL_NO_ID, ACL_OTHER, ACL_USER, ACL_USER_OBJ, decodeAcl,
  encodeAcl,
} from '../../../host/core/acl.js';
import type { Peer } from '../../../host/env/os/agent_socket.js';
import { permits } from '../../../host/fs/permission.js';

export type Below = (n: number) => number;

export const USERS: Peer[] = [[3000], [3000, 3001], [3001], []]
  .map((groups, i) => ({ uid: 2001 + i, gid: 2001 + i, groups: [2001 + i, ...groups] }));

export const pickWith = (below: Below) =>
  <T>(list: readonly T[]): T => list[below(list.length)] as T;

/** Whether Linux grants a right. */
export function kernelAllows(user: Peer, protection: Protection, bit: number): boolean {
  const acl = protection.acl && decodeAcl(protection.acl);
  return permits(protection, acl, { ...user, groups: () => user.groups }, bit);
}

/** An ACL that fits the mode, with a named user, a named group, or both. */
export function randomAcl(below: Below, mode: number): Buffer {
  const pick = pickWith(below);
  const perm = (): number => pick([5, 5, 5, 7, 4, 1, 0]);
  const named = pick([[ACL_USER], [ACL_GROUP], [ACL_USER, ACL_GROUP]]);
  return Buffer.from(encodeAcl([
    { tag: ACL_USER_OBJ, id: ACL_NO_ID, perm: (mode >> 6) & 7 },
    { tag: ACL_USER, id: pick(USERS).uid, perm: perm() },
    { tag: ACL_GROUP_OBJ, id: ACL_NO_ID, perm: perm() },
    { tag: ACL_GROUP, id: pick([3000, 3001]), perm: perm() },
    { tag: ACL_MASK, id: ACL_NO_ID, perm: (mode >> 3) & 7 },
    { tag: ACL_OTHER, id: ACL_NO_ID, perm: mode & 7 },
  ].filter(({ tag, id }) => id === ACL_NO_ID || named.includes(tag))));
}

/** A simulated or a mounted volume. */
export interface Files {
  /** Null if the path does not exist. */
  modeOf(path: string): number | null;
  mkdir(path: string): void;
  /** Creates the file, or changes its data. */
  write(path: string): Promise<void> | void;
  /** Sets the mode. With a null ACL, a mounted volume keeps the earlier one, as after chmod(1). */
  protect(path: string, permissions: number, acl: Buffer | null): void;
  chown(path: string, uid: number, gid: number): void;
  rename(from: string, to: string): void;
  link(from: string, to: string): void;
  removeTree(path: string): void;
}

const DIRECTORIES = ['a', 'b', 'a/c', 'b/c'];
const FILE_MODES = [0o644, 0o644, 0o644, 0o660, 0o640, 0o600, 0o604, 0o6755];
const DIRECTORY_MODES = [0o755, 0o755, 0o755, 0o755, 0o770, 0o750, 0o700, 0o711, 0o744];

/** Works in a directory with few names, so that the changes affect each other. */
export class RandomChanges {
  private readonly pick;
  private renames = 0;

  constructor(public files: Files, private readonly below: Below) {
    this.pick = pickWith(below);
  }

  async populate(area: string): Promise<void> {
    this.files.mkdir(area);
    for (const name of DIRECTORIES) {
      await this.create(`${area}/${name}`, 'directory');
      for (const file of ['x', 'y']) await this.create(`${area}/${name}/${file}`, 'file');
    }
  }

  /** A change can also do nothing, if its path is gone. */
  async change(area: string): Promise<void> {
    const { files, pick } = this;
    const directory = (): string => `${area}/${pick(DIRECTORIES)}`;
    const file = (): string => `${directory()}/${pick(['x', 'y'])}`;
    const any = (): string => pick([directory, file, file])();

    try {
      await pick<() => unknown>([
        () => { this.protect(any()); },
        () => { this.protect(any()); },
        () => { this.chown(any()); },
        () => { files.rename(file(), file()); },
        () => { files.link(file(), `${directory()}/z`); },
        () => { files.removeTree(any()); },
        () => { files.removeTree(file()); },
        () => this.create(directory(), 'directory'),
        () => this.create(file(), 'file'),
        () => this.saveByRename(file()),
        () => { this.replaceDirectory(directory(), directory()); },
      ])();
    } catch (e) {
      const { message, code } = e as NodeJS.ErrnoException;
      if (!/ENOENT|EEXIST|EINVAL|not found/.test(`${message} ${code}`)) throw e;
    }
  }

  private protect(path: string): void {
    const isDirectory = typeOf({ mode: this.files.modeOf(path) ?? 0 }) === 'directory';
    const mode = this.pick(isDirectory ? DIRECTORY_MODES : FILE_MODES);
    this.files.protect(path, mode, this.below(4) === 0 ? randomAcl(this.below, mode) : null);
  }

  private chown(path: string): void {
    const { files, pick } = this;
    files.chown(path, pick([2001, 2001, 2001, 2002, 2003]), pick([3000, 3000, 3001]));
  }

  private async create(path: string, type: 'file' | 'directory'): Promise<void> {
    if (type === 'directory') this.files.mkdir(path);
    else await this.files.write(path);
    this.chown(path);
    this.protect(path);
  }

  private async saveByRename(path: string): Promise<void> {
    await this.create(`${path}~`, 'file');
    this.files.rename(`${path}~`, path);
  }

  private replaceDirectory(from: string, to: string): void {
    if (this.files.modeOf(to) !== null) this.files.rename(to, `${to}${++this.renames}`);
    this.files.rename(from, to);
  }
}

/** A path of a tree. */
export interface Item {
  tree: Tree;
  root: InodeLine;
  entries: { name: Buffer; inode: InodeLine }[];
}

export const pathOf = ({ entries }: Item): string => entries.map(({ name }) => name).join('/');

export const lineOf = ({ root, entries }: Item): InodeLine => entries.at(-1)?.inode ?? root;

async function* itemsBelow(item: Item): AsyncGenerator<Item> {
  yield item;
  if (typeOf(lineOf(item)) !== 'directory') return;

  for (const { name, ino } of (await item.tree.page(lineOf(item).ino)).entries) {
    if (name.toString() === STATE_DIR) continue;
    const inode = await item.tree.line(ino) as InodeLine;
    yield* itemsBelow({ ...item, entries: [...item.entries, { name, inode }] });
  }
}

/** All paths of all trees, each directory before its entries. */
export async function itemsOf(listing: Listing): Promise<Item[]> {
  const items: Item[] = [];
  for (const part of listing.store.parts.filter(({ id }) => listing.hasTree(id))) {
    const tree = await listing.tree(part);
    const root = await tree.line(ROOT_INO) as InodeLine;
    for await (const item of itemsBelow({ tree, root, entries: [] })) items.push(item);
  }
  return items;
}

/** Whether the user may read the file, or list the directory. */
export function restoreAllows(access: UserAccess, { tree, root, entries }: Item): Promise<boolean> {
  return access.mayRestore(root, entries, tree.head.position);
}

/** The same from the kernel, if the inodes of the path have these protections. */
export function kernelOpens(user: Peer, path: readonly Protection[]): boolean {
  return path.every((protection, i) =>
    kernelAllows(user, protection, i < path.length - 1 ? SEARCH : READ));
}

export function describe(user: Peer, { tree, entries }: Item): string {
  const names = entries.map(({ name, inode: { ino, uid, gid, mode } }) =>
    `${name.toString()} (${ino} ${uid}:${gid} ${mode.toString(8)})`);
  return `user ${user.uid}, part ${tree.head.id}: ${names.join(' ')}`;
}
