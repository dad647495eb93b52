/**
 * The control file `debug/members`: the state of every slot.
 *
 *   slot <n> addr <ip:port> state <absent|begun|leader|unreadable> rid <16 hex> term <n>
 *       standing <joined|joining|gone> link <up|down> replaced 1 unfenced <16 hex>
 *
 * `begun` is a mount that is participating or has died. `leader` is one that was elected and is not
 * known to have stopped. A line describes the slot's latest mount. `standing` (membership.ts) and
 * `link` (member_links.ts) are omitted for an absent member, and when they are unknown. `replaced`
 * marks a leader after which another was elected, even if that one has stopped again.
 * `unfenced` is a failed mount at the slot's address whose slot was mounted again before fencing.
 *
 * If the device does not respond, reading the file fails with ETIMEDOUT instead of hanging, and the
 * next reader waits for the same device read. Source: quorum.md 4, 7.
 */
import type { Clock } from '../env/clock.js';
import type { Device } from '../env/device.js';
import { endpointString } from '../env/net.js';
import type { Core } from '../core/core.js';
import * as F from '../core/format.js';
import type { MemberConnection } from '../net/member_messages.js';
import { errnoError } from '../observe/errors.js';
import type { MountedClient } from '../server/mounted_clients.js';
import { readMountedClients } from '../server/mounted_clients.js';
import { presentSlots, readQuorumBlock, servedTerm } from '../server/quorum/quorum_block.js';
import type { Slot } from '../server/quorum/quorum_block.js';
import { withTimeout } from '../util/async.js';
import { hex16 } from '../util/text.js';
import type { Link, LinkEvidence, SlotMount } from './member_links.js';
import { MemberLinks } from './member_links.js';
import type { MembershipReading, SlotBlock, Standing } from './membership.js';
import { Membership } from './membership.js';

/** How long a reader waits for the device. */
const READ_LIMIT_MS = 1000;
/** How long it waits for the leader and the member's thread; their last replies then stand. */
const REPLY_LIMIT_MS = 400;

/** What is known about the slots besides their own blocks. */
export interface SlotFacts {
  /** The latest term in which any slot was elected. */
  electedTerm: number;
  standingOf(rid: bigint): Standing | undefined;
  linkOf(mount: SlotMount): Link | undefined;
  unfencedAt(addr: number): bigint | undefined;
}

/** The line of one slot; `block` is null when it cannot be read. */
export function memberLine(slot: Slot, block: F.QuorumBlock | null, facts?: SlotFacts): string {
  const head = `slot ${slot.nr} addr ${endpointString(slot.at)}`;
  if (block === null) return `${head} state unreadable rid ${hex16(0n)} term 0`;
  const event = (kind: number): F.QuorumBlockEvent | undefined => block.events[kind];
  const [begin, end] = [event(F.QUORUM_EVENT_BEGIN), event(F.QUORUM_EVENT_END)];
  const elect = event(F.QUORUM_EVENT_ELECT);
  const rid = begin?.rid ?? 0n;
  const term = Math.max(0, ...block.events.filter((e) => e.rid !== 0n).map((e) => e.term));
  // The election of a leader that died stays in the block when the slot is mounted again.
  const isLeader = elect?.rid === rid && servedTerm(block) > 0;
  if (!isLeader && (begin?.writeNr ?? 0) <= (end?.writeNr ?? 0)) {
    return `${head} state absent rid ${hex16(0n)} term ${term}`;
  }
  const ledTerm = isLeader ? elect.term : 0;
  const unfenced = facts?.unfencedAt(slot.at.addr);
  const known = Object.entries({
    standing: facts?.standingOf(rid), link: facts?.linkOf({ slot: slot.nr, rid, ledTerm }),
    replaced: isLeader && ledTerm < (facts?.electedTerm ?? 0) ? '1' : undefined,
    unfenced: unfenced === undefined ? undefined : hex16(unfenced),
  }).map(([name, value]) => value === undefined ? '' : ` ${name} ${value}`);
  return `${head} state ${isLeader ? 'leader' : 'begun'} rid ${hex16(rid)} term ${
    isLeader ? ledTerm : term}${known.join('')}`;
}

export interface MembersSource {
  readonly core: Core;
  readSuper(): Promise<F.SuperBlock>;
  connection(): Pick<MembershipReading, 'isConnected' | 'fenced'>;
  leaderConnections(): Promise<readonly MemberConnection[]>;
  lostLeader(): LinkEvidence['lostLeader'];
  unansweredMs(): Promise<LinkEvidence['unansweredMs']>;
}

/** Reads the device when a file is read, and when the set of mounts has changed. */
export class MembersView {
  private readonly membership = new Membership();
  private readonly links = new MemberLinks();
  private unansweredMs: LinkEvidence['unansweredMs'] = new Map();
  private reading: Promise<SlotBlock[]> | null = null;
  private askingLeader: Promise<void> | null = null;
  private items: { version: string; mounted: readonly MountedClient[] } | null = null;

  constructor(private readonly clock: Clock, private readonly device: Device,
    private readonly sb: F.SuperBlock, private readonly source: MembersSource) {}

  /** The text of `debug/members`. @throws ETIMEDOUT when the device does not respond */
  async text(): Promise<string> {
    const { clock, links, membership } = this;
    const replies = Promise.all([this.askLeader(), this.askMember()]);
    const [slots] = await Promise.all([
      withTimeout(clock, READ_LIMIT_MS, this.refresh()),
      withTimeout(clock, REPLY_LIMIT_MS, replies),
    ]);
    if (slots === null) throw errnoError('ETIMEDOUT', `${this.device.path} is not responding`);
    const evidence = { lostLeader: this.source.lostLeader(), unansweredMs: this.unansweredMs };
    const facts: SlotFacts = {
      electedTerm: Math.max(...slots.map((s) => s.block?.events[F.QUORUM_EVENT_ELECT]?.term ?? 0)),
      standingOf: (rid) => membership.standingOf(rid),
      linkOf: (mount) => links.linkOf(mount, evidence),
      unfencedAt: (addr) => this.items?.mounted.find((m) => m.addr.addr === addr &&
        links.isDown(m.rid) && membership.standingOf(m.rid) === undefined &&
        slots.every((s) => s.block !== null))?.rid,
    };
    return slots.map(({ slot, block }) => `${memberLine(slot, block, facts)}\n`).join('');
  }

  /** The text of `debug/events`, as of the last successful read. */
  eventsText(): string {
    return this.membership.eventsText();
  }

  /** Called with each polled super block, so that events are recorded while no one is reading. */
  polled(sb: F.SuperBlock): void {
    if (versionOf(sb) !== this.items?.version) void this.refresh();
  }

  /** Keeps at most one request outstanding. It fails if the leader changes meanwhile. */
  private async askLeader(): Promise<void> {
    if (this.source.lostLeader() !== null) return;
    await (this.askingLeader ??= this.source.leaderConnections()
      .then((all) => { this.links.leaderReported(all); }, () => undefined)
      .finally(() => { this.askingLeader = null; }));
  }

  private async askMember(): Promise<void> {
    this.unansweredMs = await this.source.unansweredMs();
  }

  /** Never rejects. */
  private refresh(): Promise<SlotBlock[]> {
    return this.reading ??= this.read().finally(() => { this.reading = null; });
  }

  private async read(): Promise<SlotBlock[]> {
    const { membership, device, sb } = this;
    const slots = await Promise.all(presentSlots(sb.qconf).map(async (slot) =>
      ({ slot, block: await readQuorumBlock(device, slot.nr, sb.hdr.fsid).catch(() => null) })));
    // A commit may have replaced the blocks; the previous reading then stands.
    const mounted = await this.readMounted().catch(() => null);
    const { sec, nsec } = this.clock.now();
    if (mounted !== null) {
      membership.update({ nowSec: sec + nsec / 1e9, slots, mounted, ...this.source.connection() });
    }
    return slots;
  }

  private async readMounted(): Promise<readonly MountedClient[]> {
    const sb = await this.source.readSuper();
    const version = versionOf(sb);
    if (version !== this.items?.version) {
      const mounted = await readMountedClients(this.source.core, sb.mountedClients);
      this.items = { version, mounted };
    }
    return this.items.mounted;
  }
}

function versionOf({ mountedClients: { ref } }: F.SuperBlock): string {
  return `${ref.blkno} ${ref.seq}`;
}
