/**
 * Inodes that the kernel keeps without using them.
 *
 * It forgets them only when it is short of memory. Until then each counts as in use by this
 * mount, so that no other may delete it when its last link goes: its space would stay taken.
 * Therefore the unused inodes of a lock that went away, and those that were removed, are pruned.
 *
 *   with PRUNE (Linux 6.18)  the kernel drops names and inodes that nobody uses, and FORGETs
 *                            them; all that is in use stays: open files, working directories
 *   without                  nobody can ask it what it uses. An inode without handles, that was not
 *                            named for a moment and has no request waiting, counts as unused:
 *                            the file system may delete it. Who still refers to it, as a
 *                            working directory, gets ESTALE then, as from NFS.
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
/** Between naming an inode and using it a caller does nothing else: this is plenty. */
const NAMED_MS = 1000;
/** No inode has this number: asks the kernel whether it knows PRUNE. */
const UNUSED_INO = Number.MAX_SAFE_INTEGER;

export interface PruneHost {
  notify(message: Uint8Array): Promise<number>;
  parked(): Iterable<Request>;
}

export class Pruner {
  /** Inodes that are to be looked at soon. */
  private readonly idle = new Set<number>();

  constructor(private readonly nodes: NodeTable, private readonly clock: Clock,
    private readonly kernel: KernelFeatures, private readonly host: PruneHost,
    private readonly counters: { pruned: number }) {}

  /** @returns whether the kernel supports PRUNE */
  async probe(): Promise<boolean> {
    const rc = await this.host.notify(pruneMessage([UNUSED_INO]));
    return rc !== -ERRNO.EINVAL && rc !== -ERRNO.ENOSYS;
  }

  /** The kernel was given the inode for a name. */
  named(node: Node): void {
    node.lookups++;
    if (!this.kernel.prunes) node.namedMs = this.clock.monotonicMs();
  }

  group(firstIno: number): void {
    this.prune(this.nodes.inGroup(firstIno));
  }

  /** One inode, a moment after its last handle was released. */
  later(ino: number, delayMs = IDLE_DELAY_MS): void {
    this.idle.add(ino);
    if (this.idle.size > 1) return;
    this.clock.after(delayMs, () => {
      const nodes = [...this.idle].map((i) => this.nodes.get(i)).filter((n) => n !== undefined);
      this.idle.clear();
      // opened again meanwhile: its next release comes here
      for (const n of nodes) if (n.handles > 0) n.drainedOpen = true;
      this.prune(nodes);
    });
  }

  /** The oldest inodes, because the table is full. */
  oldest(): void {
    // two at a time: the kernel forgets the children before it can forget their directory
    for (let i = 0; i < 2 && this.kernel.prunes; i++) this.send(this.nodes.oldest());
  }

  private prune(nodes: readonly Node[]): void {
    const idle = nodes.filter((n) => n.lookups > 0 && n.handles === 0 && n.ino !== ROOT_INO);
    if (this.kernel.prunes) this.send(idle.map((n) => n.ino));
    else if (idle.length > 0) this.guess(idle);
  }

  private send(inos: readonly number[]): void {
    if (inos.length === 0) return;
    this.counters.pruned += inos.length;
    void this.host.notify(pruneMessage(inos));
  }

  private guess(idle: readonly Node[]): void {
    const asked = new Set<number>();
    for (const r of this.host.parked()) asked.add(r.nodeid);
    const nowMs = this.clock.monotonicMs();
    for (const node of idle) {
      if (asked.has(node.ino) || nowMs - node.namedMs < NAMED_MS) {
        this.later(node.ino, NAMED_MS);
      } else {
        this.counters.pruned++;
        this.nodes.unused(node);
      }
    }
  }
}
