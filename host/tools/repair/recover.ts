/**
 * Fills the gaps of one inode from older copies, as far as live items confirm them.
 *
 * The meta_seq index says which version of the inode item is current. The other items have no such
 * witness. A version of one is known to be right *as of* its own seq; in a leaf of the fs tree, as
 * of the inode item in that leaf. A log leaf proves no more, because it lacks what other mounts
 * wrote. The version is current if every later version of the inode is accounted for, by a live log
 * tree or by another copy. What is restored without that proof is reported (xattrs, names) or
 * marked as less trusted (extents, see plan.ts).
 *
 *   conclusion                  evidence
 *   the inode is current        no gap may replace it, or the readable index has its meta_seq
 *   an item is current          its lost key has the same seq, or no later change is unknown
 *   an item was deleted         a deletion, or a later leaf of the fs tree that lacks it
 *   no xattr is missing         every id below `next_xattr_id` is found, or was deleted
 *   the user deleted the inode  a deletion, a current nlink of 0, or a whole index without it
 *   a lost inode still existed  a certain link, a certain index item, or a current inode
 *
 *   versions of the inode   v1 ──── v2 ──── v3 ──── v4 = index
 *   found in                old fs  (none)  old log live log
 *   proven since                            v3: items as of v1 may be outdated
 */
import { DATA_EXTENT_TYPE, DT_DIR, DT_REG, FS_ZONE, INODE_INDEX_DATA_SEQ_TYPE,
  INODE_INDEX_META_SEQ_TYPE, LINK_BACKREF_TYPE, XATTR_TYPE } from '../../core/format.js';
import type { Inode } from '../../core/format.js';
import { assert } from '../../observe/errors.js';
import { dtOfMode } from '../check/dir.js';
import type { Gap } from './gaps.js';
import type { Copy, History, Live } from './history.js';
import { inodeId, inodeOf } from './inode.js';
import type { Links } from './links.js';
import type { Plan, Trust } from './plan.js';
import type { Suspicion } from './suspect.js';
import { isEntryType, isStored, linkIds, linkOf, makeId, secondOfId, thirdOfId, typeOfId,
  typeRange } from './version.js';
import type { Id, Link, Version } from './version.js';

export interface Shared {
  plan: Plan;
  suspicion: Suspicion;
  links: Links;
  /** Items with a greater seq have not been merged into the fs tree. */
  mergedSeq: number;
  /** No committed item has a greater seq. */
  committedSeq: number;
}

/** A version of an item, known to have been current at seq `asOf`. */
interface Dated extends Version {
  asOf: number;
}

/** A version of the inode item. */
interface State {
  seq: number;
  inode: Inode;
}

/** With more missing xattr ids, any name counts as possibly lost. */
const MISSING_IDS_MAX = 1024;

const ofType = <V extends Version>(items: Iterable<V>, type: number): V[] =>
  [...items].filter((i) => typeOfId(i.id) === type);
const linksOf = ({ mode, nlink }: Inode): number =>
  (dtOfMode(mode) === DT_DIR ? Math.min(nlink, 1) : nlink);

export class InodeRecovery {
  /** The chosen version of each item, including backrefs that only copies have. */
  private readonly items = new Map<Id, Dated>();
  private readonly id: Id;
  private readonly gaps: Gap[];

  constructor(private readonly s: Shared, private readonly h: History) {
    this.id = inodeId(h.ino);
    this.gaps = s.suspicion.gapsOf(h);
    for (const item of h.live.values()) {
      const inode = item.log === null && item.isAdopted !== true ? this.merged() : undefined;
      const asOf = s.suspicion.isSuspect(h, item) ? Math.max(item.seq, inode?.seq ?? 0) : Infinity;
      this.items.set(item.id, { ...item, asOf });
    }
  }

  run(): void {
    const { h, s: { plan } } = this;
    if (this.gaps.length > 0) {
      plan.damaged.add(h.ino);
      plan.edits.dirty.add(h.ino);
      this.restore();
    }
    for (const id of new Set([...h.shown.keys(), ...this.items.keys()])) {
      const [old, item] = [h.shown.get(id), this.items.get(id)];
      if (isEntryType(typeOfId(id)) || (old?.value ?? null) === (item?.value ?? null)) continue;
      plan.edits.replace(isStored(old) ? old : undefined, isStored(item) ? item : undefined);
      plan.edits.dirty.add(h.ino);
      if (isStored(item)) plan.losses.recovered.add(h.ino);
    }
  }

  private restore(): void {
    const { h, s: { plan, suspicion, links } } = this;
    const index = suspicion.indexed(h, INODE_INDEX_META_SEQ_TYPE);
    const isIndexCertain = index === null ? suspicion.lackIndex.size === 0
      : !index.isSuspect || !suspicion.gapsAt(h, this.id).some((g) => g.log !== null);
    this.addCopies(isIndexCertain ? index?.seq : undefined);
    const item = this.items.get(this.id);
    const inode = inodeOf(item);
    const spares = this.spareLinks();
    const isCurrent = item?.asOf === Infinity || (isIndexCertain && index !== null
      && inode?.metaSeq === index.seq);
    const isUnlisted = isIndexCertain && index === null && !this.isLeftOver();
    // Inode numbers are never used again, so any deletion is final.
    if (item?.value === null || (isCurrent ? inode?.nlink === 0 : isUnlisted)) {
      this.forget();
      return;
    }
    if (!isCurrent && !(isIndexCertain && index !== null)) plan.mayBeDeleted.add(h.ino);
    if (index !== null) plan.leaked.delete(h.ino);
    // An old leaf also has files that were removed long ago.
    const isConfirmed = index !== null || h.live.has(this.id) || links.kept.has(h.ino)
      || (item?.seq ?? 0) > this.s.mergedSeq;
    if (item === undefined || inode === null || !isConfirmed) {
      this.items.delete(this.id);
      for (const link of spares) plan.noteName(link.link);
      const mayHaveExisted = index !== null || spares.length > 0;
      if (mayHaveExisted && !links.kept.has(h.ino)) plan.losses.add(h.ino, 'removed');
      for (const [id, i] of this.items) if (h.live.get(id)?.seq !== i.seq) this.items.delete(id);
      return;
    }
    if (!isCurrent) plan.losses.add(h.ino, 'outdated');
    const provenSeq = isCurrent ? this.provenSince({ seq: item.seq, inode }) : Infinity;
    if (isCurrent) this.judgeXattrs(inode, provenSeq);
    if (dtOfMode(inode.mode) === DT_REG) this.judgeExtents(inode, isCurrent, provenSeq);
    if (isCurrent) this.judgeLinks(provenSeq);
    const lacking = linksOf(inode) - (links.kept.get(h.ino)?.length ?? 0);
    for (const { link, asOf } of spares.slice(0, Math.max(0, lacking))) {
      plan.edits.link(link, true);
      if (isCurrent && asOf < provenSeq) this.doubtName();
      plan.uncounted.add(link.dir);
    }
  }

  /** Reports the links that a lost rename may have replaced. */
  private judgeLinks(provenSeq: number): void {
    const { links } = this.s;
    const isDoubtful = (link: Link): boolean => !links.isCertain(link)
      && (this.items.get(linkIds(link)[2])?.asOf ?? 0) < provenSeq;
    if (links.kept.get(this.h.ino)?.some(isDoubtful) === true) this.doubtName();
  }

  private doubtName(): void {
    this.s.plan.losses.add(this.h.ino, 'names');
    this.s.plan.misplaced.add(this.h.ino);
  }

  /** The inode item in the live fs tree. */
  private merged(): Live | undefined {
    return this.h.inodes.find((i) => i.log === null && i.isAdopted !== true);
  }

  /** Whether certain links contradict an index that does not list the inode. */
  private isLeftOver(): boolean {
    return this.s.links.kept.has(this.h.ino) && this.gaps.every((g) => g.log === null);
  }

  /** Removes what is left of an inode that the user has deleted. */
  private forget(): void {
    const { plan, links } = this.s;
    this.items.clear();
    plan.deleted.add(this.h.ino);
    for (const link of links.kept.get(this.h.ino) ?? []) plan.edits.link(link, false);
  }

  private inodeIn(copy: Copy): State | null {
    const item = copy.items.find((i) => i.id === this.id);
    const inode = inodeOf(item);
    return item === undefined || inode === null ? null : { seq: item.seq, inode };
  }

  /** All known versions of the inode item, newest first. */
  private states(): State[] {
    return [...this.h.copies.flatMap((c) => c.items.filter((i) => i.id === this.id)),
      ...this.h.inodes].flatMap((item) => {
      const inode = inodeOf(item);
      return inode === null ? [] : [{ seq: item.seq, inode }];
    }).sort((a, b) => b.seq - a.seq);
  }

  /** Old leaves of the fs tree that have the inode item, and so all items of that version. */
  private snapshots(): (State & Copy)[] {
    return this.h.copies.flatMap((copy) => {
      const state = copy.isMerged ? this.inodeIn(copy) : null;
      return state === null ? [] : [{ ...state, ...copy }];
    });
  }

  /** Takes the newest copy of each item in a gap. @param metaSeq of the current inode, if known */
  private addCopies(metaSeq: number | undefined): void {
    const { h, s } = this;
    // Anything newer than the current inode item belongs to a transaction that was abandoned.
    const lastSeq = this.states().find((st) => st.inode.metaSeq === metaSeq)?.seq ?? s.committedSeq;
    const isCommitted = (copy: Copy): boolean => copy.items.every((i) => i.seq <= lastSeq)
      && (this.inodeIn(copy)?.inode.metaSeq ?? 0) <= (metaSeq ?? Infinity);
    h.copies.splice(0, Infinity, ...h.copies.filter(isCommitted));
    const snapshots = this.snapshots()
      .map((c) => ({ ...c, ids: new Set(c.items.map((i) => i.id)) }));
    const wasDeleted = ({ id, seq }: Version): boolean => snapshots.some((c) =>
      c.seq > seq && c.span[0] <= id && id <= c.span[1] && !c.ids.has(id));
    for (const copy of h.copies) {
      const inodeSeq = copy.isMerged ? this.inodeIn(copy)?.seq ?? 0 : 0;
      for (const item of copy.items) {
        const { id, seq } = item;
        const gaps = s.suspicion.gapsAt(h, id).filter((g) => g.log === null
          || (seq <= g.log.lt.maxItemSeq && seq > s.mergedSeq) || g.seq === seq);
        if (gaps.length === 0 || wasDeleted(item)) continue;
        const isExact = s.suspicion.gapsAt(h, id).every((g) => (g.seq ?? Infinity) <= seq
          || (g.log === null && gaps.some((other) => other.log !== null && other.seq === seq)));
        const asOf = isExact ? Infinity : Math.max(seq, inodeSeq);
        const known = this.items.get(id);
        if (known === undefined || known.seq < seq) this.items.set(id, { ...item, asOf });
        else if (known.seq === seq) known.asOf = Math.max(known.asOf, asOf);
      }
    }
  }

  /** Links that only copies have, newest first. */
  private spareLinks(): { link: Link; asOf: number }[] {
    return ofType(this.items.values(), LINK_BACKREF_TYPE).sort((a, b) => b.seq - a.seq)
      .flatMap((item) => {
        const link = isStored(item) ? linkOf(item) : null;
        return link !== null && this.s.links.isUnknown(link) ? [{ link, asOf: item.asOf }] : [];
      });
  }

  /** The seq of the oldest version of the inode after which all changes are known. */
  private provenSince(current: State): number {
    const { h } = this;
    // The live log trees have all changes since any version that the live indexes mention.
    const logged = new Set(this.gaps.some((g) => g.log !== null) ? []
      : ofType(h.index.values(), INODE_INDEX_META_SEQ_TYPE).map((i) => secondOfId(i.id)));
    const [, lastXattr] = typeRange(FS_ZONE, h.ino, XATTR_TYPE);
    let later = current;
    for (const earlier of this.states()) {
      if (earlier.seq >= later.seq) continue;
      const { seq } = later;
      const hasChanges = h.copies.some((c) =>
        this.inodeIn(c)?.seq === seq && c.span[1] > lastXattr);
      if (!logged.has(earlier.inode.metaSeq)
          && !(hasChanges && this.isSuccessor(earlier.inode, later.inode))) break;
      later = earlier;
    }
    assert(later.seq <= current.seq, 'no version of an inode is newer than the current one');
    return later.seq;
  }

  /** Whether no version of the inode lies between two. */
  private isSuccessor(a: Inode, b: Inode): boolean {
    if (b.version - a.version === 1 && a.offlineBlocks === b.offlineBlocks) return true;
    const replacedAt = this.h.replacedAt.get(a.metaSeq) ?? -1;
    // Transactions of different mounts overlap, so the one that replaced `a` may be another's.
    return replacedAt >= b.metaSeq && ![...this.h.replacedAt].some(([metaSeq, at]) =>
      metaSeq !== a.metaSeq && metaSeq !== b.metaSeq && metaSeq <= replacedAt && at >= b.metaSeq);
  }

  /** Gaps of single items for which no version as new as the lost one was found. */
  private lostValues(type: number): Gap[] {
    return this.gaps.filter((g) => g.seq !== undefined && typeOfId(g.first) === type
      && (this.items.get(g.first)?.seq ?? -1) < g.seq);
  }

  /** Reports the xattrs that may be lost or outdated, by the hashes of their names. */
  private judgeXattrs(inode: Inode, provenSeq: number): void {
    const { h: { ino }, s: { plan } } = this;
    const xattrs = ofType(this.items.values(), XATTR_TYPE);
    const hashes = new Set([...this.lostValues(XATTR_TYPE).map((g) => g.first),
      ...xattrs.filter((x) => x.value !== null && x.asOf < provenSeq).map((x) => x.id)]
      .map(secondOfId));
    if (hashes.size > 0) plan.doubtXattrs(ino, (hash) => hashes.has(hash));
    const [first, last] = typeRange(FS_ZONE, ino, XATTR_TYPE);
    const gaps = this.gaps.filter((g) => g.seq === undefined && g.first <= last && g.last >= first);
    if (gaps.length === 0) return;
    if (this.h.omitsSuspectXattrs && (this.merged()?.seq ?? 0) < provenSeq) {
      plan.doubtXattrs(ino, () => true);
    }

    // Ids are handed out in sequence and never again, so those since a snapshot can be counted.
    const merged = gaps.some((g) => g.log === null) ? null : inodeOf(this.merged());
    const since = Math.max(merged?.nextXattrId ?? 0,
      ...this.snapshots().filter((c) => c.span[1] > last).map((c) => c.inode.nextXattrId));
    const found = new Set(xattrs.map((x) => thirdOfId(x.id)));
    const missing: number[] = [];
    for (let id = since; id < inode.nextXattrId && missing.length <= MISSING_IDS_MAX; id++) {
      if (!found.has(id) && this.h.omittedXattrs?.has(id) !== true) missing.push(id);
    }
    const mayLack = (id: Id): boolean =>
      gaps.some((g) => g.first <= id && id <= g.last && g.mayLack?.(id) !== false);
    if (missing.length === 0) return;
    plan.doubtXattrs(ino, (hash) => missing.length > MISSING_IDS_MAX
      || missing.some((id) => mayLack(makeId(FS_ZONE, ino, XATTR_TYPE, hash, id))));
  }

  private judgeExtents(inode: Inode, isCurrent: boolean, provenSeq: number): void {
    const { h, s: { plan, suspicion } } = this;
    const index = isCurrent ? null : suspicion.indexed(h, INODE_INDEX_DATA_SEQ_TYPE);
    if (index !== null && index.seq > inode.dataSeq) plan.obsolete.add(h.ino);
    if (this.lostValues(DATA_EXTENT_TYPE).length > 0) plan.withoutData.add(h.ino);
    const asOf = ofType(this.items.values(), DATA_EXTENT_TYPE)
      .reduce((least, e) => (e.value === null ? least : Math.min(least, e.asOf)), Infinity);
    // Every write, truncation and deletion replaces the data_seq index item.
    const hasSameData = index?.isSuspect === false && index.seq === inode.dataSeq;
    let trust: Trust = 'unverified';
    if (asOf >= provenSeq) trust = 'verified';
    else if (!isCurrent && !hasSameData) trust = 'suspect';
    else if (asOf >= inode.dataSeq) trust = 'sameData';
    plan.trust.set(h.ino, trust);
  }
}
