/**
 * A mount's control tree: small text files that replace upstream's sysfs and debugfs files.
 *
 * This is only the in-memory tree of names with their read and write callbacks.
 * `host/fs/control_fs.ts` serves it to the kernel and `host/super/control.ts` mounts it. Contents
 * are generated on each read, and an invalid value fails the write(2) itself.
 *
 *   tree.add('mount_options/lock_idle_count', {
 *     read: () => String(options.lockIdleCount),
 *     write: (text) => { setOption('lock_idle_count', text); },
 *   });
 *
 * Names and formats: cli.md 3.
 */
import { errnoError } from './errors.js';

/** Inode number of the root, as FUSE defines it. */
const CONTROL_ROOT_INO = 1;

export interface ControlFile {
  /** The contents, with a newline only where upstream has one. If absent, the file is empty. */
  read?(): string | Promise<string>;
  /** Handles one write(2) of thread `pid`. @throws or rejects with the error for the writer */
  write?(text: string, pid?: number): void | Promise<void>;
  /** The size limit of one write, if not that of sysfs. */
  bytesMax?: number;
  /** The size that stat(2) reports, if not 0. */
  sizeBytes?: number;
  /** Has write permission bits although it is read-only, like some of upstream's files. */
  looksWritable?: boolean;
  /** For a file with state per writer: what serves one open file instead. */
  openForWriting?(): OpenControlFile;
}

export interface OpenControlFile extends ControlFile {
  /** The last descriptor was closed, or its process has died. */
  close(): void;
}

/** A directory (`children`) or a file. */
export interface ControlNode {
  readonly ino: number;
  readonly name: string;
  readonly parent: ControlNode | null;
  readonly children: Map<string, ControlNode> | null;
  readonly file: ControlFile | null;
}

interface TreeState {
  lastIno: number;
  inos: [path: string, ino: number][];
}

function pathOf({ name, parent }: Pick<ControlNode, 'name' | 'parent'>): string {
  return parent === null ? '' : `${pathOf(parent)}/${name}`;
}

export class ControlTree {
  readonly root: ControlNode;
  private readonly nodes = new Map<number, ControlNode>();
  private lastIno: number;
  /** The numbers by which the kernel knows the files of the previous program. */
  private readonly inherited: Map<string, number>;

  constructor(state: TreeState = { lastIno: CONTROL_ROOT_INO - 1, inos: [] }) {
    this.lastIno = state.lastIno;
    this.inherited = new Map(state.inos);
    this.root = this.make('', null, null);
  }

  save(): TreeState {
    const { lastIno, nodes } = this;
    return { lastIno, inos: [...nodes].map(([ino, node]) => [pathOf(node), ino]) };
  }

  /** Adds a file and the directories above it; replaces one of the same name. */
  add(path: string, file: ControlFile): void {
    const names = path.split('/');
    const name = names.pop() ?? '';
    const dir = names.reduce((at, part) => this.dirIn(at, part), this.root);
    const old = dir.children?.get(name);
    if (old !== undefined) this.nodes.delete(old.ino);
    dir.children?.set(name, this.make(name, dir, file));
  }

  /** Creates a directory unless it exists. */
  addDir(path: string): void {
    path.split('/').reduce((at, part) => this.dirIn(at, part), this.root);
  }

  /** Removes a file or a whole directory, if it exists. */
  remove(path: string): void {
    const node = this.find(path);
    if (node === null || node.parent === null) return;
    node.parent.children?.delete(node.name);
    this.forget(node);
  }

  /** The node for an inode number; null if it was removed. Numbers are never reused. */
  node(ino: number): ControlNode | null {
    return this.nodes.get(ino) ?? null;
  }

  /** The node at a path relative to the root. */
  find(path: string): ControlNode | null {
    let at: ControlNode | null = this.root;
    for (const part of path.split('/')) at = at?.children?.get(part) ?? null;
    return at;
  }

  /** Reads a file. @throws ENOENT, EISDIR, or the read callback's error */
  async read(path: string): Promise<string> {
    return await this.file(path).read?.() ?? '';
  }

  /** Writes to a file. @throws ENOENT, EISDIR, EACCES, or the write callback's error */
  async write(path: string, text: string): Promise<void> {
    const file = this.file(path);
    if (file.write === undefined) throw errnoError('EACCES', `${path} cannot be written`);
    await file.write(text);
  }

  private file(path: string): ControlFile {
    const node = this.find(path);
    if (node === null) throw errnoError('ENOENT', `${path}: no such control file`);
    if (node.file === null) throw errnoError('EISDIR', `${path}: is a directory`);
    return node.file;
  }

  private dirIn(parent: ControlNode, name: string): ControlNode {
    const found = parent.children?.get(name);
    if (found !== undefined) return found;
    const dir = this.make(name, parent, null);
    parent.children?.set(name, dir);
    return dir;
  }

  private make(name: string, parent: ControlNode | null, file: ControlFile | null): ControlNode {
    const path = pathOf({ name, parent });
    const ino = this.inherited.get(path) ?? ++this.lastIno;
    this.inherited.delete(path);

    const node: ControlNode = {
      ino, name, parent, file,
      children: file === null ? new Map<string, ControlNode>() : null,
    };
    this.nodes.set(node.ino, node);
    return node;
  }

  private forget(node: ControlNode): void {
    this.nodes.delete(node.ino);
    for (const child of node.children?.values() ?? []) this.forget(child);
  }
}
