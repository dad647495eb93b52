/**
 * Determines which mounts a new server has to fence before it reads the volume.
 *
 * The quorum blocks name the earlier leaders. A slot whose block is unreadable may hide one. It is
 * ignored only if the readable blocks prove that it did not lead; otherwise the slot as a whole is
 * fenced. Decision 32 has the argument. Source: quorum.md 6.
 */
import type { Core } from '../../core/core.js';
import * as F from '../../core/format.js';
import { readOfflineSuper } from '../../disk/super.js';
import type { Device } from '../../env/device.js';
import { ScoutfsError, errnoError } from '../../observe/errors.js';
import { slotRid } from '../fence.js';
import type { MountedClient } from '../mounted_clients.js';
import { readMountedClients } from '../mounted_clients.js';
import { votesNeeded } from './quorum_agent.js';
import type { OldLeader, Slot, SlotBlock } from './quorum_block.js';
import { leadersToFence, quorumEvent, readQuorumBlockOrError, servedTerm } from
  './quorum_block.js';

/** With fewer slots, two members can be elected in one term. */
const MAJORITY_SLOTS_MIN = 3;
const LONG_AGO = { sec: 0, nsec: 0 };

export interface NewLeader {
  core: Core;
  metaDevice: Device;
  fsid: bigint;
  slots: readonly Slot[];
  slotNr: number;
  term: number;
  rid: bigint;
}

export interface FenceTarget extends Omit<OldLeader, 'term'> {
  addr: number;
  /** Why the slot's block is unreadable, for a mount that is only presumed to have led. */
  cause?: ScoutfsError;
}

/**
 * Whether the readable `blocks` show that no other slot can have a leader that the server of `term`
 * must know of: they are a majority, none has a later term, and they name the leader of every term
 * since the last completed fencing.
 */
export function accountsForAllTerms(blocks: readonly SlotBlock[], slots: number, term: number):
boolean {
  if (slots < MAJORITY_SLOTS_MIN || blocks.length < votesNeeded(slots)) return false;
  if (blocks.some(({ block }) => block.events.some((e) => e.term > term))) return false;
  const termsOf = (kind: number): number[] => blocks.map((b) => quorumEvent(b.block, kind).term);
  const elected = termsOf(F.QUORUM_EVENT_ELECT);
  for (let t = Math.max(...termsOf(F.QUORUM_EVENT_FENCE)) + 1; t < term; t++) {
    if (!elected.includes(t)) return false;
  }
  return true;
}

/**
 * @throws EAGAIN if another member was elected in our term or a later one. It started after our
 * election, so it is alive and one of us must stop. If both detect this, both stop. EIO if our own
 * block is unreadable.
 */
export async function readOldLeaders(d: NewLeader): Promise<FenceTarget[]> {
  const { metaDevice, slots, slotNr, fsid, term, rid } = d;
  const blocks: SlotBlock[] = [];
  const unreadable: FenceTarget[] = [];
  for (const { nr, at } of slots) {
    const block = await readQuorumBlockOrError(metaDevice, nr, fsid);
    if (block instanceof ScoutfsError) {
      if (nr === slotNr) throw block;
      // A running member is about to rewrite its block, so it gets the time of a leaving one.
      unreadable.push({
        slot: nr, rid: slotRid(nr), addr: at.addr, isLeaving: true, since: LONG_AGO, cause: block,
      });
      continue;
    }
    blocks.push({ slot: nr, block });
    if (nr === slotNr || servedTerm(block) < term) continue;
    throw errnoError('EAGAIN', `slot ${nr} was elected in term ${servedTerm(block)
    }, we in term ${term}: stepping down`);
  }
  const known = leadersToFence(blocks, term, rid).map((old) =>
    ({ ...old, addr: slots.find((s) => s.nr === old.slot)?.at.addr ?? 0 }));
  const [first] = unreadable;
  if (first === undefined || accountsForAllTerms(blocks, slots.length, term)) return known;
  const named = blocks.flatMap(({ block }) => block.events.map((e) => e.rid));
  const unnamed = (await recordedMounts(d)).filter((m) => m.quorum && !named.includes(m.rid))
    .map((m) => ({ ...first, rid: m.rid, addr: m.addr.addr }));
  return [...known, ...unreadable, ...unnamed];
}

/**
 * The mounts in the last commit. They supply rids for fence programs that stop one mount instead
 * of its host.
 */
async function recordedMounts({ core, metaDevice, fsid }: NewLeader): Promise<MountedClient[]> {
  const { sb } = await readOfflineSuper(metaDevice, fsid);
  core.setVolume(metaDevice, fsid, sb.totalMetaBlocks);
  return readMountedClients(core, sb.mountedClients);
}
