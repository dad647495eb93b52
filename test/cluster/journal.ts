/**
 * What the log trees hold of each mount's changes, read from the devices.
 *
 * Whenever a server starts to write a super block, its log trees are read from the device. They
 * identify the last transaction that each mount committed while it was alive, and the last step
 * that has reached its log tree, by a commit or by recovery. The observer stamps every stored inode
 * with its step for that (observe.ts). This only says where the surviving prefix ends; the model
 * decides whether it may end there. Source: server.md 4.3, forest.md 1.
 */
import { FS_ZONE, INODE_TYPE } from '../../host/core/constants.js';
import type { BtreeRoot } from '../../host/core/format.js';
import {
  LOG_TREES_FINALIZED, LOG_TREES_ZONE, LogTrees, NetRoots, SUPER_BLKNO, SuperBlock,
} from '../../host/core/format.js';
import type { TreeItem } from '../../host/disk/tree.js';
import { makeWalker } from '../../host/disk/tree.js';
import { InodeRec, decodeInode } from '../../host/fs/inode_item.js';
import { viewOf } from '../../host/util/bytes.js';
import type { SimDevice } from '../lib/sim_device.js';
import { encode } from '../../host/net/messages.js';

const SMALL_BYTES = 4096;
const UPSTREAM_VERSION = 2;
export const SUPER_OFFSET = SUPER_BLKNO * SMALL_BYTES;

/** Seq of the last committed transaction, by mount. */
export type Committed = ReadonlyMap<bigint, number>;

interface Known {
  committed: Committed;
  /** the last step in the log trees, by mount */
  steps: ReadonlyMap<bigint, number>;
  /** root of the items of each log tree */
  roots: ReadonlyMap<string, string>;
}

export class Journal {
  /** by checksum and seq of the super block */
  private readonly supers = new Map<string, Known>();
  /** of all super blocks that have been on the device, as they are on the wire */
  private readonly stableRoots = new Set<string>();

  constructor(private readonly meta: SimDevice,
    private readonly isAlive: (rid: bigint) => boolean) {
    this.supers.set(nameOf(this.current()),
      { committed: new Map(), steps: new Map(), roots: new Map() });
  }

  /** In upstream's format, only a commit can make a change durable. */
  get hasUpstreamFormat(): boolean {
    return SuperBlock.read(viewOf(this.current()), 0).syncLog !== true;
  }

  /** Whether these are, or were, the roots of a super block on the device. */
  wereStable(roots: Uint8Array): boolean {
    this.noteRoots();
    return this.stableRoots.has(hex(roots));
  }

  /** A server begins to write this super block. @returns what will be committed */
  superBegun(bytes: Uint8Array): Committed {
    const before = this.known();
    this.noteRoots();
    const committed = new Map(before.committed);
    const steps = new Map(before.steps);
    const roots = new Map<string, string>();
    for (const lt of this.logTrees(bytes)) {
      const { rid, nr, itemRoot: { ref } } = lt;
      const name = `${rid} ${nr}`;
      const root = `${ref.blkno} ${ref.seq}`;
      roots.set(name, root);
      const isSame = root === (before.roots.get(name) ?? '0 0');
      if (!isSame) steps.set(rid, Math.max(steps.get(rid) ?? 0, this.lastStepIn(lt.itemRoot)));
      const reclaimed = (lt.flags & LOG_TREES_FINALIZED) !== 0 && isSame;
      // Recovery may commit only a part of a dead mount's transaction.
      if (!reclaimed && this.isAlive(rid)) {
        committed.set(rid, Math.max(committed.get(rid) ?? 0, lt.commitTransSeq));
      }
    }
    this.supers.set(nameOf(bytes), { committed, steps, roots });
    return committed;
  }

  /** The last transaction that a mount committed while it was alive. */
  committed(rid: bigint): number {
    return this.known().committed.get(rid) ?? 0;
  }

  /** The last step of a mount that has left an inode in its log trees. */
  lastStep(rid: bigint): number {
    return this.known().steps.get(rid) ?? 0;
  }

  private lastStepIn(root: BtreeRoot): number {
    const inode = new InodeRec();
    let last = 0;
    for (const { key, val, valLen } of this.items(root)) {
      if (key.zone !== FS_ZONE || key.type !== INODE_TYPE || valLen === 0) continue;
      decodeInode(val, valLen, UPSTREAM_VERSION, Number(key.first), inode);
      last = Math.max(last, inode.crtimeNsec);
    }
    return last;
  }

  private noteRoots(): void {
    const { fsRoot, logsRoot, srchRoot } = SuperBlock.read(viewOf(this.current()), 0);
    this.stableRoots.add(hex(encode(NetRoots, { fsRoot, logsRoot, srchRoot })));
  }

  /** @throws when the device holds a super block that no server wrote */
  private known(): Known {
    const found = this.supers.get(nameOf(this.current()));
    if (found === undefined) throw new Error('a super block that no server wrote');
    return found;
  }

  private current(): Uint8Array {
    const bytes = new Uint8Array(SMALL_BYTES);
    this.meta.readSync(SUPER_OFFSET, bytes);
    return bytes;
  }

  private logTrees(superBytes: Uint8Array): LogTrees[] {
    const sb = SuperBlock.read(new DataView(superBytes.buffer, superBytes.byteOffset), 0);
    return this.items(sb.logsRoot)
      .filter(({ key, valLen }) => key.zone === LOG_TREES_ZONE && valLen === LogTrees.size)
      .map(({ val }) => LogTrees.read(val, 0));
  }

  private items({ ref, height }: BtreeRoot): TreeItem[] {
    const found: TreeItem[] = [];
    makeWalker(this.meta).btree(ref, height, {
      block: (block, items) => { if (block.view.getUint8(40) === 0) found.push(...items); },
      problem: (text) => { throw new Error(`log trees of a super block: ${text}`); },
    });
    return found;
  }
}

function hex(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString('hex');
}

function nameOf(superBytes: Uint8Array): string {
  return Buffer.from(superBytes.buffer, superBytes.byteOffset, 32).toString('latin1');
}
