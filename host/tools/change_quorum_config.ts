/**
 * Replaces the whole quorum configuration of a volume that is not mounted. It is in
 * the metadata device's super block; quorum blocks keep old events.
 *
 * A copy (snapshot, clone) of a mounted volume lists the original's mounts and has the original's
 * addresses. With new addresses it becomes a separate cluster. `isCopy` ignores those mounts, and
 * requires that no address is reused, so that the two clusters cannot reach each other. The copy
 * also gets its own stored cluster key.
 *
 * If hosts have crashed and return with other addresses, or never return, the volume appears
 * mounted indefinitely. With `isCrashed` the administrator overrides the in-use check. The next
 * mount performs recovery.
 *
 * Upstream accepts a data device here and changes its copy, to no effect; we
 * refuse it.
 *
 * Spec: mkfs.md 8.3, 11.
 */
import { QuorumConfig } from '../core/format.js';
import type { SuperBlock } from '../core/format.js';
import type { Device } from '../env/device.js';
import { ScoutfsError } from '../observe/errors.js';
import { viewOf } from '../util/bytes.js';
import { Exclusion, REAL_ENV, breakStaleLock } from './exclusion.js';
import { checkUnmounted } from '../disk/in_use.js';
import { cloneConfigVersion } from '../disk/clone_id.js';
import { addrText, checkSlots, configuredSlots, slotArray } from '../disk/quorum_slots.js';
import type { SlotConfig } from '../disk/quorum_slots.js';
import { writeStoredKey } from '../disk/stored_key.js';
import { checkIsMeta, readOfflineSuper, rewriteSuper } from '../disk/super.js';

/** Offset of the quorum configuration in a super block. */
export const QCONF_OFFSET = 112;

/** Refuses addresses that the original volume uses. @throws BAD_SLOTS (EINVAL) */
export function checkAllNew(path: string, sb: SuperBlock, slots: readonly SlotConfig[]): void {
  const kept = configuredSlots(sb.qconf.slots)
    .find((o) => slots.some((s) => s.addr === o.addr && s.port === o.port));
  if (kept === undefined) return;
  throw new ScoutfsError('BAD_SLOTS', 'EINVAL', {
    message: `${path}: ${addrText(kept.addr)}:${kept.port} is an address of the original; ` +
      'a copy must use different addresses',
  });
}

/**
 * @returns the super block as written
 * @throws BAD_SLOTS (EINVAL), BAD_SUPER (EIO, EINVAL for a data device), IN_USE (EBUSY)
 */
export async function changeQuorumConfig(meta: Device, slots: readonly SlotConfig[],
  isCopy = false, isCrashed = false, env = REAL_ENV): Promise<SuperBlock> {
  checkSlots(slots);
  await breakStaleLock(meta, env);
  const exclusion = new Exclusion(meta, null, env);
  const { block, sb } = await readOfflineSuper(meta);
  checkIsMeta(meta, sb);
  if (isCopy) checkAllNew(meta.path, sb, slots);
  else if (!isCrashed) await checkUnmounted(meta, sb);
  const version = isCopy ? cloneConfigVersion(sb, env.random) : sb.qconf.version + 1;
  const qconf = { version, slots: slotArray(slots) };
  QuorumConfig.write(viewOf(block), QCONF_OFFSET, qconf);
  if (isCopy) {
    // The key comes first, because a command that has changed the addresses cannot be repeated.
    await writeStoredKey(exclusion.guard(meta), sb.hdr.fsid, env.random);
    await meta.flush();
  }
  await rewriteSuper(exclusion.guard(meta), block);
  // Without the data device there is no lock, and a member that has just started has the old slots.
  exclusion.verify();
  return { ...sb, qconf };
}
