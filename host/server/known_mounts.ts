/**
 * The mounts that a server knows: those with a mounted client item.
 *
 * Kept in memory beside the items, so that it can be shown while a commit, or the device, blocks
 * other work. Source: server.md 7.
 */
import type { Clock } from '../env/clock.js';
import type { Endpoint } from '../env/net.js';
import { endpointString } from '../env/net.js';
import type { MemberConnection } from '../net/member_messages.js';
import { MEMBER_CONNECTIONS_MAX } from '../net/member_messages.js';
import { hex16 } from '../util/text.js';
import type { MountedClient } from './mounted_clients.js';

/** Mount state that other components track. */
export interface MountStates {
  isFencing(rid: bigint): boolean;
  isRecovering(rid: bigint): boolean;
  isConnected(rid: bigint): boolean;
}

export class KnownMounts {
  private readonly mounts = new Map<bigint, MountedClient & { seenMs: number }>();

  constructor(private readonly clock: Clock) {}

  /** Adds a mount that has an item. The address is that of its latest greeting. */
  add(rid: bigint, addr: Endpoint, quorum: boolean): void {
    this.mounts.set(rid, { rid, addr, quorum, seenMs: this.clock.monotonicMs() });
  }

  /** The mount's socket has closed. */
  disconnected(rid: bigint): void {
    const mount = this.mounts.get(rid);
    if (mount !== undefined) mount.seenMs = this.clock.monotonicMs();
  }

  /** The mount's IPv4 address; 0 if it is unknown. */
  addrOf(rid: bigint): number {
    return this.mounts.get(rid)?.addr.addr ?? 0;
  }

  /** The response to GET_MEMBERS. */
  members(states: Pick<MountStates, 'isConnected'>): MemberConnection[] {
    const nowMs = this.clock.monotonicMs();
    return [...this.mounts.values()].filter((m) => m.quorum).slice(-MEMBER_CONNECTIONS_MAX)
      .map(({ rid, seenMs }) => ({ rid, lostMs: states.isConnected(rid) ? null : nowMs - seenMs }));
  }

  /** The mount was reclaimed. */
  delete(rid: bigint): void {
    this.mounts.delete(rid);
  }

  /** One line per mount: `rid <hex> addr <ip:port> quorum <0|1> state <...>`. */
  describe(states: MountStates): string[] {
    return [...this.mounts.values()].sort((a, b) => (a.rid < b.rid ? -1 : 1)).map((m) => {
      const state = states.isFencing(m.rid) ? 'fencing'
        : states.isRecovering(m.rid) ? 'recovering'
          : states.isConnected(m.rid) ? 'connected' : 'lost';
      return `rid ${hex16(m.rid)} addr ${endpointString(m.addr)} quorum ${
        m.quorum ? 1 : 0} state ${state}`;
    });
  }
}
