/**
 * `scoutfs fenced --confirm-off META-DEVICE`: lets this host take the quorum slots of a silent host
 * that has the same addresses. It replaces that host's tags (quorum/host_tag.ts) with ours, so the
 * next mount proceeds as after a reboot, and any third host is still refused.
 *
 * Invariants
 *   - only the tags of slots at this host's addresses change, and no event does
 *   - a block is written only if its mount has ignored a probe and has recorded no event since
 */
import { BLOCK_SM_SIZE, QUORUM_BLKNO, QUORUM_EVENT_BEGIN } from '../../core/format.js';
import { MountProbe, REPLY_WAIT_MS } from '../../disk/mount_probe.js';
import { checkIsMeta, readOfflineSuper } from '../../disk/super.js';
import type { Device } from '../../env/device.js';
import type { Env } from '../../env/env.js';
import { ScoutfsError, errnoError } from '../../observe/errors.js';
import { hostTagOf, isOfOtherHost } from '../../server/quorum/host_tag.js';
import type { SlotBlock } from '../../server/quorum/quorum_block.js';
import {
  encodeQuorumBlock, presentSlots, quorumEvent, readQuorumBlock, readQuorumBlockOrError,
} from '../../server/quorum/quorum_block.js';
import { hex16 } from '../../util/text.js';
import { DANGER } from './confirm.js';

export interface SilentHostDeps {
  env: Env;
  out(text: string): void;
  /** @throws if the administrator does not agree */
  agree(): Promise<void>;
}

const ridOf = ({ block }: SlotBlock): bigint => quorumEvent(block, QUORUM_EVENT_BEGIN).rid;

function notOff(meta: Device): ScoutfsError {
  return errnoError('EBUSY', `${meta.path}: the other host is not off, because its mount still ` +
    'uses the device: unmount the volume there, or power the host off');
}

/** @throws EBUSY if the other host is running */
export async function confirmSilentHost(d: SilentHostDeps, meta: Device): Promise<void> {
  const { sb } = await readOfflineSuper(meta);
  checkIsMeta(meta, sb);
  const { fsid } = sb.hdr;
  const host = d.env.localMounts(meta.path);

  const foreign: SlotBlock[] = [];
  for (const { nr } of presentSlots(sb.qconf).filter(({ at }) => host.isLocal(at.addr))) {
    const block = await readQuorumBlockOrError(meta, nr, fsid);
    if (block instanceof ScoutfsError || !isOfOtherHost(host, block)) continue;
    foreign.push({ slot: nr, block });
  }
  if (foreign.length === 0) {
    d.out('No other host has a quorum slot at an address of this host; nothing was changed.');
    return;
  }

  for (const found of foreign) {
    d.out(`${meta.path}: mount ${hex16(ridOf(found))} of another host has slot ${found.slot}.`);
  }
  d.out(DANGER);
  await d.agree();

  d.out('Looking for signs of life.');
  const probe = new MountProbe(d.env, meta, foreign.map(ridOf), 'running');
  if (!await probe.staysSilent(REPLY_WAIT_MS)) throw notOff(meta);

  for (const found of foreign) {
    const block = await readQuorumBlock(meta, found.slot, fsid);
    if (block.writeNr !== found.block.writeNr) throw notOff(meta);

    const bytes = encodeQuorumBlock({ ...block, hostTag: hostTagOf(host, ridOf(found)) });
    await meta.write((QUORUM_BLKNO + found.slot) * BLOCK_SM_SIZE, bytes);
  }
  await meta.flush();
  d.out('This host can now mount the volume.');
}
