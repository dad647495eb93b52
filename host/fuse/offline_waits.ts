/**
 * Keeps attribute replies from blocking behind a request that waits for offline data.
 *
 * Invariant: a request that waits for offline data holds nothing that staging needs. This module
 * enforces one part of it; fuse.md 5.8 lists all parts.
 *
 * A READ that fills the page cache keeps its page locked while it waits. When a reply changes the
 * kernel's cached file size, the process that receives it invalidates every page of the file, and
 * so sleeps on that page. If another mount resized the file before it was released, that process
 * is the stager, in its open(2) or fstat(2). So while such a request waits, no reply changes the
 * kernel's size:
 *
 *   mode and owner are unchanged   The attributes are invalidated first. The kernel then passes
 *                                  the reply on to stat(2), but does not cache it.
 *   mode or owner has changed      Permission checks need them, so one reply carries them with
 *                                  the old size and no timeout.
 */
import type { Attr, EntryOut } from '../fs/vfs.js';
import { Wait } from '../mount/op.js';
import type { Channel } from './channel.js';
import type { EofReads } from './eof_reads.js';
import type { Invalidator } from './invalidate.js';
import type { Node } from './nodes.js';
import type { Request } from './request.js';

export class OfflineWaits {
  constructor(private readonly channel: Channel, private readonly drain: Invalidator,
    private readonly eof: EofReads) {}

  /** Call before a LOOKUP, GETATTR or STATX reply; may change `entry`. @throws Wait */
  beforeReply(r: Request, node: Node | undefined, entry: EntryOut): void {
    if (node === undefined || node.handles === 0 || r.replyIgnored) return;
    if (entry.attr.size === node.sizeSent || !this.hasLockedPage(node)) return;
    // A READ at EOF needs the kernel to adopt the smaller size, or it returns zeros.
    if (this.eof.isRefreshing(node)) return;
    if (hasSameAccess(node, entry.attr)) {
      r.replyIgnored = true;
      throw new Wait(this.drain.dropAttributes(node.ino));
    }
    entry.attr.size = node.sizeSent;
    entry.attrCacheable = false;
  }

  /** The kernel caches the attributes of this reply. */
  replied(node: Node, { mode, uid, gid }: Attr): void {
    node.modeSent = mode;
    node.uidSent = uid;
    node.gidSent = gid;
  }

  private hasLockedPage(node: Node): boolean {
    for (const r of this.channel.parked()) {
      if (r.nodeid === node.ino && r.waitsForData && this.drain.locksPages(r)) return true;
    }
    return false;
  }
}

function hasSameAccess(node: Node, { mode, uid, gid }: Attr): boolean {
  return node.modeSent === mode && node.uidSent === uid && node.gidSent === gid;
}
