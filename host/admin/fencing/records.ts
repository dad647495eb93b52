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
import { readOfflineSuper } from '../../disk/super.js';
import type { Env } from '../../env/env.js';
import { ipv4String } from '../../env/net.js';
import type { FenceRecord } from '../../observe/archive/state_dir.js';
import { STATE_FILE, fenceRecordOf } from '../../observe/archive/state_dir.js';
import { ARC, decodeJson } from '../../observe/archive/stored.js';
import { asScoutfsError } from '../../observe/errors.js';
import { readMountedClients } from '../../server/mounted_clients.js';
import { forReading, withDevice } from '../../tools/with_devices.js';

const CORE_MEMORY_BYTES = 16 * 1024 * 1024;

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

/** Reads the metadata device, because only the leader lists these mounts in a control file. */
export function addrsWithoutSlot(env: Env, meta: string): Promise<number[]> {
  return withDevice(env, forReading(meta), async (device) => {
    const core = new Core(env.random, { memoryBytes: CORE_MEMORY_BYTES });
    const { sb } = await readOfflineSuper(device);
    core.setVolume(device, sb.hdr.fsid, sb.totalMetaBlocks);

    const mounts = await readMountedClients(core, sb.mountedClients);
    return [...new Set(mounts.filter(({ quorum }) => !quorum).map(({ addr }) => addr.addr))];
  });
}
