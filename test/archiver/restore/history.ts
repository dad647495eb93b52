/**
 * Writes a random history of a small namespace into an `Archive`. Few names are used, so that paths
 * are reused often. Part N is written at second N.
 */
import type { InodeLine } from '../../../host/archiver/catalogue/line.js';
import { encodeLine } from '../../../host/archiver/catalogue/line.js';
import { decodePath } from '../../../host/env/os/path_bytes.js';
import { DIR, FILE, SYMLINK, deleted, inode, keyOf } from '../catalogue/crafted.js';
import type { Archive } from './archive.js';
import { recordOf } from './archive.js';

/** One is a prefix of another, and one is not UTF-8. */
const NAMES = ['a', 'ab', '\xff\t'].map((name) => Buffer.from(name, 'latin1'));

export class History {
  parts = 0;
  /** Every path that has existed. */
  readonly paths = new Set<string>();
  private readonly inodes = new Map<number, InodeLine>();
  private readonly changed = new Set<number>();
  private nextIno = 2;
  private clock = 0n;
  private head = 0;
  private base = 1;

  constructor(private readonly a: Archive, private readonly below: (n: number) => number) {}

  pick<T>(items: readonly T[]): T {
    return items[this.below(items.length)] as T;
  }

  /** Changes the namespace and writes a part. */
  async step(): Promise<void> {
    for (let n = 1 + this.below(5); n > 0; n--) await this.change();
    const kind = this.below(16);
    if (kind === 0) {
      // An interrupted attempt: no later part names it.
      const ledgers = [...this.a.unwritten];
      this.write(this.base);
      for (const id of ledgers) this.a.unwritten.add(id);
      return;
    }
    if (kind === 1) {
      // A new chain, whose first scan takes two parts.
      this.head = 0;
      this.head = this.write(null);
      this.base = this.head;
    } else if (kind <= 3) {
      this.base = this.parts + 1;
    }
    if (kind <= 3) {
      for (const ino of this.inodes.keys()) this.changed.add(ino);
      for (const id of this.a.ledgers.keys()) this.a.unwritten.add(id);
    }
    this.head = this.write(this.base);
    this.changed.clear();
  }

  /** Writes two interim parts: the second continues the first, and the next step neither. */
  async interim(): Promise<void> {
    const { head } = this;
    const ledgers: bigint[] = [];
    for (let i = 0; i < 2; i++) {
      await this.change();
      ledgers.push(...this.a.unwritten);
      this.head = this.write(this.base);
    }

    this.head = head;
    for (const id of ledgers) this.a.unwritten.add(id);
  }

  /** A clone writes two parts. The volume never has their changes, and reuses their inodes. */
  async diverge(): Promise<void> {
    const { nextIno } = this;
    const changed = [...this.changed];
    const inodes = [...this.inodes.values()].map((each) => ({ ...each, links: [...each.links] }));
    await this.interim();

    this.nextIno = nextIno;
    this.changed.clear();
    for (const ino of changed) this.changed.add(ino);
    this.inodes.clear();
    for (const each of inodes) this.inodes.set(each.ino, each);
  }

  /** Removes most parts before the current base, as `keep` does. */
  expire(): void {
    for (let number = 1; number < this.base; number++) if (this.below(4) > 0) this.lose(number);
  }

  lose(number: number): void {
    for (const target of [this.a.near, this.a.far]) target.objects.delete(keyOf(number));
  }

  private write(base: number | null): number {
    const all = new Set(this.changed);
    for (const ino of all) {
      for (const { dir } of this.inodes.get(ino)?.links ?? []) if (dir !== 1) all.add(dir);
    }
    const lines = [...all].flatMap((ino) => {
      const each = this.inodes.get(ino);
      // Sometimes the deletion of an inode is not seen, so that two lines claim one name.
      return each !== undefined ? encodeLine(each) : this.below(10) === 0 ? [] : deleted(ino);
    });
    for (const { links } of this.inodes.values()) {
      for (const link of links) this.paths.add(this.pathOf(link));
    }
    this.a.part(lines, { base, previous: this.head });
    return ++this.parts;
  }

  private pathOf({ dir, name }: InodeLine['links'][number]): string {
    const above = this.inodes.get(dir)?.links[0];
    return (above === undefined ? '' : `${this.pathOf(above)}/`) + decodePath(name);
  }

  private isInside(dir: number, top: number): boolean {
    const above = this.inodes.get(dir)?.links[0];
    return dir === top || (above !== undefined && this.isInside(above.dir, top));
  }

  private async change(): Promise<void> {
    const all = [...this.inodes.values()];
    const dir = this.pick([1, ...all.filter(({ mode }) => mode === DIR).map(({ ino }) => ino)]);
    const link = { dir, name: this.pick(NAMES) };
    const other = all.length === 0 ? undefined : this.pick(all);
    const kind = this.below(12);
    const isOfDirectory = all.some(({ mode, links: [first] }) =>
      mode === DIR && first?.dir === dir && first.name.equals(link.name));
    // Replacing directories as often as files would keep the tree flat.
    if (isOfDirectory && this.below(5) > 0) return this.change();
    if (kind < 5 || other === undefined) {
      // Over an existing file, this is a save by rename.
      const mode = this.pick([DIR, DIR, FILE, FILE, FILE, SYMLINK]);
      this.unlink(link);
      const made = inode(this.nextIno++, mode, [], { crtime: ++this.clock,
        mtime: this.clock * 1_000_000_000n, target: Buffer.from(mode === SYMLINK ? 'to' : '') });
      made.links.push(link);
      this.inodes.set(made.ino, made);
      this.changed.add(made.ino);
      if (mode === FILE) await this.rewrite(made);
      return;
    }
    this.changed.add(other.ino);
    if (kind < 7) {
      if (other.mode === FILE) await this.rewrite(other);
    } else if (kind === 7) {
      this.unlink(this.pick(other.links));
    } else if (!this.isInside(dir, other.ino)) {
      this.unlink(link);
      if (!this.inodes.has(other.ino)) return;
      // A rename, or a hard link.
      if (kind < 10 || other.mode === DIR) other.links.pop();
      other.links.push(link);
    }
  }

  private unlink({ dir, name }: InodeLine['links'][number]): void {
    for (const each of this.inodes.values()) {
      const at = each.links.findIndex((link) => link.dir === dir && link.name.equals(name));
      if (at < 0) continue;
      each.links.splice(at, 1);
      this.changed.add(each.ino);
      if (each.links.length > 0) return;
      this.inodes.delete(each.ino);
      if (each.mode === DIR) for (const child of NAMES) this.unlink({ dir: each.ino, name: child });
      return;
    }
  }

  /** Some versions are never copied, and some copies are lost. */
  private async rewrite(file: InodeLine): Promise<void> {
    const version = ++this.clock;
    const text = `contents ${version}`;
    Object.assign(file, { version, dataSeq: version, size: BigInt(text.length),
      mtime: version * 1_000_000_000n });
    if (this.below(4) === 0) return;
    const [segment] = await this.a.pack([this.a.near], text);
    file.xattrs = [recordOf(Number(version), segment, { mtimeNs: file.mtime })];
    if (this.below(8) === 0) this.a.near.objects.delete(`c/${segment.container}.00.tar`);
  }
}
