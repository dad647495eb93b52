/**
 * A FUSE device on which the volume's root is a directory below the connection's root.
 *
 * The kernel creates a connection's root inode before INIT has enabled ACLs, and from Linux 6.2
 * never caches the ACL of such an inode. Every path walk by anyone but the owner would then send
 * GETXATTR. So the volume's root gets an inode of its own, which is bind-mounted on the mount point
 * (`bindNestedRoot`), and the connection's root is mounted nowhere.
 *
 * The protocol layer still knows the volume's root as node 1; this class translates.
 *
 * Invariant: nothing but the volume's root can be looked up in the connection's root, which a file
 * handle can still reach. A second path to a directory would move its dentry out of the mount.
 */
import { ERRNO } from '../../observe/errors.js';
import type { FuseDevice, FuseHandlers } from './connection.js';
import { REQUEST_OFF } from './slots.js';
import type { Slot } from './slots.js';

/** The name of the volume's root, which the mount table shows. */
export const NESTED_ROOT = 'volume';

const CONNECTION_ROOT_ID = 1n;
/** Inode 1 with its halves swapped, like every other node id (`getNodeId`). */
const VOLUME_ROOT_ID = 1n << 32n;
const OP = {
  LOOKUP: 1, FORGET: 2, GETATTR: 3, RENAME: 12, STATFS: 17, GETXATTR: 22, RENAME2: 45, SYNCFS: 50,
  STATX: 52,
} as const;
/** Requests on the connection's root that are served as if they were for the volume's. */
const PASSED: ReadonlySet<number> =
  new Set([OP.FORGET, OP.GETATTR, OP.STATFS, OP.GETXATTR, OP.SYNCFS, OP.STATX]);
const IN_HEADER_BYTES = 40;
const IN = {
  len: REQUEST_OFF, opcode: REQUEST_OFF + 4, unique: REQUEST_OFF + 8, nodeid: REQUEST_OFF + 16,
  body: REQUEST_OFF + IN_HEADER_BYTES,
} as const;
const OUT = { len: 0, error: 4, unique: 8, body: 16 } as const;
const NOTIFY_INVAL_INODE = 2;
const DOT = 0x2e;

function replaceId(view: DataView, at: number, from: bigint, to: bigint): void {
  if (view.getBigUint64(at, true) === from) view.setBigUint64(at, to, true);
}

export class NestedRoot implements FuseDevice {
  readonly slots: FuseDevice['slots'];
  readonly release: string | undefined;
  readonly replyBytes: Uint8Array;
  readonly replyView: DataView;
  /** LOOKUPs that may find the root ("." and ".."), by their unique numbers. */
  private readonly lookups: Set<bigint>;

  constructor(private readonly device: FuseDevice, lookups: readonly bigint[] = []) {
    this.lookups = new Set(lookups);
    ({ slots: this.slots, release: this.release } = device);
    ({ replyBytes: this.replyBytes, replyView: this.replyView } = device);
  }

  get handover(): FuseDevice['handover'] { return this.device.handover; }

  save(): bigint[] { return [...this.lookups]; }

  start(handlers: FuseHandlers): void {
    this.device.start({
      ...handlers,
      request: (slot, lenBytes) => {
        const translatedBytes = this.translate(slot, lenBytes);
        if (translatedBytes > 0) handlers.request(slot, translatedBytes);
      },
    });
  }

  reply(lenBytes: number): number {
    const { lookups, replyView } = this;
    if (lookups.size > 0 && lookups.delete(replyView.getBigUint64(OUT.unique, true))) {
      replaceId(replyView, OUT.body, CONNECTION_ROOT_ID, VOLUME_ROOT_ID);
    }
    return this.device.reply(lenBytes);
  }

  replyData(data: Uint8Array): number { return this.device.replyData(data); }
  replyFromPool(data: Uint8Array): Promise<number> { return this.device.replyFromPool(data); }
  notify(message: Uint8Array): Promise<number> { return this.device.notify(toKernel(message)); }
  notifySync(message: Uint8Array): number { return this.device.notifySync(toKernel(message)); }
  catchUp(): void { this.device.catchUp?.(); }
  close(): void { this.device.close(); }

  async notifyUnreadable(message: Uint8Array): Promise<number> {
    return await this.device.notifyUnreadable?.(message) ?? -ERRNO.ENOSYS;
  }

  /** Rewrites a request in place. @returns its length; 0 if it has been refused */
  private translate(slot: Slot, lenBytes: number): number {
    const { view, bytes } = slot;
    const opcode = view.getUint32(IN.opcode, true);
    // Halves, because a BigInt would be allocated for every request.
    const [low, high] = [view.getUint32(IN.nodeid, true), view.getUint32(IN.nodeid + 4, true)];
    if (low === 1 && high === 0 && !PASSED.has(opcode)) {
      return this.inConnectionRoot(slot, lenBytes);
    }
    if (low === 0 && high === 1) view.setBigUint64(IN.nodeid, CONNECTION_ROOT_ID, true);
    if (opcode === OP.RENAME || opcode === OP.RENAME2) {
      replaceId(view, IN.body, VOLUME_ROOT_ID, CONNECTION_ROOT_ID);
    } else if (opcode === OP.LOOKUP && bytes[IN.body] === DOT &&
      (bytes[IN.body + 1] === 0 || (bytes[IN.body + 1] === DOT && bytes[IN.body + 2] === 0))) {
      this.lookups.add(view.getBigUint64(IN.unique, true));
    }
    return lenBytes;
  }

  private inConnectionRoot({ view, bytes }: Slot, lenBytes: number): number {
    const unique = view.getBigUint64(IN.unique, true);
    if (view.getUint32(IN.opcode, true) === OP.LOOKUP &&
      Buffer.from(`${NESTED_ROOT}\0`).equals(bytes.subarray(IN.body, REQUEST_OFF + lenBytes))) {
      bytes.set([DOT, 0], IN.body);
      view.setUint32(IN.len, IN_HEADER_BYTES + 2, true);
      this.lookups.add(unique);
      return IN_HEADER_BYTES + 2;
    }
    this.replyView.setUint32(OUT.len, OUT.body, true);
    this.replyView.setInt32(OUT.error, -ERRNO.ESTALE, true);
    this.replyView.setBigUint64(OUT.unique, unique, true);
    this.device.reply(OUT.body);
    return 0;
  }
}

/** No other notification is about a directory. */
function toKernel(message: Uint8Array): Uint8Array {
  const view = new DataView(message.buffer, message.byteOffset, message.length);
  if (view.getInt32(OUT.error, true) === NOTIFY_INVAL_INODE) {
    replaceId(view, OUT.body, CONNECTION_ROOT_ID, VOLUME_ROOT_ID);
  }
  return message;
}
