/**
 * With two quorum slots: detects whether the other member is running.
 *
 * One vote then elects a leader, so that a member can continue when the other is dead. Two members
 * that start at the same moment would both elect themselves, and one would have the other's healthy
 * host powered off. So a candidate leads by its own vote only when the other member is gone:
 *
 *   its block shows that it left or never started          at once
 *   it has not responded to requests for a while           the state after a crash
 *   the same, after a sign of life                         after a whole heartbeat timeout
 *
 * A sign of life is a datagram or a change of its block; the latter also reveals a member whose
 * thread or network is stalled. Events carry the time of their host's clock, and a very recent one
 * counts as a sign too, but safety does not rely on that.
 *
 * The other block is read after our own term has been written. Of two candidates, at least one
 * therefore sees the other's term, however long either was delayed in between.
 *
 * Upstream's member elects itself without polling, but votes if polled first. Source: quorum.md
 * 1, 4, 5.2.
 */
import type { Clock } from '../../env/clock.js';
import type { Device } from '../../env/device.js';
import { QUORUM_EVENT_BEGIN, QUORUM_EVENT_END } from '../../core/constants.js';
import type { QuorumBlock } from '../../core/format.js';
import type { Pending } from '../../observe/pending.js';
import { readQuorumBlock, servedTerm } from './quorum_block.js';

/** How long it must ignore requests to count as gone; SILENT_PART of a short heartbeat timeout. */
const SILENT_MAX_MS = 1500;
const SILENT_PART = 0.5;
/** A longer gap between two requests or reads means that we were stalled, or had a leader. */
const GAP_MS = 1000;

export interface OtherMemberDeps {
  clock: Clock;
  device: Device;
  fsid: bigint;
  slotNr: number;
  heartbeatTimeoutMs(): number;
}

export class OtherMember {
  private writeNr = -1;
  private readMs = -Infinity;
  private hasLeft = false;
  private signMs = -Infinity;
  private polledMs = -Infinity;
  private pollingSinceMs = 0;

  constructor(private readonly d: OtherMemberDeps) {}

  /** Reads its block. @returns the term of its server if that changed since the last read, or 0 */
  async readBlock(): Promise<number> {
    const { d } = this;
    const block = await readQuorumBlock(d.device, d.slotNr, d.fsid).catch(() => null);
    const nowMs = d.clock.monotonicMs();
    const isFirst = nowMs - this.readMs > GAP_MS;
    this.readMs = nowMs;
    if (block === null || block.writeNr === this.writeNr) return 0;
    this.writeNr = block.writeNr;
    const [begin, end] = [block.events[QUORUM_EVENT_BEGIN], block.events[QUORUM_EVENT_END]];
    this.hasLeft = (end?.writeNr ?? 0) >= (begin?.writeNr ?? 0);
    this.signMs = Math.max(this.signMs, nowMs - (isFirst ? this.agoMs(block) : 0));
    return isFirst ? 0 : servedTerm(block);
  }

  /** A datagram came from it. */
  noteMessage(): void {
    this.signMs = this.d.clock.monotonicMs();
  }

  /** Its vote was requested. */
  polled(): void {
    const nowMs = this.d.clock.monotonicMs();
    if (nowMs - this.polledMs > GAP_MS) this.pollingSinceMs = nowMs;
    this.polledMs = nowMs;
  }

  /** Whether we may lead without its vote. */
  isGone(): boolean {
    if (this.hasLeft) return true;
    const nowMs = this.d.clock.monotonicMs();
    const timeoutMs = this.d.heartbeatTimeoutMs();
    return nowMs - this.signMs >= timeoutMs && nowMs - this.polledMs <= GAP_MS
      && nowMs - this.pollingSinceMs >= Math.min(SILENT_MAX_MS, timeoutMs * SILENT_PART);
  }

  /** What a candidate waits for. */
  pending(): Pending[] {
    return this.isGone() ? [] : [{ kind: 'member', sinceMs: this.pollingSinceMs,
      text: `slot ${this.d.slotNr} may be running but has not responded: waiting for its vote`,
    }];
  }

  /** How long ago it wrote the block, by the clocks of both hosts. */
  private agoMs(block: QuorumBlock): number {
    const { sec } = this.d.clock.now();
    const agoSec = Math.min(...block.events.filter((e) => e.rid !== 0n)
      .map((e) => sec - Number(e.ts.sec)).filter((s) => s >= 0));
    return agoSec * 1000;
  }
}
