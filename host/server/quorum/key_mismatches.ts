/**
 * The other members whose datagrams are refused for lack of a common cluster key. Without a leader
 * there is no connection that could fail, so this is the only sign of the mismatch.
 *
 * Such datagrams are unauthenticated. They explain a wait, and never decide anything.
 */
import type { Endpoint } from '../../env/net.js';
import { endpointString } from '../../env/net.js';
import type { Pending } from '../../observe/pending.js';
import type { Slot } from './quorum_block.js';

/** A member without a leader sends several datagrams a second. */
const FRESH_MS = 5000;

export class KeyMismatches {
  private readonly bySlot = new Map<number, { sinceMs: number; lastMs: number; text: string }>();

  constructor(private readonly slots: readonly Slot[]) {}

  refused(from: Endpoint, why: string, nowMs: number): void {
    const slot = this.slots.find(({ at }) => at.addr === from.addr && at.port === from.port);
    if (slot === undefined) return;
    const last = this.bySlot.get(slot.nr);
    this.bySlot.set(slot.nr, {
      sinceMs: last !== undefined && nowMs - last.lastMs < FRESH_MS ? last.sinceMs : nowMs,
      lastMs: nowMs, text: `slot ${slot.nr} (${endpointString(from)}): ${why}`,
    });
  }

  /** A valid message has arrived from the slot. */
  accepted(slotNr: number): void {
    this.bySlot.delete(slotNr);
  }

  pending(nowMs: number): Pending[] {
    return [...this.bySlot.values()].filter(({ lastMs }) => nowMs - lastMs < FRESH_MS)
      .map(({ sinceMs, text }) => ({ kind: 'member', sinceMs, text }));
  }
}
