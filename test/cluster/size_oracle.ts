/**
 * The sizes that the kernels of a simulated cluster have cached, and what must hold for them.
 *
 *   - when a call that extends a file returns, the new size is in the kernel of every other live
 *     mount that has had the file open since before the call
 *   - no size that a live mount has pushed takes effect after a later truncate has returned
 *   - a mount of an older release is never sent PUSH_SIZE; it neither gets nor gives the first rule
 *
 * A kernel takes some time to raise a size. Spec: net.md 2.2.
 */
import { NET_CMD_PUSH_SIZE } from '../../host/net/messages.js';
import type { ClientIdentity } from '../../host/net/net_client.js';
import { NetClient } from '../../host/net/net_client.js';
import type { NetRequest } from '../../host/net/peer.js';
import type { KernelSide } from '../../host/super/mount_client.js';
import type { SimMount } from '../lib/simmount.js';
import type { Open } from './mutation_kit.js';
import { patch } from './mutation_kit.js';

const SLOW_RAISE_MAX_MS = 200;

export interface SizeChecks {
  /** Handles on other mounts that needed a new size. */
  sizesPushed: number;
  /** Pushed sizes of files that had been truncated before. */
  sizesAfterTruncate: number;
}

export interface SizeOracleDeps {
  below: (n: number) => number;
  checks: SizeChecks;
  violated(what: string): void;
  isOlderRelease(rid: bigint): boolean;
}

/** An open file. A mount has at most one for each inode. */
export interface Handle {
  readonly mount: SimMount;
  readonly ino: number;
  /** The lowest size that its kernel may have. */
  size: number;
  isOpen: boolean;
}

/** The sizes that calls have given a file, in the order in which they took effect. */
interface History {
  readonly sizes: number[];
  /** Who has given it each size. */
  readonly mounts: SimMount[];
  /** The index of the last truncate that has returned. */
  truncated: number;
}

/** The oracle of the run in progress. */
let running: SizeOracleDeps | null = null;

patch(NetClient, 'sendGreeting', (real) => function f(this: Open, ...args) {
  const me = this['me'] as ClientIdentity;
  if (running?.isOlderRelease(me.rid) === true) me.sizes = false;
  real.call(this, ...args);
});

patch(NetClient, 'dispatch', (real) => function f(this: Open, request: NetRequest) {
  const { rid } = this['me'] as ClientIdentity;
  if (request.cmd === NET_CMD_PUSH_SIZE && running?.isOlderRelease(rid) === true) {
    running.violated(`mount ${rid.toString(16)} of an older release is sent PUSH_SIZE`);
  }
  real.call(this, request);
});

export class SizeOracle {
  private readonly handles = new Set<Handle>();
  private readonly histories = new Map<number, History>();

  constructor(private readonly d: SizeOracleDeps) {
    running = d;
  }

  end(): void {
    running = null;
  }

  watch(mount: SimMount): void {
    const { below } = this.d;
    const { kernel, process: { env: { clock } } } = mount;
    let last = Promise.resolve();
    (kernel as KernelSide).raiseSize = ({ ino, size }) => {
      last = last.then(async () => {
        await clock.sleep(below(below(4) === 0 ? SLOW_RAISE_MAX_MS : 3));
        this.raised(mount, ino, Number(size));
      });
      return last;
    };
  }

  opened(mount: SimMount, ino: number): Handle {
    const handle = { mount, ino, size: 0, isOpen: true };
    this.handles.add(handle);
    return handle;
  }

  closed(handle: Handle): void {
    handle.isOpen = false;
    this.handles.delete(handle);
  }

  /** The handles that other mounts have on the file now. */
  othersOf({ mount, ino }: Handle): Handle[] {
    return [...this.handles].filter((h) => h.ino === ino && h.mount !== mount && isInUse(h));
  }

  /**
   * Call in the tick in which a call changes the size.
   * @param others from `othersOf`, before the call began
   * @returns what to call when it has returned
   */
  resized(by: Handle, others: readonly Handle[], from: number, to: number): () => void {
    const history = this.histories.getOrInsert(by.ino, { sizes: [], mounts: [], truncated: 0 });
    history.mounts.push(by.mount);
    const index = history.sizes.push(to) - 1;
    // Any kernel may have refreshed its size since the file was larger.
    for (const h of this.othersOf(by)) h.size = Math.min(h.size, from);

    return () => {
      if (to < from) history.truncated = Math.max(history.truncated, index);
      if (to > from) this.extended(by, others, to);
    };
  }

  private extended({ mount, ino }: Handle, others: readonly Handle[], size: number): void {
    const { d } = this;
    if (d.isOlderRelease(mount.rid)) return;

    for (const other of others) {
      if (!isInUse(other) || d.isOlderRelease(other.mount.rid)) continue;
      d.checks.sizesPushed += 1;
      if (other.size >= size) continue;
      d.violated(`${mount.process.name} has extended inode ${ino} to ${size} bytes, but the ` +
        `kernel of ${other.mount.process.name} has ${other.size}`);
    }
  }

  private raised(mount: SimMount, ino: number, size: number): void {
    for (const h of this.handles) {
      if (h.mount === mount && h.ino === ino) h.size = Math.max(h.size, size);
    }

    const { sizes = [], mounts = [], truncated = 0 } = this.histories.get(ino) ?? {};
    if (truncated === 0) return;
    this.d.checks.sizesAfterTruncate += 1;
    if (sizes.slice(truncated).some((since) => since >= size)) return;
    if (mounts.some((by, i) => (sizes[i] ?? 0) >= size && !by.process.alive())) return;
    this.d.violated(`${mount.process.name} raises inode ${ino} to ${size} bytes after its ` +
      `truncate to ${sizes[truncated]} has returned`);
  }
}

export function isInUse({ isOpen, mount }: Handle): boolean {
  return isOpen && mount.process.alive();
}
