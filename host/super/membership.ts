/**
 * Which mounts belong to the cluster, and its recent events, as any mount can read them from the
 * metadata device. Nothing is sent, so the result is the same with any leader, upstream's too.
 *
 * A dead member's quorum block still says that it has begun. Its mounted client item is the
 * evidence of its death: the leader deletes the item after fencing the mount.
 *
 * The control file `debug/events` has one line per event, oldest first:
 *
 *   at <Unix seconds> event <kind> rid <16 hex> slot <n or -> addr <ip> term <n>
 *
 * Events in our quorum blocks have the time of the host that wrote them. The others, including
 * upstream's, have the time at which this mount noticed them. Source: quorum.md 4; server.md 7.
 */
import * as F from '../core/format.js';
import { ipv4String } from '../env/net.js';
import type { MountedClient } from '../server/mounted_clients.js';
import type { Slot } from '../server/quorum/quorum_block.js';
import { hex16 } from '../util/text.js';

const EVENTS_MAX = 50;
/** A new mount greets a running leader well within this time. */
const JOINING_SEC = 15;
/** Upstream records the time since boot, which is less than this. */
const WALL_TIME_MIN_SEC = 1e9;

/** `gone`: it was fenced, or it does not reach a leader that this mount reaches. */
export type Standing = 'joined' | 'joining' | 'gone';

/** `removed`: a mount without a slot has left or was fenced, which only the leader knows. */
type EventKind = 'joined' | 'elected' | 'left' | 'fenced' | 'removed';

interface ClusterEvent {
  atSec: number;
  kind: EventKind;
  rid: bigint;
  slot: number | null;
  addr: number;
  term: number;
}

export interface SlotBlock {
  slot: Slot;
  /** null if it cannot be read */
  block: F.QuorumBlock | null;
}

/** One reading of the device. The blocks were read before the items. */
export interface MembershipReading {
  nowSec: number;
  slots: readonly SlotBlock[];
  mounted: readonly MountedClient[];
  /** This mount is connected to a leader. */
  isConnected: boolean;
  /** The mounts that this mount's own server has asked to fence; null unless it is the leader. */
  fenced: ReadonlySet<bigint> | null;
}

const BLOCK_EVENTS = [
  [F.QUORUM_EVENT_BEGIN, 'joined'], [F.QUORUM_EVENT_ELECT, 'elected'], [F.QUORUM_EVENT_END, 'left'],
] as const;

export class Membership {
  private events: ClusterEvent[] = [];
  private mounted: readonly MountedClient[] | null = null;
  /** Of the latest mount of each slot. */
  private standings = new Map<bigint, Standing>();
  /** Of the events in the last reading; null for upstream's from before the first. */
  private times = new Map<string, number | null>();

  standingOf(rid: bigint): Standing | undefined {
    return this.standings.get(rid);
  }

  update(r: MembershipReading): void {
    const standings = new Map<bigint, Standing>();
    const times = new Map<string, number | null>();
    for (const { slot, block } of r.slots) {
      for (const [nr, kind] of BLOCK_EVENTS) {
        const e = block?.events[nr];
        if (e === undefined || e.rid === 0n) continue;
        const key = `${e.rid} ${e.writeNr}`;
        const atSec = this.timeOf(e, key, r.nowSec);
        times.set(key, atSec);
        if (kind === 'joined') standings.set(e.rid, this.judge(r, e.rid, atSec ?? 0));
        if (atSec === null) continue;
        this.add({ atSec, kind, rid: e.rid, slot: slot.nr, addr: slot.at.addr,
          term: kind === 'elected' ? e.term : 0 });
      }
    }
    this.standings = standings;
    this.times = times;
    if (this.mounted !== null) this.compare(this.mounted, r);
    this.mounted = r.mounted;
    this.events = this.events.sort((a, b) => a.atSec - b.atSec).slice(-EVENTS_MAX);
  }

  /** The text of `debug/events`. */
  eventsText(): string {
    // A member that unmounts loses its item a moment before it records its end.
    const left = new Set(this.events.filter((e) => e.kind === 'left').map((e) => e.rid));
    return this.events.filter((e) => e.kind !== 'fenced' || !left.has(e.rid)).map((e) =>
      `at ${Math.floor(e.atSec)} event ${e.kind} rid ${hex16(e.rid)} slot ${e.slot ?? '-'} addr ${
        ipv4String(e.addr)} term ${e.term}\n`).join('');
  }

  private timeOf({ ts }: F.QuorumBlockEvent, key: string, nowSec: number): number | null {
    if (ts.sec >= WALL_TIME_MIN_SEC) return Number(ts.sec) + ts.nsec / 1e9;
    const noticedSec = this.times.get(key);
    if (noticedSec !== undefined) return noticedSec;
    return this.mounted === null ? null : nowSec;
  }

  private judge(r: MembershipReading, rid: bigint, beganSec: number): Standing {
    if (r.mounted.some((m) => m.rid === rid)) return 'joined';
    if ((this.standings.get(rid) ?? 'joining') !== 'joining') return 'gone';
    const isNew = Math.abs(r.nowSec - beganSec) < JOINING_SEC;
    return r.isConnected && !isNew ? 'gone' : 'joining';
  }

  private compare(before: readonly MountedClient[], r: MembershipReading): void {
    const missingIn = (list: readonly MountedClient[]) => (m: MountedClient): boolean =>
      !list.some(({ rid }) => rid === m.rid);
    const add = (kind: EventKind, { rid, addr }: MountedClient): void => {
      const known = this.events.find((e) => e.rid === rid);
      const slot = r.slots.find((s) => s.block?.events[F.QUORUM_EVENT_BEGIN]?.rid === rid)?.slot;
      this.add({ atSec: r.nowSec, kind, rid, slot: slot?.nr ?? known?.slot ?? null,
        addr: known?.addr ?? addr.addr, term: 0 });
    };
    for (const m of r.mounted.filter(missingIn(before))) add('joined', m);
    for (const m of before.filter(missingIn(r.mounted))) {
      add(m.quorum || r.fenced?.has(m.rid) === true ? 'fenced'
        : r.fenced === null ? 'removed' : 'left', m);
    }
  }

  private add(e: ClusterEvent): void {
    if (!this.events.some((o) => o.kind === e.kind && o.rid === e.rid && o.term === e.term)) {
      this.events.push(e);
    }
  }
}
