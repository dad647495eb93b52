/**
 * The quorum configuration, the slots' event blocks, and the state derived from them.
 *
 *   small block 17 + slot of the metadata device
 *  ╒══════════╤═══════════╤═══════╤══════╤═══════╤═══════╤══════╤═════╤═══════╕
 *  │ header 32│ write_nr 8│ BEGIN │ TERM │ ELECT │ FENCE │ STOP │ END │ zeros │
 *  ╘══════════╧═══════════╧═══════╧══════╧═══════╧═══════╧══════╧═════╧═══════╛
 *                           40 bytes each: write_nr, rid, term, time
 *
 * The padding of BEGIN's time holds the host tag (host_tag.ts).
 *
 * A slot's block is written only by the mount in that slot (own_block.ts), and read by all mounts:
 * clients find the server in it, new servers the leaders they have to fence (old_leaders.ts).
 * Source: quorum.md 1, 4, 6, 7.
 */
import type { Device } from '../../env/device.js';
import { alignedMemory } from '../../env/device.js';
import type { Endpoint } from '../../env/net.js';
import { endpointString } from '../../env/net.js';
import type { Network } from '../../net/peer_networks.js';
import { isInside, networksString } from '../../net/peer_networks.js';
import type { WallTime } from '../../env/clock.js';
import { crc32c } from '../../core/crc32c.js';
import * as F from '../../core/format.js';
import { ScoutfsError, asScoutfsError, errnoError } from '../../observe/errors.js';
import { viewOf } from '../../util/bytes.js';

const CRC_INIT = 0xffffffff;
const CRC_BYTES = 4;
const PORT_LAST = 65534;
const MULTICAST_FIRST = 0xe0000000;
const MULTICAST_LAST = 0xefffffff;
const BROADCAST = 0xffffffff;
const READS_MAX = 3;
const HOST_TAG_OFFSET = 76;

/** The error code of a block that was read but is invalid. */
export const BAD_QUORUM_BLOCK = 'QUORUM_BLOCK';

/**
 * The term in the STOP of a server that has not fenced the previous leader of its own slot. Its
 * real term would tell all implementations that this leader has stopped too.
 */
export const UNFENCED_STOP_TERM = 0;

export interface Slot {
  nr: number;
  at: Endpoint;
}

export interface TaggedQuorumBlock extends F.QuorumBlock {
  hostTag?: number | undefined;
}

export interface SlotBlock {
  slot: number;
  block: TaggedQuorumBlock;
}

/** The configured slots in order of their numbers. */
export function presentSlots(qconf: F.QuorumConfig): Slot[] {
  return qconf.slots.flatMap((s, nr) => s.addr.family === F.AF_IPV4
    ? [{ nr, at: { addr: s.addr.addr, port: s.addr.port } }] : []);
}

/** Members must be able to reach each other. @throws EINVAL for a slot outside of `networks` */
export function checkSlotsInside(slots: readonly Slot[], networks: readonly Network[]): void {
  const outside = slots.find((s) => !isInside(networks, s.at.addr));
  if (outside === undefined) return;
  throw badConfig(`quorum slot ${outside.nr} at ${endpointString(outside.at)
  } is outside of peer_networks=${networksString(networks)}`);
}

/**
 * Checks what a mount needs of the configuration. `slotNr` is the mount's own slot or
 * null. @returns the configured slots  @throws EINVAL in one line
 */
export function checkQuorumConfig(qconf: F.QuorumConfig, slotNr: number | null): Slot[] {
  const slots = presentSlots(qconf);
  if (slots.length === 0) throw badConfig('no quorum slot is configured');
  for (const s of slots) {
    const { addr, port } = s.at;
    const name = `quorum slot ${s.nr} has`;
    if (addr === 0 || addr === BROADCAST || (addr >= MULTICAST_FIRST && addr <= MULTICAST_LAST)) {
      throw badConfig(`${name} an invalid unicast address: ${endpointString(s.at)}`);
    }
    if (port === 0 || port > PORT_LAST) {
      throw badConfig(`${name} an invalid port: ${endpointString(s.at)}`);
    }
    const twin = slots.find((o) => o.nr < s.nr && o.at.addr === addr && o.at.port === port);
    if (twin !== undefined) {
      throw badConfig(`quorum slots ${twin.nr} and ${s.nr} have the same address: ${
        endpointString(s.at)}`);
    }
  }
  if (slotNr !== null && !slots.some((s) => s.nr === slotNr)) {
    throw badConfig(`quorum slot ${slotNr} is not configured (slots: ${
      slots.map((s) => s.nr).join(', ')})`);
  }
  return slots;
}

function badConfig(message: string): ScoutfsError {
  return new ScoutfsError('QUORUM_CONFIG', 'EINVAL', { message });
}

/** Bytes of a whole block with its checksum. */
export function encodeQuorumBlock(block: TaggedQuorumBlock): Uint8Array {
  const bytes = alignedMemory(F.BLOCK_SM_SIZE);
  const view = viewOf(bytes);
  F.QuorumBlock.write(view, 0, block);
  view.setUint32(HOST_TAG_OFFSET, block.hostTag ?? 0, true);
  view.setUint32(0, crc32c(CRC_INIT, bytes.subarray(CRC_BYTES)), true);
  return bytes;
}

/** Checks and decodes a slot's block. @throws EIO */
export function decodeQuorumBlock(bytes: Uint8Array, slot: number, fsid: bigint):
TaggedQuorumBlock {
  const view = viewOf(bytes);
  const hdr = F.BlockHeader.read(view, 0);
  let fault = '';
  if (crc32c(CRC_INIT, bytes.subarray(CRC_BYTES)) !== hdr.crc) fault = 'checksum';
  else if (hdr.magic !== F.BLOCK_MAGIC_QUORUM) fault = 'magic';
  else if (hdr.fsid !== fsid) fault = 'fsid';
  else if (hdr.blkno !== F.QUORUM_BLKNO + slot) fault = 'block number';
  if (fault !== '') {
    throw new ScoutfsError(BAD_QUORUM_BLOCK, 'EIO', {
      message: `quorum block of slot ${slot} has a wrong ${fault}`, data: { slot },
    });
  }

  const hostTag = view.getUint32(HOST_TAG_OFFSET, true);
  return { ...F.QuorumBlock.read(view, 0), ...hostTag !== 0 && { hostTag } };
}

/** Removes the host tag from an encoded block. A corrupt block stays corrupt. */
export function eraseHostTag(bytes: Uint8Array): void {
  const view = viewOf(bytes);
  const crcOf = (): number => crc32c(CRC_INIT, bytes.subarray(CRC_BYTES));
  if (crcOf() !== view.getUint32(0, true)) return;

  view.setUint32(HOST_TAG_OFFSET, 0, true);
  view.setUint32(0, crcOf(), true);
}

/** Reads a slot's block. @throws EIO */
export async function readQuorumBlock(device: Device, slot: number, fsid: bigint):
Promise<TaggedQuorumBlock> {
  const bytes = alignedMemory(F.BLOCK_SM_SIZE);
  await device.read((F.QUORUM_BLKNO + slot) * F.BLOCK_SM_SIZE, bytes);
  return decodeQuorumBlock(bytes, slot, fsid);
}

/** A slot's block, or the error if repeated reads fail: its owner may be writing it. */
export async function readQuorumBlockOrError(device: Device, slot: number, fsid: bigint):
Promise<TaggedQuorumBlock | ScoutfsError> {
  for (let reads = 1; ; reads++) {
    try {
      return await readQuorumBlock(device, slot, fsid);
    } catch (e) {
      if (reads === READS_MAX) return asScoutfsError(e);
    }
  }
}

export function quorumEvent(block: F.QuorumBlock, kind: number): F.QuorumBlockEvent {
  const e = block.events[kind];
  if (e === undefined) throw errnoError('EINVAL', `no quorum event ${kind}`);
  return e;
}

/** What elections start from. */
export interface StartState {
  /** greatest term of any event of any mount */
  term: number;
  liveServer: boolean;
}

/**
 * Reads the other slots, skipping unreadable blocks. `own` is our block, or null if it is lost. A
 * leader recorded in our own slot has died or is being replaced (super/takeover.ts),
 * so its heartbeats are not awaited.
 */
export async function readStartState(device: Device, others: readonly Slot[], fsid: bigint,
  own: F.QuorumBlock | null, now: WallTime): Promise<StartState> {
  const blocks: F.QuorumBlock[] = [];
  for (const s of others) {
    const block = await readQuorumBlock(device, s.nr, fsid).catch(() => null);
    if (block !== null) blocks.push(block);
  }
  const liveServer = blocks.some((block) => servedTerm(block) > 0);
  const events = [...blocks, ...own === null ? [] : [own]].flatMap((block) => block.events);
  const term = Math.max(0, ...events.filter((e) => e.rid !== 0n).map((e) => e.term));
  // A member that can elect itself may have led in terms that only its lost block recorded. Clients
  // identify a server by its term, so those must not be used again.
  const mayRepeat = own === null && others.length < 2 && !liveServer;
  return { term: mayRepeat ? Math.max(term, now.sec) : term, liveServer };
}

/** The term of a server that is not known to have stopped, or 0. */
export function servedTerm(block: F.QuorumBlock): number {
  const elect = quorumEvent(block, F.QUORUM_EVENT_ELECT);
  const stop = quorumEvent(block, F.QUORUM_EVENT_STOP);
  const hasGivenUp =
    stop.term === UNFENCED_STOP_TERM && stop.rid === elect.rid && stop.writeNr > elect.writeNr;
  return elect.term > stop.term && !hasGivenUp ? elect.term : 0;
}

/** The slot with the latest server that is not known to have stopped, or null. */
export function serverSlot(blocks: readonly SlotBlock[]): number | null {
  let best: { slot: number; term: number } | null = null;
  for (const { slot, block } of blocks) {
    const term = servedTerm(block);
    if (term > (best?.term ?? 0)) best = { slot, term };
  }
  return best?.slot ?? null;
}

/** The server's address; see `findLeader`. */
export async function findServer(device: Device, slots: readonly Slot[], fsid: bigint):
Promise<Endpoint | null> {
  return (await findLeader(device, slots, fsid))?.at ?? null;
}

/**
 * The leader according to the readable blocks; it may already be gone.
 * @returns null when there is none  @throws EIO when no slot's block can be read
 */
export async function findLeader(device: Device, slots: readonly Slot[], fsid: bigint):
Promise<{ at: Endpoint; rid: bigint; term: number } | null> {
  const reads = await Promise.allSettled(slots.map(async (s) =>
    ({ slot: s.nr, block: await readQuorumBlock(device, s.nr, fsid) })));
  const blocks = reads.flatMap((r) => r.status === 'fulfilled' ? [r.value] : []);
  if (blocks.length === 0 && reads[0]?.status === 'rejected') throw asScoutfsError(reads[0].reason);
  const nr = serverSlot(blocks);
  const slot = slots.find((s) => s.nr === nr);
  const found = blocks.find((b) => b.slot === nr);
  if (slot === undefined || found === undefined) return null;

  const { rid, term } = quorumEvent(found.block, F.QUORUM_EVENT_ELECT);
  return { at: slot.at, rid, term };
}

/**
 * The last election of another slot than `ownSlot`, whether or not its server still runs;
 * slots whose blocks cannot be read are skipped.
 * @param event FENCE selects the leaders that have finished fencing
 * @returns null when there was none
 */
export async function latestElection(device: Device, slots: readonly Slot[], fsid: bigint,
  ownSlot: number | null, event: number = F.QUORUM_EVENT_ELECT):
Promise<{ slot: number; term: number; rid: bigint } | null> {
  let latest: { slot: number; term: number; rid: bigint } | null = null;
  for (const { nr } of slots) {
    if (nr === ownSlot) continue;
    const block = await readQuorumBlock(device, nr, fsid).catch(() => null);
    if (block === null) continue;
    const { term, rid } = quorumEvent(block, event);
    if (term > (latest?.term ?? 0)) latest = { slot: nr, term, rid };
  }
  return latest;
}

/** An earlier leader that may still write. */
export interface OldLeader {
  slot: number;
  rid: bigint;
  term: number;
  /** It knows of a later term: its server is being stopped, and will be recorded as such. */
  isLeaving: boolean;
  /** When it began to lead, by the clock of its host. */
  since: WallTime;
}

/** The leaders that a server of `term` by `rid` has to fence before it reads anything. */
export function leadersToFence(blocks: readonly SlotBlock[], term: number, rid: bigint):
OldLeader[] {
  const fenced = Math.max(0,
    ...blocks.map((b) => quorumEvent(b.block, F.QUORUM_EVENT_FENCE).term));
  const out: OldLeader[] = [];
  for (const { slot, block } of blocks) {
    const elect = quorumEvent(block, F.QUORUM_EVENT_ELECT);
    const fence = quorumEvent(block, F.QUORUM_EVENT_FENCE);
    const stop = quorumEvent(block, F.QUORUM_EVENT_STOP);
    const last = quorumEvent(block, F.QUORUM_EVENT_TERM);
    const records: F.QuorumBlockEvent[] = [];
    if (servedTerm(block) > 0) records.push(elect);
    if (fence.term > stop.term && fence.term < elect.term) records.push(fence);
    for (const e of records) {
      if (e.term !== 0 && e.term >= fenced && e.term <= term && e.rid !== rid) {
        out.push({
          slot, rid: e.rid, term: e.term, isLeaving: last.rid === e.rid && last.term > elect.term,
          since: { sec: Number(e.ts.sec), nsec: e.ts.nsec },
        });
      }
    }
  }
  return out;
}

/** A quorum datagram. */
export function encodeQuorumMessage(fsid: bigint, type: number, term: number, from: number):
Uint8Array {
  const bytes = new Uint8Array(F.QuorumMessage.size);
  const view = viewOf(bytes);
  F.QuorumMessage.write(view, 0, { fsid, version: 0, term, type, from, crc: 0 });
  view.setUint32(28, crc32c(CRC_INIT, bytes.subarray(0, 28)), true);
  return bytes;
}

/** Upper limit for received terms, so that the next term can always be represented. */
const TERM_MAX = 2n ** 52n;

/** A valid datagram of a configured slot of this volume, or null. */
export function decodeQuorumMessage(bytes: Uint8Array, fsid: bigint, slots: readonly Slot[]):
{ type: number; term: number; from: number } | null {
  if (bytes.length !== F.QuorumMessage.size) return null;
  const view = viewOf(bytes);
  if (crc32c(CRC_INIT, bytes.subarray(0, 28)) !== view.getUint32(28, true)) return null;
  if (view.getBigUint64(0, true) !== fsid) return null;
  const term = view.getBigUint64(16, true);
  const type = view.getUint8(24);
  const from = view.getUint8(25);
  if (term > TERM_MAX || type >= F.QUORUM_MSG_INVALID) return null;
  return slots.some((s) => s.nr === from) ? { type, term: Number(term), from } : null;
}
