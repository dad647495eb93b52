/**
 * What the users of the simulation have written, and when: the contents, names and attributes of
 * every file and directory, and the rules of every policy. It knows nothing about the archive.
 *
 * Inode numbers change in a rebuild, so each file and directory has its own uid as identity.
 * Contents are lists of block ids. Blocks of zeros are left out, so that holes, unwritten blocks
 * and the padding of a tar member compare equal. Times are monotonic.
 */
import { hash } from 'node:crypto';
import type { SimCluster, SimNode } from '../sim_cluster.js';
import { isFile } from '../sim_cluster.js';

export const BLOCK = 4096;
export const NOTE = 'user.note';
const ZEROS = Buffer.alloc(BLOCK);

/** `NUMBER:HASH` for each block that is not zero. */
export type Blocks = readonly string[];

/** True from `fromMs` until before `untilMs`. */
interface Span {
  fromMs: number;
  untilMs: number;
}

/** The contents after one write. fallocate only adds a size and a data version. */
export interface Data {
  /** What was written. Rot in a file that has no copy yet adds an alternative. */
  good: Blocks[];
  /** What the data device has had instead, since the file was known to have a copy. */
  rotten: Blocks[];
  sizes: Set<number>;
  dataVersions: Set<bigint>;
  mtimeNs: bigint;
  /** 0 for contents that `resolve`, a crash or a recovery has brought. */
  writtenMs: number;
  /** The targets on which a command has shown a copy. */
  archivedOn: Set<string>;
  /** Limit 5: the online file has lost its record, and `ls` has shown no copy since. */
  isUnrecorded?: boolean;
  /** Limit 6: since when the file has been without the references to its containers. */
  unreferencedMs?: number | undefined;
}

export interface Version extends Span {
  data: Data;
}

export interface Attributes extends Span {
  /** `UID-OF-DIRECTORY/NAME` */
  links: string[];
  paths: string[];
  mode: number;
  gid: number;
  note: string | undefined;
}

export interface Entry {
  uid: number;
  /** Empty for a directory. */
  versions: Version[];
  attributes: Attributes[];
  /** null once it is deleted */
  node: SimNode | null;
  /** The file that an editor has renamed over this one. */
  savedAs?: { entry: Entry; link: string; atMs: number };
}

/** The targets of a policy, and those of its rules for `one/`, `pin/` and all other files. */
export interface Layout {
  targets: string[];
  one: string[];
  pin: string[];
  rest: string[];
}

export interface Placement {
  copies: string[];
  isReleasable: boolean;
}

const hashes = new WeakMap<Buffer, string>();

/** @returns no id for a block of zeros */
export function blockId(nr: number, bytes: Buffer): string[] {
  let digest = hashes.get(bytes);
  if (digest === undefined) {
    const padded = bytes.length === BLOCK ? bytes : Buffer.concat([bytes], BLOCK);
    hashes.set(bytes, digest = padded.equals(ZEROS) ? '' : hash('sha1', padded).slice(0, 12));
  }
  return digest === '' ? [] : [`${nr}:${digest}`];
}

export function blocksOf(node: SimNode): Blocks {
  return [...node.blocks].sort(([a], [b]) => a - b).flatMap(([nr, b]) => blockId(nr, b.bytes));
}

export function includes(alternatives: readonly Blocks[], blocks: Blocks): boolean {
  return alternatives.some((each) => each.join() === blocks.join());
}

export function since<T extends Span>(spans: readonly T[], ms: number): T[] {
  return spans.filter((span) => span.untilMs > ms);
}

export function dataOf(entry: Entry): Data {
  return (entry.versions.at(-1) as Version).data;
}

export function writtenBlocks(data: Data): Blocks {
  return data.good[0] as Blocks;
}

export function nameOf(entry: Entry): string {
  return `${JSON.stringify(entry.attributes.at(-1)?.paths[0])} (uid ${entry.uid})`;
}

export function linksOf(cluster: SimCluster, node: SimNode): string[] {
  return node.links.map(({ dirIno, name }) => `${cluster.nodes.get(dirIno)?.uid ?? -1}/${name}`);
}

/** Files and directories, without the root and the manager's state. */
export function userNodes(cluster: SimCluster): { path: string; node: SimNode }[] {
  return [...cluster.nodes.values()]
    .map((node) => ({ path: cluster.pathsOf(node.ino)[0] ?? '.', node }))
    .filter(({ path }) => !path.startsWith('.'));
}

export function userFiles(cluster: SimCluster): { path: string; node: SimNode }[] {
  return userNodes(cluster).filter(({ node }) => isFile(node));
}

/** The rules of the simulation's policy, evaluated without the manager. */
export function placementOf(layout: Layout, paths: readonly string[]): Placement {
  const tops = paths.map((path) => (path.includes('/') ? path.split('/')[0] : ''));
  const copies = tops.flatMap((top) =>
    (top === 'tmp' ? [] : top === 'one' || top === 'pin' ? layout[top] : layout.rest));
  return { copies: [...new Set(copies)], isReleasable: copies.length > 0 && !tops.includes('pin') };
}

export class History {
  readonly entries = new Map<number, Entry>();
  /** The files that have had each block. */
  readonly owners = new Map<string, Set<Entry>>();
  private readonly layouts: (Span & { layout: Layout })[] = [];
  private readonly seenVersions = new Map<Entry, bigint>();
  private lastUid = 0;

  constructor(private readonly nowMs: () => number) {}

  get layout(): Layout {
    return this.layouts.at(-1)?.layout as Layout;
  }

  set layout(layout: Layout) {
    this.append(this.layouts, { layout });
  }

  /** The regular files that exist. */
  get files(): (Entry & { node: SimNode })[] {
    return [...this.entries.values()].filter((entry): entry is Entry & { node: SimNode } =>
      entry.node !== null && isFile(entry.node));
  }

  newUid(): number {
    return ++this.lastUid;
  }

  of(node: SimNode): Entry {
    return this.entries.get(node.uid) as Entry;
  }

  /** Every rule that a file can have been under: its names and the policies since these times. */
  placements(entry: Entry, namesMs: number, policyMs = namesMs): Placement[] {
    return since(this.layouts, policyMs).flatMap(({ layout }) =>
      since(entry.attributes, namesMs).map(({ paths }) => placementOf(layout, paths)));
  }

  placement(entry: Entry): Placement {
    return placementOf(this.layout, entry.attributes.at(-1)?.paths ?? []);
  }

  /**
   * Records what has changed in the volume.
   * @param isRollback after a crash or a recovery, which bring earlier contents back
   */
  observe(cluster: SimCluster, isRollback = false): void {
    const present = new Set<Entry>();
    for (const { node } of userNodes(cluster)) {
      const entry = this.entries.get(node.uid)
        ?? { uid: node.uid, versions: [], attributes: [], node };
      this.entries.set(node.uid, entry);
      present.add(entry);
      this.observeAttributes(entry, cluster, node);
      if (isFile(node) && isRollback) this.observeRollback(entry, node);
      else if (isFile(node)) this.observeWrite(entry, node);
      this.seenVersions.set(entry, node.dataVersion);
      entry.node = node;
    }
    for (const entry of this.entries.values()) {
      if (present.has(entry) || entry.node === null) continue;
      entry.node = null;
      this.close(entry.versions);
      this.close(entry.attributes);
    }
  }

  /** The bytes of a file have changed without a write. */
  noteRot(node: SimNode): void {
    const entry = this.of(node);
    const data = dataOf(entry);
    const blocks = blocksOf(node);
    if (includes([...data.good, ...data.rotten], blocks)) return;
    (data.archivedOn.size > 0 ? data.rotten : data.good).push(blocks);
    this.own(entry, blocks);
  }

  /**
   * The copies on a forgotten target no longer count for a file whose rule asks for no new one.
   * Corruption from before then must still be reported, because `forget` compares the file first.
   */
  noteForgotten(target: string): void {
    for (const entry of this.files) {
      const data = dataOf(entry);
      const isIntact = includes(data.good, blocksOf(entry.node));
      if (isIntact && this.placement(entry).copies.length === 0) data.archivedOn.delete(target);
    }
  }

  noteLostRecord(node: SimNode): void {
    dataOf(this.of(node)).isUnrecorded = true;
  }

  /** Limit 5: a file without a record is copied as it is, with its corruption. */
  noteCopied(blocks: Blocks): void {
    for (const data of [...this.owners.get(blocks[0] ?? '') ?? []].map(dataOf)) {
      const has = (contents: Blocks): boolean => blocks.every((id) => contents.includes(id));
      if (data.isUnrecorded !== true || data.good.some(has)) continue;
      data.good.push(...data.rotten.filter(has));
      data.rotten = data.rotten.filter((contents) => !has(contents));
    }
  }

  /** The administrator has declared the file's present bytes to be right. */
  noteResolved(node: SimNode): void {
    this.addData(this.of(node), node);
    this.seenVersions.set(this.of(node), node.dataVersion);
  }

  private observeAttributes(entry: Entry, cluster: SimCluster, node: SimNode): void {
    const now = {
      links: linksOf(cluster, node), paths: cluster.pathsOf(node.ino), mode: node.mode,
      gid: node.gid, note: node.xattrs.get(NOTE)?.toString('hex'),
    };
    const last = entry.attributes.at(-1);
    const isSame = last?.untilMs === Infinity && last.mode === now.mode && last.gid === now.gid &&
      last.note === now.note && last.links.join() === now.links.join() &&
      last.paths.join() === now.paths.join();
    if (!isSame) this.append(entry.attributes, now);
  }

  private observeWrite(entry: Entry, node: SimNode): void {
    if (this.seenVersions.get(entry) === node.dataVersion) return;
    const data = entry.versions.at(-1)?.data;
    if (data?.mtimeNs === node.mtimeNs &&
      includes([...data.good, ...data.rotten], blocksOf(node))) {
      data.sizes.add(node.size);
      data.dataVersions.add(node.dataVersion);
    } else {
      this.addData(entry, node, this.nowMs());
    }
  }

  private observeRollback(entry: Entry, node: SimNode): void {
    // Two writes can have one mtime, and a restored file can get the data version of the other.
    const alike = entry.versions.filter(({ data }) => data.mtimeNs === node.mtimeNs &&
      data.dataVersions.has(node.dataVersion) && data.sizes.has(node.size));
    // The two sides of a resolved conflict differ only in their bytes.
    const earlier = alike.findLast(({ data }) => includes(data.good, blocksOf(node)))
      ?? alike.at(-1);
    if (earlier === undefined) {
      this.addData(entry, node);
      return;
    }
    if (entry.node === null || earlier.data !== dataOf(entry)) {
      this.append(entry.versions, { data: earlier.data });
    }
    // An overwrite that the crash has cut short.
    this.noteRot(node);
  }

  private addData(entry: Entry, node: SimNode, writtenMs = 0): void {
    const blocks = blocksOf(node);
    const data: Data = {
      good: [blocks], rotten: [], sizes: new Set([node.size]), mtimeNs: node.mtimeNs,
      dataVersions: new Set([node.dataVersion]), archivedOn: new Set(), writtenMs,
    };
    this.append(entry.versions, { data });
    this.own(entry, blocks);
  }

  private own(entry: Entry, blocks: Blocks): void {
    for (const id of blocks) this.owners.set(id, (this.owners.get(id) ?? new Set()).add(entry));
  }

  private append<T>(spans: (Span & T)[], value: T): void {
    this.close(spans);
    spans.push({ ...value, fromMs: this.nowMs(), untilMs: Infinity });
  }

  private close(spans: readonly Span[]): void {
    const last = spans.at(-1);
    if (last?.untilMs === Infinity) last.untilMs = this.nowMs();
  }
}
