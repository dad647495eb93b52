/**
 * The items of the volume that a plan describes, in key order, as the source of `writeVolume`.
 *
 *   meta index | data index | totals of the references | each inode with its entries
 *
 * Invariant: memory does not depend on the size of a directory, which is read by three cursors.
 */
import {
  DIRENT_TYPE, DT_DIR, FS_ZONE, INODE_INDEX_DATA_SEQ_TYPE, INODE_INDEX_META_SEQ_TYPE,
  INODE_INDEX_ZONE, LINK_BACKREF_TYPE, READDIR_TYPE, XATTR_TOTL_ZONE, XattrTotlVal,
} from '../../../core/format.js';
import { InodeRec, decodeInode, encodeInode } from '../../../fs/inode_item.js';
import { TOTALS_ID } from '../../../observe/archive/stored.js';
import { assert } from '../../../observe/errors.js';
import { KEY_BYTES, KEY_TYPE, bytesAt, copyKey, makeKey, newKey, num }
  from '../../../tools/check/keys.js';
import type { Item } from '../../../tools/rewrite/tree.js';
import { viewOf } from '../../../util/bytes.js';
import type { Merge, RunRecord } from '../../../tools/rewrite/runs.js';
import { ITEM_VALUE, setProject } from './encode.js';
import { ENTRY, LINK, dirOfLink, firstLink, isDirectory, nextLink } from './head.js';
import type { OfflinePlan } from './plan.js';
import { INODES_PER_SEQ } from './plan.js';

const NO_VALUE = new Uint8Array(0);
const PROGRESS_INODES = 1 << 14;

export class PlanItems {
  private readonly key = newKey();
  private readonly item: Item = { key: new Uint8Array(this.key.buffer), seq: 1, value: NO_VALUE };
  private readonly inode = new InodeRec();

  /** @param onProgress gets the number of inodes that are written */
  constructor(private readonly plan: OfflinePlan,
    private readonly onProgress: (done: number) => void) {}

  *all(): Generator<Item> {
    yield* this.indexes();
    yield* this.totals();
    yield* this.inodes();
  }

  /** With the current key. */
  private itemOf(value: Uint8Array): Item {
    this.item.value = value;
    return this.item;
  }

  /** @param nr counts the written inodes */
  private metaSeqOf(nr: number): number {
    const { residue, writtenCount } = this.plan;
    return residue.seq - Math.floor((writtenCount - 1 - nr) / INODES_PER_SEQ);
  }

  private *indexes(): Generator<Item> {
    const { key, plan: { latest, dataIndex, omitted } } = this;
    let nr = 0;
    for (const merge = latest.merge(); merge.current !== undefined; merge.advance()) {
      const ino = merge.current.first;
      if (omitted.has(ino)) continue;
      makeKey(key, INODE_INDEX_ZONE, 0, INODE_INDEX_META_SEQ_TYPE, this.metaSeqOf(nr++), ino);
      yield this.itemOf(NO_VALUE);
    }

    for (const merge = dataIndex.merge(); merge.current !== undefined; merge.advance()) {
      const { first: dataSeq, second: ino } = merge.current;
      makeKey(key, INODE_INDEX_ZONE, 0, INODE_INDEX_DATA_SEQ_TYPE, dataSeq, ino);
      yield this.itemOf(NO_VALUE);
    }
  }

  private *totals(): Generator<Item> {
    const value = new Uint8Array(XattrTotlVal.size);
    for (const merge = this.plan.references.merge(); merge.current !== undefined;) {
      const { first: high, second: low } = merge.current;
      let bytes = 0n;
      let count = 0n;
      for (; merge.isAt(high, low); merge.advance()) {
        bytes += BigInt(merge.current.third);
        count++;
      }

      makeKey(this.key, XATTR_TOTL_ZONE, Number(TOTALS_ID), 0);
      this.setSecond(high, low);
      viewOf(value).setBigUint64(0, bytes, true);
      viewOf(value).setBigUint64(8, count, true);
      yield this.itemOf(value);
    }
  }

  private setSecond(high: number, low: number): void {
    this.key.setUint32(8, low, true);
    this.key.setUint32(12, high, true);
  }

  private *inodes(): Generator<Item> {
    const { key, plan } = this;
    const bodies = plan.bodies.merge();
    const [counted, byHash, byPosition] =
      [plan.byPosition.merge(), plan.byHash.merge(), plan.byPosition.merge()];

    let nr = 0;
    for (const heads = plan.latest.merge(); heads.current !== undefined; heads.advance()) {
      const head = heads.current;
      const ino = head.first;
      if (plan.omitted.has(ino)) continue;

      const body = bodies.seek(ino);
      assert(body?.second === head.second, 'a written inode has the body of its latest line');
      this.completeInode(head, body, counted, nr);

      let { at } = body;
      for (; at < body.end && (body.bytes[at + KEY_TYPE] as number) < DIRENT_TYPE;
        at += ITEM_VALUE + this.item.value.length) yield this.bodyItem(body, at);

      if (isDirectory(head)) yield* this.entries(ino, byHash, byPosition);
      for (let link = firstLink(head); link < head.end; link = nextLink(head, link)) {
        const entry = link + LINK.entry;
        const pos = num(head.view, entry + ENTRY.pos);
        makeKey(key, FS_ZONE, ino, LINK_BACKREF_TYPE, dirOfLink(head, link), pos);
        yield this.itemOf(bytesAt(head.view, entry, nextLink(head, link) - entry));
      }

      for (; at < body.end; at += ITEM_VALUE + this.item.value.length) {
        yield this.bodyItem(body, at);
      }
      if (++nr % PROGRESS_INODES === 0) this.onProgress(nr);
    }
    assert(nr === plan.writtenCount, 'the inodes that the plan has accepted are written');
  }

  private bodyItem({ view }: RunRecord, at: number): Item {
    copyKey(this.key, view, at);
    return this.itemOf(bytesAt(view, at + ITEM_VALUE, view.getUint16(at + KEY_BYTES, true)));
  }

  /** Sets the fields of the inode item that the encoder cannot know. */
  private completeInode(head: RunRecord, body: RunRecord, entries: Merge, nr: number): void {
    const { directories, o: { fmtVers } } = this.plan;
    const { view, at: item } = body;
    const length = view.getUint16(item + KEY_BYTES, true);
    const value = new DataView(view.buffer, view.byteOffset + item + ITEM_VALUE, length);
    const inode = decodeInode(value, length, fmtVers, head.first, this.inode);
    inode.metaSeq = this.metaSeqOf(nr);

    if (inode.isDir) {
      inode.nlink = 2;
      let size = 0;
      for (; this.nextEntry(entries, inode.ino); entries.advance()) {
        const { bytes, at, end, second: pos } = entries.current as RunRecord;
        size += end - at - ENTRY.name;
        inode.nextReaddirPos = pos + 1;
        if (bytes[at + ENTRY.type] === DT_DIR) inode.nlink++;
      }
      inode.size = size;
    } else if (!inode.isReg) {
      // Its line has no project id, so it inherits one, as it does on a mount.
      setProject(inode, directories.projectOf(dirOfLink(head, firstLink(head))));
    }
    encodeInode(value, fmtVers, inode);
  }

  /** Moves to the next entry of a written inode. @returns false at the end of the directory */
  private nextEntry(entries: Merge, dir: number): boolean {
    for (let entry; (entry = entries.seek(dir)) !== undefined; entries.advance()) {
      if (!this.plan.omitted.has(num(entry.view, entry.at))) return true;
    }
    return false;
  }

  private *entries(dir: number, byHash: Merge, byPosition: Merge): Generator<Item> {
    for (; this.nextEntry(byHash, dir); byHash.advance()) {
      const { view, at, end, second: high, third: low } = byHash.current as RunRecord;
      makeKey(this.key, FS_ZONE, dir, DIRENT_TYPE, 0, num(view, at + ENTRY.pos));
      this.setSecond(high, low);
      yield this.itemOf(bytesAt(view, at, end - at));
    }

    for (; this.nextEntry(byPosition, dir); byPosition.advance()) {
      const { view, at, end, second: pos } = byPosition.current as RunRecord;
      makeKey(this.key, FS_ZONE, dir, READDIR_TYPE, pos);
      yield this.itemOf(bytesAt(view, at, end - at));
    }
  }
}
