/**
 * Makes each dirty inode consistent with its items, and the directory tree a tree again.
 *
 * Settling one inode can change the links of others, which makes them dirty. Rounds repeat until
 * none is left. Each round reads only the leaves of its inodes.
 */
import { DATA_EXTENT_TYPE, DIRENT_FIRST_POS, DIRENT_TYPE, DT_DIR, DT_LNK, DT_REG, DataExtentVal,
  FS_ZONE, INO_FLAG_RETENTION, INO_FLAG_TRUNCATE, ROOT_INO, SEF_OFFLINE, SYMLINK_MAX_SIZE }
  from '../../core/format.js';
import type { Inode, Timespec } from '../../core/format.js';
import type { Device } from '../../env/device.js';
import { assert } from '../../observe/errors.js';
import { viewOf } from '../../util/bytes.js';
import type { Parents } from '../check/dir.js';
import { CHUNK_BYTES } from '../check/inode.js';
import { num } from '../check/keys.js';
import { ACCESS_ACL, OTHERS, restrictAccess } from './access.js';
import { STATE_DIR } from '../../observe/archive/state_dir.js';
import { currentRecords, hasArchivedBytes, isLedger } from './archived.js';
import { blocksOfSize, countBlocks, dataRuns, isArchived, judgeData } from './file_data.js';
import type { DataFacts } from './file_data.js';
import { extentOf, inodeId, inodeValue } from './inode.js';
import { ambiguous, removedInode } from './losses.js';
import { pathsOf } from './names.js';
import { loadNodes } from './node.js';
import type { Node } from './node.js';
import type { Plan } from './plan.js';
import { dirOfId, linkIn, linkOf, makeId, secondOfId, typeRange } from './version.js';
import type { Link, Stored } from './version.js';
import { groupXattrs, settleXattrs, valueOfParts } from './xattrs.js';
import type { Xattrs } from './xattrs.js';

const NEW_DIR_MODE = 0o040700;
const LOST_FOUND = 'lost+found';
/** A round settles one more level of missing directories, so this is beyond any real depth. */
const ROUNDS_MAX = 4096;
/** Offset of the padding in the value of an extent. */
const EXTENT_PADDING = 9;
const NSEC_MAX = 999_999_999;

export interface SettleOptions extends DataFacts {
  /** The parent of each directory in the readable leaves. */
  parents: Parents;
  now: Timespec;
  /** An unused inode number. */
  lostFoundIno: number;
  /** Files with unproven extents keep their names. */
  keepsUnverified: boolean;
  /** Inodes keep owners, modes and ACLs that may be outdated. */
  keepsPermissions: boolean;
  /** Read only to verify files against their archive records. */
  data: Device;
}

export class Settler {
  /** The directories among the settled inodes. */
  readonly dirs = new Set<number>();
  /** The parents of the settled directories. */
  private readonly parents = new Map<number, number>();
  /** Inodes without a name, and their types. */
  private readonly homeless = new Map<number, number>();
  /** Inodes that lose all names: directories that close a loop, and unverified files. */
  private readonly evicted = new Set<number>();
  private readonly seen = new Set<number>();
  private hasArchive: boolean | undefined;

  constructor(private readonly plan: Plan, private readonly o: SettleOptions) {}

  /** @throws REPAIR_AMBIGUOUS (EUCLEAN) */
  run(): void {
    const { plan, plan: { edits } } = this;
    edits.dirty.add(ROOT_INO);
    for (const ino of plan.losses.kinds.keys()) {
      if (plan.losses.has(ino, 'xattrs', 'outdated')) edits.dirty.add(ino);
    }
    for (let round = 0; edits.dirty.size > 0; round++) {
      if (round === ROUNDS_MAX) throw ambiguous('the directory entries contradict each other');
      const nodes = loadNodes(edits, [...edits.dirty]);
      edits.dirty.clear();
      if (round === 0) this.judge(nodes);
      for (const node of nodes) this.settle(node);
      if (edits.dirty.size === 0) this.breakLoops();
      if (edits.dirty.size === 0 && this.homeless.size > 0) this.adoptHomeless();
    }
    for (const ino of plan.losses.kinds.keys()) plan.losses.recovered.delete(ino);
    assert(this.homeless.size === 0, 'every inode that stays has a name');
  }

  /** Finds the losses that only the state before any correction shows. */
  private judge(nodes: readonly Node[]): void {
    const { plan } = this;
    const rivals = judgeData(plan, nodes, this.o);
    if (rivals !== null) {
      const paths = pathsOf(plan, rivals, this.o.parents);
      const [a, b] = rivals.map((ino) => `'${paths.get(ino)?.[0]?.toString() ?? ''}' `
        + `(inode ${ino})`);
      throw ambiguous(`${a} and ${b} map the same data block, and nothing shows whose data it has; `
        + 'mount the volume, delete the file with the wrong contents, and repair again');
    }
    for (const { ino, inode, dt, links, entries } of nodes) {
      if (inode === null || inode.nlink === 0) continue;
      if (!plan.damaged.has(ino) && plan.trees.scannedAtSeq === null) continue;
      const isShort = dt === DT_DIR ? entries.nameBytes !== inode.size
        : links.length > 0 && links.length !== inode.nlink;
      if (isShort) plan.losses.add(ino, 'names');
    }
  }

  private settle(node: Node): void {
    const { plan } = this;
    const { ino } = node;
    if (!this.seen.has(ino)) for (const link of node.links) plan.noteName(link);
    // These are dropped below, perhaps before the inodes that they name are loaded.
    for (const link of node.strays) plan.noteName(link);
    this.seen.add(ino);
    this.homeless.delete(ino);
    this.parents.delete(ino);
    if (node.invalid.length > 0) {
      this.dropInvalid(node);
      return;
    }
    const inode = node.inode ?? this.invent(node);
    const dt = node.dt ?? DT_DIR;
    if (inode === null) {
      this.remove(node, node.item !== undefined || node.links.length + node.extents.length > 0);
      return;
    }
    const isUnlinked = node.links.length === 0 && ino !== ROOT_INO;
    if (isUnlinked && node.entries.nr === 0 && (inode.nlink === 0 || plan.leaked.has(ino))) {
      this.remove(node, false);
      return;
    }
    const fields = this.contents(node, inode, dt);
    if (fields === null) {
      if (node.inode != null && !plan.damaged.has(ino)) {
        const acl = groupXattrs(node.xattrs, plan.trees.sb.fmtVers).valid.get(ACCESS_ACL) ?? [];
        plan.losses.permissions.set(ino, removedInode(inode, valueOfParts(acl)));
      }
      this.remove(node, true);
      return;
    }
    if (isUnlinked) this.homeless.set(ino, dt);
    if (dt === DT_DIR) this.dirs.add(ino);
    this.relink(node, dt);
    const { xattrs, nextXattrId } = settleXattrs(plan, node, inode);
    if (dt === DT_REG) this.noteArchivePart(ino, inode, xattrs);
    this.update(node, {
      ...inode, ...fields, nextXattrId,
      ...this.o.keepsPermissions ? {} : restrictAccess(plan, ino, inode, dt, xattrs),
      nlink: dt === DT_DIR ? 2 + node.entries.subdirs : Math.max(1, node.links.length),
    });
  }

  /** Recognizes a ledger without its path, and a file that may have lost its archive record. */
  private noteArchivePart(ino: number, inode: Inode, xattrs: Xattrs): void {
    const { losses } = this.plan;
    const mayLackRecord = losses.has(ino, 'xattrs') ? inode.onlineBlocks + inode.offlineBlocks > 0
      : losses.has(ino, 'outdated') && inode.offlineBlocks > 0;
    if (isLedger(xattrs)) losses.archiveParts.set(ino, 'ledger');
    else if (mayLackRecord && currentRecords(xattrs, inode).length === 0
        && (this.hasArchive ??= this.entriesOf(ROOT_INO, STATE_DIR).has(STATE_DIR))) {
      losses.archiveParts.set(ino, 'record');
    }
  }

  /** Removes entry items that contradict their keys, and restores the links that are valid. */
  private dropInvalid({ ino, invalid }: Node): void {
    const { edits } = this.plan;
    edits.dirty.add(ino);
    for (const item of invalid) edits.replace(item, undefined);
    for (const { id, value } of invalid) {
      const link = linkIn(dirOfId(id), value);
      const target = num(viewOf(value), 0);
      if (link !== null) edits.link(link, true);
      else if (target > 0 && Number.isSafeInteger(target)) edits.dirty.add(target);
    }
  }

  /** A directory consists of its entries, so only its attributes need to be made up. */
  private invent({ ino, entries, links }: Node): Inode | null {
    if (ino !== ROOT_INO && entries.nr === 0 && !links.some((l) => l.dt === DT_DIR)) return null;
    const { now } = this.o;
    const { edits: { seq }, losses } = this.plan;
    if (ino !== this.o.lostFoundIno) {
      losses.kinds.delete(ino);
      losses.add(ino, 'attributes');
    }
    return {
      size: 0, metaSeq: seq, dataSeq: seq, dataVersion: 0, onlineBlocks: 0, offlineBlocks: 0,
      nextReaddirPos: DIRENT_FIRST_POS, nextXattrId: 0, version: 0, nlink: 2, uid: 0, gid: 0,
      mode: NEW_DIR_MODE, rdev: 0, flags: 0, atime: now, ctime: now, mtime: now, crtime: now,
      proj: 0,
    };
  }

  private remove(node: Node, isLoss: boolean): void {
    const { edits, losses } = this.plan;
    for (const item of [node.item, ...node.xattrs, ...node.chunks, ...node.extents]) {
      edits.replace(item, undefined);
    }
    if (node.omitted !== undefined) edits.removeXattrs(node.ino);
    for (const link of [...node.links, ...node.strays]) edits.link(link, false);
    losses.recovered.delete(node.ino);
    if (isLoss) losses.add(node.ino, 'removed');
  }

  /** Keeps the items that suit the file type. @returns null if the contents are lost */
  private contents(node: Node, inode: Inode, dt: number): Partial<Inode> | null {
    const foreign = [...dt === DT_REG ? [] : node.extents, ...dt === DT_LNK ? [] : node.chunks];
    for (const item of foreign) this.plan.edits.replace(item, undefined);
    if (dt === DT_REG) return this.fileData(node, inode);
    const none = { onlineBlocks: 0, offlineBlocks: 0, flags: inode.flags & INO_FLAG_TRUNCATE };
    if (dt === DT_LNK) return isWholeTarget(node.chunks, inode) ? none : null;
    if (dt !== DT_DIR) return { ...none, size: 0 };
    const { nameBytes, nextPos } = node.entries;
    return { ...none, size: nameBytes, nextReaddirPos: Math.max(inode.nextReaddirPos, nextPos) };
  }

  private fileData(node: Node, inode: Inode): Partial<Inode> | null {
    const { edits, losses, withoutData, unproven, obsolete, trees } = this.plan;
    const retention = trees.sb.fmtVers >= 2 ? INO_FLAG_RETENTION : 0;
    const flags = inode.flags & (INO_FLAG_TRUNCATE | retention);
    if (obsolete.has(node.ino)) return null;
    if (unproven.delete(node.ino) && !withoutData.has(node.ino)) this.isolate(node, inode);
    if (!withoutData.delete(node.ino)) {
      for (const item of node.extents) {
        const value = item.value.slice().fill(0, EXTENT_PADDING);
        if (Buffer.compare(value, item.value) !== 0) edits.replace(item, { ...item, value });
      }
      const { online, offline } = countBlocks(node.extents.map(extentOf));
      return { flags, onlineBlocks: online, offlineBlocks: offline };
    }
    const hadNoData = blocksOfSize(inode) === 0 || inode.onlineBlocks + inode.offlineBlocks === 0
      && countBlocks(node.extents.map(extentOf)).online === 0;
    if (!hadNoData && !isArchived(node, inode, this.o)) return null;
    for (const item of node.extents) edits.replace(item, undefined);
    if (hadNoData) return { flags, onlineBlocks: 0, offlineBlocks: 0 };
    const value = new Uint8Array(DataExtentVal.size);
    DataExtentVal.write(viewOf(value), 0, { blkno: 0, flags: SEF_OFFLINE });
    let offlineBlocks = 0;
    for (const { start, len } of dataRuns(this.plan, node, inode)) {
      const id = makeId(FS_ZONE, node.ino, DATA_EXTENT_TYPE, start + len - 1, len);
      edits.set({ id, seq: edits.seq, value });
      offlineBlocks += len;
    }

    const isChanged = inode.onlineBlocks > 0 || inode.offlineBlocks !== offlineBlocks;
    if (isChanged) losses.add(node.ino, 'offline');
    return { flags, onlineBlocks: 0, offlineBlocks };
  }

  /** Keeps users from reading blocks that may be another file's, without destroying any data. */
  private isolate(node: Node, inode: Inode): void {
    const { keepsUnverified, data } = this.o;
    const { valid } = groupXattrs(node.xattrs, this.plan.trees.sb.fmtVers);
    if (hasArchivedBytes(data, inode, valid, node.extents.map(extentOf))) return;
    if (!keepsUnverified && isArchived(node, inode, this.o)) {
      this.plan.withoutData.add(node.ino);
      return;
    }
    this.plan.losses.add(node.ino, 'unverified');
    if (!keepsUnverified) this.evicted.add(node.ino);
  }

  /** Drops the links that cannot stay, and corrects the types in the others. */
  private relink(node: Node, dt: number): void {
    const { edits, losses } = this.plan;
    const links = [...node.links].sort((a, b) => b.seq - a.seq);
    const isCut = node.ino === ROOT_INO || this.evicted.delete(node.ino);
    const kept = links.splice(0, isCut ? 0 : dt === DT_DIR ? 1 : Infinity);
    for (const link of [...links, ...node.strays]) {
      edits.link(link, false);
      if (!isCut || link.ino !== node.ino) losses.add(link.ino, 'names');
    }
    for (const link of kept) if (link.dt !== dt) edits.link({ ...link, dt }, true);
    if (dt === DT_DIR && kept[0] !== undefined) this.parents.set(node.ino, kept[0].dir);
  }

  /** Stores an inode. A changed one gets a new meta_seq, so that archive agents see it. */
  private update(node: Node, inode: Inode): void {
    const { edits, trees: { sb } } = this.plan;
    const valid = (t: Timespec): Timespec => ({ ...t, nsec: Math.min(t.nsec, NSEC_MAX) });
    const fixed = {
      ...inode, atime: valid(inode.atime), ctime: valid(inode.ctime), mtime: valid(inode.mtime),
      crtime: valid(inode.crtime),
    };
    const old = node.item?.value ?? new Uint8Array(0);
    // An archive agent must also see an inode that may have lost its records.
    const isSame = old.length > 0 && this.plan.losses.kinds.get(node.ino)?.has('xattrs') !== true
      && Buffer.compare(old, inodeValue(fixed, sb.fmtVers).subarray(0, old.length)) === 0;
    // The root's item is always new, so that a later scan prefers this tree to the damaged one.
    const seq = isSame && node.ino !== ROOT_INO ? node.item?.seq ?? 0 : edits.seq;
    edits.replace(node.item, {
      id: inodeId(node.ino), seq,
      value: isSame ? old : inodeValue({ ...fixed, metaSeq: edits.seq }, sb.fmtVers),
    });
  }

  /** Cuts each loop of directories at one of its members. */
  private breakLoops(): void {
    const parentOf = (ino: number): number | undefined =>
      (this.seen.has(ino) ? this.parents : this.o.parents).get(ino);
    const done = new Set<number>();
    for (const start of this.seen) {
      const path = new Set<number>();
      let at: number | undefined = start;
      for (; at !== undefined && !done.has(at) && !path.has(at); at = parentOf(at)) {
        path.add(at);
      }
      for (const ino of path) done.add(ino);
      if (at === undefined || !path.has(at)) continue;
      this.evicted.add(at);
      this.plan.edits.dirty.add(at);
    }
  }

  /** The entries whose names start with `prefix`. The directory may have millions of others. */
  private entriesOf(dir: number, prefix: string): Map<string, Link> {
    const entries = new Map<string, Link>();
    for (const item of this.plan.edits.within([typeRange(FS_ZONE, dir, DIRENT_TYPE)])) {
      const link = linkOf(item);
      const name = link?.name.toString('latin1') ?? '';
      if (link !== null && name.startsWith(prefix)) entries.set(name, link);
    }
    return entries;
  }

  private nextPosOf(dir: number): number {
    return loadNodes(this.plan.edits, [dir])[0]?.inode?.nextReaddirPos ?? DIRENT_FIRST_POS;
  }

  /** Finds or creates `lost+found`. One that other users than root can enter is not used. */
  private lostFound(): Link {
    const { edits } = this.plan;
    const entries = this.entriesOf(ROOT_INO, LOST_FOUND);
    for (let n = 0; ; n++) {
      const name = n === 0 ? LOST_FOUND : `${LOST_FOUND}.${n}`;
      const found = entries.get(name);
      const inode = found?.dt === DT_DIR ? loadNodes(edits, [found.ino])[0]?.inode : null;
      if (found !== undefined && inode?.uid === 0 && (inode.mode & OTHERS) === 0) return found;
      if (found !== undefined) continue;
      const link = {
        dir: ROOT_INO, ino: this.o.lostFoundIno, pos: this.nextPosOf(ROOT_INO), dt: DT_DIR,
        name: Buffer.from(name),
      };
      edits.link(link, true);
      return link;
    }
  }

  private adoptHomeless(): void {
    const { edits, losses } = this.plan;
    const home = this.lostFound();
    const taken = this.entriesOf(home.ino, '#');
    let pos = this.nextPosOf(home.ino);
    for (const [ino, dt] of this.homeless) {
      let name = `#${ino}`;
      while (taken.has(name)) name += '_';
      edits.link({ dir: home.ino, ino, pos: pos++, dt, name: Buffer.from(name) }, true);
      if (!losses.has(ino, 'unverified')) losses.add(ino, 'lost+found');
      losses.newPaths.set(ino, `/${home.name.toString()}/${name}`);
    }
  }
}

function isWholeTarget(chunks: readonly Stored[], { size }: Inode): boolean {
  const bytes = Number(size);
  return bytes <= SYMLINK_MAX_SIZE && chunks.length === Math.ceil(bytes / CHUNK_BYTES)
    && chunks.at(-1)?.value.at(-1) === 0 && chunks.every(({ id, value }, i) =>
    secondOfId(id) === i && value.length === Math.min(CHUNK_BYTES, bytes - i * CHUNK_BYTES));
}
