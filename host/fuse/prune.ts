/**
 * Evicts unused inodes from the kernel's cache.
 *
 * The kernel forgets inodes only under memory pressure. Until then each one counts as in use by
 * this mount, so no other mount may delete it after its last unlink, and its space stays allocated.
 * Unused inodes are therefore pruned when their lock is revoked or they are unlinked.
 *
 *   with PRUNE (Linux 6.18)  The kernel drops unused dentries and inodes and sends FORGET. It
 *                            keeps those in use, such as open files and working directories.
 *   without PRUNE            The kernel cannot report what it uses. An inode with no handles, no
 *                            recent lookup and no waiting request is presumed unused, and the
 *                            file system may delete it. A process that still has it as its
 *                            working directory then gets ESTALE, as on NFS.
 */
import { ROOT_INO } from '../core/constants.js';
import type { Clock } from '../env/clock.js';
import { ERRNO } from '../observe/errors.js';
import type { KernelFeatures } from './kernel_features.js';
import type { Node, NodeTable } from './nodes.js';
import { pruneMessage } from './protocol.js';
import type { Request } from './request.js';

/** The kernel drops its own references to a file only after it has sent RELEASE. */
const IDLE_DELAY_MS = 100;
/** Ample time for a caller to use an inode after its lookup; it does nothing in between. */
const LOOKUP_GRACE_MS = 1000;
/** No inode has this number. It is used for probes. */
export const UNUSED_INO = Number.MAX_SAFE_INTEGER;

export interface PruneHost {
  notify(message: Uint8Array): Promise<number>;
  parked(): Iterable<Request>;
}

export class Pruner {
  /** Inodes that are scheduled for pruning. */
  private readonly idle = new Set<number>();

  constructor(private readonly nodes: NodeTable, private readonly clock: Clock,
    private readonly kernel: KernelFeatures, private readonly host: PruneHost,
    private readonly counters: { pruned: number }) {}

  /** @returns whether the kernel supports PRUNE */
  async probe(): Promise<boolean> {
    const rc = await this.host.notify(pruneMessage([UNUSED_INO]));
    return rc !== -ERRNO.EINVAL && rc !== -ERRNO.ENOSYS;
  }

  /** Records the reference that the kernel gets from an entry reply. */
  noteLookup(node: Node): void {
    node.lookups++;
    if (!this.kernel.prunes) node.lookedUpMs = this.clock.monotonicMs();
  }

  group(firstIno: number): void {
    this.prune(this.nodes.inGroup(firstIno));
  }

  /** Prunes one inode shortly after its last handle was released. */
  later(ino: number, delayMs = IDLE_DELAY_MS): void {
    this.idle.add(ino);
    if (this.idle.size > 1) return;
    this.clock.after(delayMs, () => {
      const nodes = [...this.idle].map((i) => this.nodes.get(i)).filter((n) => n !== undefined);
      this.idle.clear();
      // A node that was reopened meanwhile is scheduled again by its next release.
      for (const n of nodes) if (n.handles > 0) n.drainedOpen = true;
      this.prune(nodes);
    });
  }

  /** Prunes inodes at once. @returns whether the kernel may have queued FORGETs for them */
  async now(inos: readonly number[]): Promise<boolean> {
    const cached = inos.filter((ino) => this.nodes.get(ino)?.handles === 0);
    if (cached.length === 0 || !this.kernel.prunes) return false;
    this.counters.pruned += cached.length;
    await this.host.notify(pruneMessage(cached));
    return true;
  }

  /** Prunes the oldest inodes when the table is full. */
  oldest(): void {
    // Two batches, because the kernel must forget the children before their directory.
    for (let i = 0; i < 2 && this.kernel.prunes; i++) this.send(this.nodes.oldest());
  }

  private prune(nodes: readonly Node[]): void {
    const idle = nodes.filter((n) => n.lookups > 0 && n.handles === 0 && n.ino !== ROOT_INO);
    if (this.kernel.prunes) this.send(idle.map((n) => n.ino));
    else if (idle.length > 0) this.presumeUnused(idle);
  }

  private send(inos: readonly number[]): void {
    if (inos.length === 0) return;
    this.counters.pruned += inos.length;
    void this.host.notify(pruneMessage(inos));
  }

  private presumeUnused(idle: readonly Node[]): void {
    const waiting = new Set<number>();
    for (const r of this.host.parked()) waiting.add(r.nodeid);
    const nowMs = this.clock.monotonicMs();
    for (const node of idle) {
      if (waiting.has(node.ino) || nowMs - node.lookedUpMs < LOOKUP_GRACE_MS) {
        this.later(node.ino, LOOKUP_GRACE_MS);
      } else {
        this.counters.pruned++;
        this.nodes.unused(node);
      }
    }
  }
}
