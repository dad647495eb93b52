/**
 * Decides whether a starting mount may take the place of the mounts that the volume records.
 *
 * An address does not identify a host: every host has 127.0.0.1, and a clone has all addresses of
 * its original. A *stranger* is a mount in our slot, or at an address of this host, of which this
 * host has no record. Either it died in a reboot, or it is running on another host.
 *
 * Silence does not prove that a stranger is dead: its host may be paused, with writes in flight
 * that no lease can stop. So the host tag (quorum/host_tag.ts) must not name another host. A mount
 * that has left no tag counts as this host's, because a host must mount after a crash.
 *
 * Invariants
 *   - nothing but the probe blocks is written before all strangers have stayed silent
 *   - a member replaces no mount of another host that may still write to the file system
 *   - without strangers nothing is written, and there is no wait
 *
 * Design: decisions/0048-writes-need-a-lease.md.
 */
import * as F from '../core/format.js';
import { MountProbe, REPLY_WAIT_MS } from '../disk/mount_probe.js';
import { MODULE_SILENCE_MS } from '../disk/probe_block.js';
import { readOfflineSuper } from '../disk/super.js';
import type { Env } from '../env/env.js';
import { isMarkedRid } from '../net/rid_mark.js';
import { ScoutfsError, errnoError } from '../observe/errors.js';
import type { MountedClient } from '../server/mounted_clients.js';
import { isOfOtherHost } from '../server/quorum/host_tag.js';
import type { SlotClaim } from '../server/quorum/own_block.js';
import { votesNeeded } from '../server/quorum/quorum_agent.js';
import type { OldLeader, Slot, SlotBlock } from '../server/quorum/quorum_block.js';
import { latestElection, leadersToFence, presentSlots, quorumEvent, serverSlot } from
  '../server/quorum/quorum_block.js';
import { SlotPoller } from '../server/quorum/slot_poller.js';
import { hex16, shellWord } from '../util/text.js';
import { probeDataOwner } from './data_owner.js';
import type { MountedLookup } from './lookup.js';
import type { Volume } from './volume.js';

/** A new server can commit shortly before its FENCE event is written. */
const FENCE_EVENT_WAIT_MS = 5000;

export interface TakeoverDeps {
  env: Env;
  vol: Volume;
  lookup: MountedLookup;
  givingUp: AbortSignal | undefined;
  /** Called before the wait, with its reason. */
  waiting(reason: string): void;
}

/** The mounts that a volume records, as this host sees them. */
class Survey {
  readonly own: F.QuorumBlock | undefined;
  /** The block of the latest leader that has not stopped. */
  readonly leader: SlotBlock | undefined;
  /** The leaders that have neither stopped nor been fenced. */
  readonly unfenced: readonly OldLeader[];
  private readonly slotNr: number | null;
  private readonly host: ReturnType<Env['localMounts']>;
  private mounted: Promise<MountedClient[] | null> | null = null;

  constructor(private readonly d: TakeoverDeps, private readonly slots: readonly Slot[],
    private readonly blocks: readonly SlotBlock[]) {
    this.slotNr = d.vol.options.quorumSlotNr;
    this.host = d.env.localMounts(d.vol.metaDevice.path);
    this.own = blocks.find((b) => b.slot === this.slotNr)?.block;
    this.leader = blocks.find((b) => b.slot === serverSlot(blocks));
    this.unfenced = leadersToFence(blocks, Infinity, d.vol.rid);
  }

  get leaderRid(): bigint {
    const { leader } = this;
    return leader === undefined ? 0n : quorumEvent(leader.block, F.QUORUM_EVENT_ELECT).rid;
  }

  /** Null if the list is unreadable. A starting server reports that. */
  mounts(): Promise<MountedClient[] | null> {
    this.mounted ??= this.d.lookup.list().catch(() => null);
    return this.mounted;
  }

  /** The last mount of our slot, and the slot's earlier leaders that were never fenced. */
  async strangersInSlot(): Promise<bigint[]> {
    const { own } = this;
    if (own === undefined) return [];

    const rids = this.unfenced.filter((old) => old.slot === this.slotNr).map((old) => old.rid);
    const strangers = rids.filter((rid) => this.isUnrecorded(rid));

    const begin = quorumEvent(own, F.QUORUM_EVENT_BEGIN);
    const hasEnded = quorumEvent(own, F.QUORUM_EVENT_END).writeNr >= begin.writeNr;
    if (begin.rid === 0n || !this.isUnrecorded(begin.rid)) return strangers;

    // A daemon that restarts records an END too, but stays mounted.
    const isGone = hasEnded ? await this.isUnlisted(begin.rid) : await this.wasFenced(begin);
    return isGone ? strangers : [begin.rid, ...strangers];
  }

  /** The mounts that a leader on this host would take for dead because of their address. */
  async strangersAtOurAddresses(): Promise<bigint[]> {
    const { leader, leaderRid } = this;
    const strangers: bigint[] = [];
    if (leader !== undefined && leader.slot !== this.slotNr) {
      const addr = this.slots.find((s) => s.nr === leader.slot)?.at.addr ?? 0;
      // A mount that joins a leader replaces no other.
      if (!this.isStrangerAt(addr, leaderRid)) return [];
      strangers.push(leaderRid);
    }

    for (const { rid, addr } of await this.mounts() ?? []) {
      if (this.isStrangerAt(addr.addr, rid)) strangers.push(rid);
    }
    return strangers;
  }

  /** One of the `strangers` that another host has started, and that no leader has fenced. */
  async ofOtherHost(strangers: readonly bigint[]): Promise<bigint | null> {
    const { host } = this;
    const local = this.blocks.filter(({ slot }) =>
      this.slots.some(({ nr, at }) => nr === slot && host.isLocal(at.addr)));

    for (const rid of strangers) {
      // A mount without a slot has no block. It ran beside the last mount of our slot.
      const found = local.find(({ block }) => block.events.some((e) => e.rid === rid)) ??
        local.find(({ slot }) => slot === this.slotNr);
      if (found === undefined || !isOfOtherHost(host, found.block)) continue;
      if (this.unfenced.some((old) => old.rid === rid) || !await this.isUnlisted(rid)) return rid;
    }
    return null;
  }

  private isUnrecorded(rid: bigint): boolean {
    return this.host.hasRecord?.(rid) === false;
  }

  /** Any other state than `gone` is that of a kernel module or a container of this host. */
  private isStrangerAt(addr: number, rid: bigint): boolean {
    return this.isUnrecorded(rid) && this.host.isLocal(addr) && this.host.stateOf(rid) === 'gone';
  }

  /**
   * Whether the leader in another slot does not list the mount of our slot. That mount may also be
   * starting, which is harmless unless it can elect itself.
   */
  private async wasFenced({ rid }: F.QuorumBlockEvent): Promise<boolean> {
    const { leader, own } = this;
    if (votesNeeded(this.slots.length) === 1) return false;
    if (leader === undefined || own === undefined || leader.slot === this.slotNr) return false;

    const { term } = quorumEvent(leader.block, F.QUORUM_EVENT_FENCE);
    if (own.events.some((e) => e.term > term)) return false;
    return this.isUnlisted(rid);
  }

  /** An unreadable list proves nothing. */
  private async isUnlisted(rid: bigint): Promise<boolean> {
    const mounts = await this.mounts();
    return mounts !== null && !mounts.some((m) => m.rid === rid);
  }
}

/**
 * @returns what the member has to know to record its BEGIN
 * @throws SLOT_IN_USE (EBUSY) if a stranger is alive, or may be paused; EINTR; EIO
 */
export async function prepareTakeover(d: TakeoverDeps): Promise<SlotClaim> {
  const { metaDevice, metaSuper } = d.vol;
  const slots = presentSlots(metaSuper.qconf);
  const { fsid } = metaSuper.hdr;
  const slotNr = d.vol.options.quorumSlotNr;
  const poller = new SlotPoller({ clock: d.env.clock, metaDevice, fsid, slots, slotNr });
  const survey = new Survey(d, slots, await poller.read());

  const inSlot = await survey.strangersInSlot();
  const strangers = [...new Set([...inSlot, ...await survey.strangersAtOurAddresses()])];
  if (strangers.length > 0) {
    const silence = requireSilence(d, survey, strangers);
    // The mounts that a snapshot records are silent too.
    await probeDataOwner(d.env, d.vol, silence);

    // Only a leader fences, so a mount without a slot replaces no other.
    const unconfirmed = slotNr === null ? null : await survey.ofOtherHost(strangers);
    if (unconfirmed !== null) throw mayBePaused(metaDevice.path, unconfirmed);
  }

  const { own } = survey;
  if (own !== undefined) {
    const lastRid = quorumEvent(own, F.QUORUM_EVENT_BEGIN).rid;
    return { lastRid, replaced: inSlot, isTakeover: inSlot.length > 0 };
  }
  // Any of them may have had the slot, but none is known to.
  return { lastRid: null, replaced: [], isTakeover: strangers.length > 0 };
}

function mayBePaused(metaPath: string, rid: bigint): ScoutfsError {
  return new ScoutfsError('SLOT_IN_USE', 'EBUSY', {
    message: `${metaPath}: the volume may be in use by another host: its mount ${hex16(rid)} ` +
      'does not answer, but may only be paused; make sure that the host is off, run scoutfs ' +
      `fenced --confirm-off ${shellWord(metaPath)}, and try again`,
  });
}

async function requireSilence(d: TakeoverDeps, survey: Survey, strangers: readonly bigint[]):
Promise<void> {
  const { metaDevice, metaSuper } = d.vol;
  const probe = new MountProbe(d.env, metaDevice, strangers);
  const names = strangers.slice(0, 3).map(hex16).join(', ');
  d.waiting(`mount ${names} was not unmounted, and may be running on another host`);

  // Upstream's module and our earlier releases answer no questions. What they write instead counts
  // only if no other mount can have written it.
  const mounts = await survey.mounts() ?? [];
  const areAlone = mounts.every((m) => strangers.includes(m.rid));
  const leaders = survey.unfenced.filter((old) => strangers.includes(old.rid));
  const hasOtherSign = async (): Promise<boolean> => {
    if (d.givingUp?.aborted === true) {
      throw errnoError('EINTR', `cancelled ${String(d.givingUp.reason)}`);
    }
    if (leaders.length === 0) return false;

    const found = await readOfflineSuper(metaDevice).catch(() => null);
    // The seq stays the same until a transaction opens, which write-back can delay for long.
    const hasCommitted = found !== null && found.sb.hdr.crc !== metaSuper.hdr.crc;
    const hasErased = areAlone && probe.wasErased;
    return (hasCommitted || hasErased) && !await hasSuccessor(d, leaders);
  };

  const waitMs = leaders.every((old) => isMarkedRid(old.rid)) ? REPLY_WAIT_MS : MODULE_SILENCE_MS;
  if (await probe.staysSilent(waitMs, hasOtherSign)) return;
  throw new ScoutfsError('SLOT_IN_USE', 'EBUSY', {
    message: `${metaDevice.path}: the volume is in use by another host or container with the ` +
      'same quorum slot or address; unmount it there first, or give each host its own slot and ' +
      'address',
  });
}

/** Whether a server that has fenced the `leaders` can have written what was just read. */
async function hasSuccessor({ env, vol }: TakeoverDeps, leaders: readonly OldLeader[]):
Promise<boolean> {
  const { qconf, hdr: { fsid } } = vol.metaSuper;
  const hasLater = async (event: number): Promise<boolean> => {
    const latest = await latestElection(vol.metaDevice, presentSlots(qconf), fsid, null, event);
    return latest !== null &&
      leaders.every((old) => latest.term > old.term && latest.rid !== old.rid);
  };
  if (await hasLater(F.QUORUM_EVENT_FENCE)) return true;
  if (!await hasLater(F.QUORUM_EVENT_ELECT)) return false;

  // An election alone proves nothing, because its fence request may be failing.
  await env.clock.sleep(FENCE_EVENT_WAIT_MS);
  return hasLater(F.QUORUM_EVENT_FENCE);
}
