/**
 * Words a growth report for the logs and for `resize-devices`: the hosts, the cause, the way out.
 */
import type { NetResizeDevices } from '../core/format.js';
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE } from '../core/format.js';
import { RESCAN_COMMANDS } from '../disk/short_device.js';
import { ipv4String } from '../env/net.js';
import type { GrowthReport, UnconfirmedMount } from '../net/growth_messages.js';
import type { ScoutfsError } from '../observe/errors.js';
import { errnoError } from '../observe/errors.js';
import { bytesText, counted, hex16 } from '../util/text.js';

const DEVICES = [
  { name: 'metadata', total: 'newTotalMetaBlocks', size: 'metaBlocks', unitBytes: BLOCK_LG_SIZE },
  { name: 'data', total: 'newTotalDataBlocks', size: 'dataBlocks', unitBytes: BLOCK_SM_SIZE },
] as const;

export const UNVERIFIED_ADVICE = 'rescan the devices there now, unless that is done: ' +
  'a host that still sees the old size can block the cluster';

const UNVERIFIED_CAUSES: Record<UnconfirmedMount['state'], string> = {
  tooSmall: 'a device is smaller than the volume',
  silent: 'a mount has not responded',
  unsupported: "upstream's module and earlier releases cannot be asked",
};

/** The address is 0 if it is unknown, which happens only for the host that words the report. */
const hostOf = ({ addr }: UnconfirmedMount): string => addr === 0 ? 'this host' : ipv4String(addr);

function mountNames(mounts: readonly UnconfirmedMount[]): string {
  return mounts.map((m) => `${hostOf(m)} (mount ${hex16(m.rid)})`).join(', ');
}

function tooSmallClauses(totals: NetResizeDevices, mounts: readonly UnconfirmedMount[]): string[] {
  return DEVICES.flatMap(({ name, total, size, unitBytes }) => {
    const hosts = new Set(mounts.filter((m) => m.sizes[size] < totals[total])
      .map((m) => `${hostOf(m)} (${bytesText(m.sizes[size] * unitBytes)})`));
    const bytes = totals[total] * unitBytes;

    return hosts.size === 0 ? [] : [`the ${name} device is smaller than ${bytesText(bytes)} (${
      bytes} bytes) on ${[...hosts].join(', ')}`];
  });
}

/** EINVAL if a device is too small, and EAGAIN if mounts are only silent. */
export function growthRefusal(totals: NetResizeDevices, { mounts, omittedNr }: GrowthReport):
ScoutfsError {
  const small = mounts.filter((m) => m.state === 'tooSmall');
  const silent = mounts.filter((m) => m.state === 'silent');

  const clauses = tooSmallClauses(totals, small);
  if (small.length > 0) clauses.push(`enlarge it, and rescan it there (${RESCAN_COMMANDS})`);
  if (silent.length > 0) {
    clauses.push(`no device sizes were received from ${mountNames(silent)}`,
      'try again when every mount responds, or has been unmounted or fenced (see scoutfs cluster)');
  }
  if (omittedNr > 0) clauses.push(`the same applies to ${counted(omittedNr, 'more mount')}`);

  return errnoError(small.length > 0 ? 'EINVAL' : 'EAGAIN',
    `${clauses.join('; ')}; the volume is unchanged`);
}

function causesOf(mounts: readonly UnconfirmedMount[]): string {
  return [...new Set(mounts.map((m) => UNVERIFIED_CAUSES[m.state]))].join(', and ');
}

/** Names the mounts that have not confirmed the volume's sizes; null if there are none. */
export function growthWarning({ mounts, omittedNr }: GrowthReport, why = causesOf(mounts)):
string | null {
  if (mounts.length === 0) return null;

  const more = omittedNr === 0 ? '' : ` and ${counted(omittedNr, 'more mount')}`;
  return `the new sizes were not verified on ${mountNames(mounts)}${more}, because ${why}; ${
    UNVERIFIED_ADVICE}`;
}
