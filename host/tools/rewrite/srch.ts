/**
 * Writes search entries into log files, as a mount does when xattrs are created.
 *
 * Entries arrive in inode order. Mounts routinely sort log files, so sorting is left to them. A
 * file is closed when it reaches the server's block limit for log files. Spec: srch.md 2 and 3,
 * format.md 13.
 */
import {
  BLOCK_LG_SIZE, BLOCK_MAGIC_SRCH_BLOCK, BLOCK_MAGIC_SRCH_PARENT, BlockRef, SRCH_BLOCK_SAFE_BYTES,
  SRCH_LOG_BLOCK_LIMIT, SRCH_LOG_TYPE, SRCH_ZONE, SrchBlock, SrchEntry, SrchFile, SrchParent,
} from '../../core/format.js';
import type { BtreeRoot } from '../../core/format.js';
import { keyBytes, makeKey } from '../../core/keys.js';
import type { BlockOut } from './out.js';
import { TreeBuilder } from './tree.js';

const ZERO: SrchEntry = { hash: 0n, ino: 0n, id: 0n };
const FIELDS = ['hash', 'ino', 'id'] as const;

function isBefore(a: SrchEntry, b: SrchEntry): boolean {
  const field = FIELDS.find((f) => a[f] !== b[f]);
  return field !== undefined && a[field] < b[field];
}

function least(a: SrchEntry, b: SrchEntry): SrchEntry {
  return isBefore(b, a) ? b : a;
}

function greatest(a: SrchEntry, b: SrchEntry): SrchEntry {
  return isBefore(a, b) ? b : a;
}

/** A leaf that takes entries in any order. */
class Leaf {
  readonly block = new Uint8Array(BLOCK_LG_SIZE);
  readonly view = new DataView(this.block.buffer);
  first: SrchEntry;
  last: SrchEntry;
  nr = 0;
  private tail = ZERO;
  private bytes = 0;

  constructor(entry: SrchEntry) {
    this.first = entry;
    this.last = entry;
  }

  get isFull(): boolean {
    return this.bytes > SRCH_BLOCK_SAFE_BYTES;
  }

  add(entry: SrchEntry): void {
    const start = SrchBlock.size + this.bytes;
    let at = start + 2;
    let lengths = 0;
    FIELDS.forEach((field, i) => {
      const d = BigInt.asIntN(64, entry[field] - this.tail[field]);
      let z = BigInt.asUintN(64, (d << 1n) ^ (d >> 63n));
      let n = 0;
      for (; z !== 0n; z >>= 8n) {
        this.block[at++] = Number(z & 0xffn);
        n++;
      }
      lengths |= n << (4 * i);
    });
    this.view.setUint16(start, lengths, true);
    this.bytes = at - SrchBlock.size;
    this.nr++;
    this.tail = entry;
    this.first = least(this.first, entry);
    this.last = greatest(this.last, entry);
  }

  close(): Uint8Array {
    const { view: v } = this;
    SrchEntry.write(v, 32, this.first);
    SrchEntry.write(v, 56, this.last);
    SrchEntry.write(v, 80, this.tail);
    v.setUint32(104, this.nr, true);
    v.setUint32(108, this.bytes, true);
    return this.block;
  }
}

export class SrchBuilder {
  private readonly files: SrchFile[] = [];
  private leaf: Leaf | null = null;
  /** Closed leaves of the open file. */
  private refs: BlockRef[] = [];
  private entries = 0;
  private first = ZERO;
  private last = ZERO;

  constructor(private readonly out: BlockOut) {}

  add(entry: SrchEntry): void {
    if (this.leaf?.isFull === true) this.closeLeaf();
    if (this.refs.length === SRCH_LOG_BLOCK_LIMIT) this.closeFile();
    this.leaf ??= new Leaf(entry);
    this.leaf.add(entry);
  }

  /** @returns the tree of the files */
  finish(): BtreeRoot {
    this.closeLeaf();
    this.closeFile();
    const tree = new TreeBuilder(this.out);
    for (const file of this.files) {
      const value = new Uint8Array(SrchFile.size);
      SrchFile.write(new DataView(value.buffer), 0, file);
      const key = makeKey({ zone: SRCH_ZONE, type: SRCH_LOG_TYPE, second: BigInt(file.ref.blkno) });
      tree.add({ key: keyBytes(key), seq: 0, value });
    }
    return tree.finish();
  }

  private closeLeaf(): void {
    const { leaf } = this;
    if (leaf === null) return;
    const isFirst = this.refs.length === 0;
    this.first = isFirst ? leaf.first : least(this.first, leaf.first);
    this.last = isFirst ? leaf.last : greatest(this.last, leaf.last);
    this.entries += leaf.nr;
    this.refs.push(this.out.add(leaf.close(), BLOCK_MAGIC_SRCH_BLOCK));
    this.leaf = null;
  }

  private closeFile(): void {
    const { refs } = this;
    let [ref] = refs;
    if (ref === undefined) return;
    if (refs.length > 1) {
      const parent = new Uint8Array(BLOCK_LG_SIZE);
      const v = new DataView(parent.buffer);
      refs.forEach((r, i) => { BlockRef.write(v, SrchParent.size + i * BlockRef.size, r); });
      ref = this.out.add(parent, BLOCK_MAGIC_SRCH_PARENT);
    }
    this.files.push({
      first: this.first, last: this.last, ref, blocks: refs.length, entries: this.entries,
      height: refs.length > 1 ? 2 : 1,
    });
    this.refs = [];
    this.entries = 0;
  }
}
