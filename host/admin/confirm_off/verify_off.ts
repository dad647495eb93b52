/**
 * Verifies through the metadata device that a power-off has reached the mount of a fence request.
 * A fence device that belongs to another host reports off just as the right one does.
 *
 * Invariant: a probe that cannot be made is a failure, and never silence.
 */
import { parseIpv4 } from '../../env/net.js';
import { listMounts } from '../../env/os/rundir.js';
import { slotRid } from '../../server/fence.js';
import { hex16 } from '../../util/text.js';
import { query } from '../doctor/state_probe.js';
import type { FenceRequest } from '../fencing/jobs.js';

/** The request for a corrupt quorum block stands for any mount of the host. */
async function ridsOf(r: FenceRequest, metaDevice: string): Promise<string[] | undefined> {
  if (BigInt(`0x${r.rid}`) < slotRid(0)) return [r.rid];

  const records = await query('recordedMounts', metaDevice);
  return records?.mounts.filter(({ addr }) => addr === parseIpv4(r.ipv4Addr)).map(({ rid }) => rid);
}

/** @returns null if the mount is silent, else the failure */
export async function verifyOff(r: FenceRequest): Promise<string | null> {
  const leader = listMounts().find(({ ident }) => ident === r.ident);
  if (leader === undefined) return `mount ${r.ident}, which made the request, has ended`;

  const { metaDevice, fsid } = leader;
  const cannotProbe = `cannot verify the power-off through ${metaDevice}: scoutfs-fenced must be ` +
    'able to read and write the metadata device at that path';
  if (await query('fsid', metaDevice) !== hex16(fsid)) return cannotProbe;

  const rids = await ridsOf(r, metaDevice);
  if (rids === undefined) return cannotProbe;

  const answering = await query('answering', metaDevice, ...rids);
  if (answering === null) return cannotProbe;
  if (answering.length === 0) return null;

  return `the fence device of ${r.ipv4Addr} reports off, but mount ${answering.join(', ')} still ` +
    `answers through ${metaDevice}: the table of fence devices may name another host's device`;
}
