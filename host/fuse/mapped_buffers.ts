/**
 * Replies to direct READs, whose buffer can be a shared mapping of a file of this mount.
 *
 * If pinned pages of that mapping may have been dropped (`pinned_pages.ts`), the reply would be
 * lost. The daemon then also writes the data to the mapped file, as writeback would have done.
 *
 * Invariants
 *   - the request holds one lock at a time, and none while its caller is inspected
 *   - the mapped file has the data before the reply, and no cached page with older data
 *
 * Spec: fuse.md 5.14. Reasons: docs/decisions/0063.
 */
import { toPos } from '../core/bytepos.js';
import type { DirectRead, MappedPart } from '../env/os/read_buffer.js';
import type { VfsOps } from '../fs/vfs.js';
import { MODE_WRITE, Wait } from '../mount/op.js';
import type { Done } from './arguments.js';
import { op } from './arguments.js';
import type { Channel } from './channel.js';
import type { Node, NodeTable } from './nodes.js';
import type { PageCache } from './page_cache.js';
import * as P from './protocol.js';
import { pagesOf } from './ranges.js';
import type { Request } from './request.js';
import { requireNoStore } from './size_growth.js';

/** The data of a READ that waits for its reply. */
export interface Delivery {
  readonly data: Uint8Array;
  /** The parts that the mapped files still lack. */
  parts: MappedPart[];
}

export interface MappedBuffersDeps {
  channel: Channel;
  vfs: VfsOps;
  nodes: NodeTable;
  pages: PageCache;
  mappedPartsOf(read: DirectRead): Promise<MappedPart[]>;
}

export class MappedBuffers {
  constructor(private readonly d: MappedBuffersDeps) {}

  /** Returns if the reply cannot be lost. @throws Wait, after which `deliver` replies */
  requireIntact(r: Request, data: Uint8Array): void {
    const { pages } = this.d;
    // With buffered handles, read(2) pins pages only for O_DIRECT.
    if (!pages.pinned.mayBeDropped(r.pid) || r.pid === 0 || pages.buffered) return;
    if (data.length === 0 || r.replied) return;

    const delivery: Delivery = { data: new Uint8Array(data), parts: [] };
    r.delivery = delivery;
    op(r).unlockAll();

    const offset = BigInt(r.pos(P.IO_IN.OFFSET));
    const read = { tid: r.pid, ino: r.nodeid, offset, lenBytes: data.length };
    throw new Wait(this.d.mappedPartsOf(read).then((parts) => { delivery.parts = parts; }));
  }

  /** Writes the next part, or replies if none is left. @throws Wait */
  deliver(r: Request, delivery: Delivery): Done {
    const { channel, nodes, pages } = this.d;
    // A writable mapping keeps an O_RDWR handle open.
    delivery.parts =
      delivery.parts.filter(({ ino }) => (nodes.get(ino)?.file.rdwrHandles ?? 0) > 0);

    const [part] = delivery.parts;
    if (part === undefined) {
      pages.pinned.noteSafe(r.pid);
      channel.replyData(r, delivery.data);
      return undefined;
    }

    const data = delivery.data.subarray(part.dataOff, part.dataOff + part.lenBytes);
    return this.write(r, nodes.obtain(part.ino), part, data).then(() => {
      delivery.parts.shift();
      op(r).unlockAll();
      throw new Wait(Promise.resolve());
    });
  }

  /** Drops the pages as a direct WRITE does, and then writes as writeback does. @throws Wait */
  private write(r: Request, node: Node, part: MappedPart, data: Uint8Array): Promise<unknown> {
    const { vfs, pages } = this.d;
    const offset = toPos(part.offset);
    const range = pagesOf(offset, data.length);

    op(r).lockInode(node.ino, MODE_WRITE);
    requireNoStore(node);
    pages.requireClean(r, node, range);

    const writing = vfs.write(op(r), r, node.ino, { fh: 0, offset, data, append: false,
      cached: true, needsOnline: true, killSuidgid: false, writtenAt: offset });
    node.file.noteWritten(offset, data.length);

    const hold = node.file.hold('write', range);
    return Promise.resolve(writing).finally(() => { hold.release(); });
  }
}
