/**
 * What a volume stores about fencing, for `setup` and `doctor`: each member's last test of the
 * fence devices, and the mounts that may have to be fenced.
 *
 *   state: arc.fence.ADDRESS   {hosts, off, digest}
 *
 * Invariant: a record lists no host if its test has failed.
 */
import { openFile } from '../../api/open.js';
import { Core } from '../../core/core.js';
import { QUORUM_EVENT_BEGIN } from '../../core/format.js';
import type { SuperBlock } from '../../core/format.js';
import { MountProbe, REPLY_WAIT_MS } from '../../disk/mount_probe.js';
import { readOfflineSuper } from '../../disk/super.js';
import type { Device } from '../../env/device.js';
import type { Env } from '../../env/env.js';
import type { Endpoint } from '../../env/net.js';
import { ipv4String } from '../../env/net.js';
import { isMarkedRid } from '../../net/rid_mark.js';
import type { FenceRecord } from '../../observe/archive/state_dir.js';
import { STATE_FILE, fenceRecordOf } from '../../observe/archive/state_dir.js';
import { ARC, decodeJson } from '../../observe/archive/stored.js';
import { ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import { slotRid } from '../../server/fence.js';
import type { MountedClient } from '../../server/mounted_clients.js';
import { readMountedClients } from '../../server/mounted_clients.js';
import { leadersToFence, presentSlots, quorumEvent, readQuorumBlockOrError } from
  '../../server/quorum/quorum_block.js';
import { forReading, withDevice } from '../../tools/with_devices.js';
import { hex16 } from '../../util/text.js';

const CORE_MEMORY_BYTES = 16 * 1024 * 1024;
const READS_MAX = 3;

export type { FenceRecord };

/** By member. One that has never completed `setup` has no entry. */
export async function fenceRecords(dir: string, members: readonly number[]):
Promise<Map<number, FenceRecord>> {
  await using file = await openFile(`${dir}/${STATE_FILE}`, 'path').catch((e: unknown) => {
    if (asScoutfsError(e).errno !== 'ENOENT') throw e;
    return null;
  });

  const records = new Map<number, FenceRecord>();
  for (const member of members) {
    const name = `${ARC}fence.${ipv4String(member)}`;
    const value = await file?.getXattr(name);
    if (value == null) continue;

    const record = fenceRecordOf(decodeJson(value, name));
    if (record !== undefined) records.set(member, record);
  }
  return records;
}

export interface RecordedMounts {
  fsid: string;
  /** All that a leader can ask to fence. `isSlot` stands for a corrupt quorum block's mount. */
  mounts: { rid: string; addr: number; isSlot?: true }[];
  /** The last mount of each slot; `writeNr` is null for a corrupt quorum block. */
  slots: { nr: number; at: Endpoint; rid: string; isOurs: boolean; writeNr: number | null }[];
}

/** @throws ESTALE if commits keep replacing the blocks */
async function readClients(env: Env, device: Device):
Promise<{ sb: SuperBlock; clients: MountedClient[] }> {
  const core = new Core(env.random, { memoryBytes: CORE_MEMORY_BYTES });
  for (let attempt = 1; ; attempt++) {
    const { sb } = await readOfflineSuper(device);
    core.setVolume(device, sb.hdr.fsid, sb.totalMetaBlocks);
    try {
      return { sb, clients: await readMountedClients(core, sb.mountedClients) };
    } catch (e) {
      if (attempt === READS_MAX || asScoutfsError(e).errno !== 'ESTALE') throw e;
    }
  }
}

/** Reads the metadata device, because only the leader lists all mounts in a control file. */
export async function mountedClients(env: Env, meta: string): Promise<MountedClient[]> {
  const { clients } = await withDevice(env, forReading(meta), (device) => readClients(env, device));
  return clients;
}

export async function addrsWithoutSlot(env: Env, meta: string): Promise<number[]> {
  const clients = await mountedClients(env, meta);
  return [...new Set(clients.filter(({ quorum }) => !quorum).map(({ addr }) => addr.addr))];
}

export function recordedMounts(env: Env, meta: string): Promise<RecordedMounts> {
  return withDevice(env, forReading(meta), async (device) => {
    const { sb, clients } = await readClients(env, device);
    const slots = await Promise.all(presentSlots(sb.qconf).map(async (slot) => {
      const block = await readQuorumBlockOrError(device, slot.nr, sb.hdr.fsid);
      return { ...slot, block: block instanceof ScoutfsError ? null : block };
    }));
    const blocks = slots.flatMap(({ nr, block }) => (block === null ? [] : { slot: nr, block }));
    const leaders = leadersToFence(blocks, Infinity, 0n);

    return {
      fsid: hex16(sb.hdr.fsid),
      mounts: [
        ...clients.map(({ rid, addr }) => ({ rid: hex16(rid), addr: addr.addr })),
        ...slots.flatMap(({ nr, at: { addr }, block }) => (block === null
          ? [{ rid: hex16(slotRid(nr)), addr, isSlot: true as const }]
          : leaders.filter(({ slot }) => slot === nr)
            .map(({ rid }) => ({ rid: hex16(rid), addr })))),
      ],
      slots: slots.map(({ nr, at, block }) => {
        const rid = block === null ? 0n : quorumEvent(block, QUORUM_EVENT_BEGIN).rid;
        return { nr, at, rid: hex16(rid), isOurs: rid !== 0n && isMarkedRid(rid),
          writeNr: block?.writeNr ?? null };
      }),
    };
  });
}

/**
 * The mounts that reply to a question in the probe block, which is all that this writes. One probe
 * asks them all, because concurrent probes overwrite each other's questions.
 */
export function answeringMounts(env: Env, meta: string, rids: readonly string[]):
Promise<string[]> {
  return withDevice(env, { path: meta, opts: {} }, async (device) => {
    let silent = rids.map((rid) => BigInt(`0x${rid}`));
    while (silent.length > 0) {
      const probe = new MountProbe(env, device, silent, 'running');
      if (await probe.staysSilent(REPLY_WAIT_MS)) break;
      silent = silent.filter((rid) => !probe.answered.includes(rid));
    }
    return rids.filter((rid) => !silent.includes(BigInt(`0x${rid}`)));
  });
}

export function fsidOf(env: Env, meta: string): Promise<string> {
  return withDevice(env, forReading(meta), async (device) =>
    hex16((await readOfflineSuper(device)).sb.hdr.fsid));
}
