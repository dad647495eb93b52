/**
 * Checks whether a volume is mounted. It detects a recorded client, or a quorum member with a
 * begin event and no later end event. This guards against mistakes; it is not a lock.
 *
 * A member that crashed never writes its end event. It is known to be gone if a server in another
 * slot started in a term no earlier than any of the member's, and has since stopped without leaving
 * a client. That server, or an earlier one, must have fenced the member. A live member that is
 * waiting for a quorum has stood for election in a later term. Upstream's tools refuse such a
 * volume indefinitely.
 *
 * Spec: mkfs.md 8.1, cli.md 1.5.
 */
import {
  AF_NONE, QUORUM_BLKNO, QUORUM_EVENT_BEGIN, QUORUM_EVENT_END, QUORUM_EVENT_FENCE,
  QUORUM_EVENT_STOP, QuorumBlockEvent,
} from '../core/format.js';
import type { SuperBlock } from '../core/format.js';
import type { Device } from '../env/device.js';
import { ScoutfsError, asScoutfsError } from '../observe/errors.js';
import { readBlock } from './block.js';
import { viewOf } from '../util/bytes.js';
import { hex16 } from '../util/text.js';

/** Offset of `events` in a quorum block. */
const EVENTS_OFFSET = 40;
const EVENTS = QUORUM_EVENT_END + 1;

interface SlotEvents {
  slot: number;
  events: readonly QuorumBlockEvent[];
}

/** Raw: the block is not verified. */
async function readEvents(meta: Device, slot: number): Promise<SlotEvents> {
  const v = viewOf(await readBlock(meta, 'small', QUORUM_BLKNO + slot));
  const events = Array.from({ length: EVENTS }, (_, n) =>
    QuorumBlockEvent.read(v, EVENTS_OFFSET + n * QuorumBlockEvent.size));
  return { slot, events };
}

function eventText(name: string, e: QuorumBlockEvent | undefined): string {
  return e === undefined ? '' : `${name} event: rid ${hex16(e.rid)} term ${e.term} ` +
    `write_nr ${e.writeNr}`;
}

function hasBegun({ events }: SlotEvents): boolean {
  return (events[QUORUM_EVENT_BEGIN]?.writeNr ?? 0) > (events[QUORUM_EVENT_END]?.writeNr ?? 0);
}

/** The term of a server that came up in this slot and has stopped; -1 without one. */
function servedTerm({ events }: SlotEvents): number {
  const fence = events[QUORUM_EVENT_FENCE]?.term ?? 0;
  return fence > 0 && (events[QUORUM_EVENT_STOP]?.term ?? 0) >= fence ? fence : -1;
}

/** Whether a member without an end event is known to have been fenced. */
function isGone(member: SlotEvents, all: readonly SlotEvents[]): boolean {
  const { rid } = member.events[QUORUM_EVENT_BEGIN] ?? { rid: 0n };
  const last = Math.max(...member.events.filter((e) => e.rid === rid).map((e) => e.term));
  return all.some((other) => other !== member && servedTerm(other) >= last);
}

async function usedSlots(meta: Device, sb: SuperBlock): Promise<SlotEvents[]> {
  const all: SlotEvents[] = [];
  for (const [slot, { addr }] of sb.qconf.slots.entries()) {
    if (addr.family !== AF_NONE) all.push(await readEvents(meta, slot));
  }
  return all.filter((s) => hasBegun(s) && !isGone(s, all));
}

/** The rids of the members that may be running. @throws DEVICE_IO (EIO) */
export async function recordedMembers(meta: Device, sb: SuperBlock): Promise<bigint[]> {
  return (await usedSlots(meta, sb)).map(({ events }) => events[QUORUM_EVENT_BEGIN]?.rid ?? 0n);
}

/** @throws IN_USE (EBUSY) with the evidence; DEVICE_IO (EIO) */
export async function checkNotInUse(meta: Device, sb: SuperBlock): Promise<void> {
  if (sb.mountedClients.ref.blkno !== 0) {
    throw new ScoutfsError('IN_USE', 'EBUSY', {
      message: `${meta.path}: the volume has mounted clients`,
    });
  }
  const [used] = await usedSlots(meta, sb);
  if (used === undefined) return;
  throw new ScoutfsError('IN_USE', 'EBUSY', {
    message: `${meta.path}: quorum slot ${used.slot} is in use: ` +
      `${eventText('begin', used.events[QUORUM_EVENT_BEGIN])}, ` +
      eventText('end', used.events[QUORUM_EVENT_END]),
  });
}

/** As `checkNotInUse`, for commands that have --crashed. @throws IN_USE (EBUSY) */
export async function checkUnmounted(meta: Device, sb: SuperBlock): Promise<void> {
  try {
    await checkNotInUse(meta, sb);
  } catch (e) {
    const error = asScoutfsError(e);
    if (error.code !== 'IN_USE') throw error;
    throw new ScoutfsError('IN_USE', 'EBUSY', {
      message: `${error.message}; unmount it on all nodes, or if all its mounts have crashed, ` +
        'use --crashed',
    });
  }
}
