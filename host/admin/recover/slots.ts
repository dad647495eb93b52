/**
 * The quorum slots of a volume during and after `scoutfs recover`.
 *
 * During the recovery the volume has one slot on the loopback address, with a number that it did
 * not use before. This host is then a majority, and no line in any host's fstab can mount the
 * unverified volume, not even after a reboot.
 */
import type { SlotConfig } from '../../disk/quorum_slots.js';
import { isLocalAddr } from '../../env/host_addr.js';
import { ipv4String } from '../../env/net.js';
import type { FstabEntry } from '../../mount/fstab.js';
import { parseOptions } from '../../mount/options.js';
import { refuse } from '../setup/plan.js';
import { LOOPBACK, freePort, portsInUse } from '../setup/volume.js';
import type { Examined } from './devices.js';
import type { Journal } from './journal.js';
import { hasOnlySlot } from './journal.js';
import type { Request } from './session.js';

const LAST_SLOT_NR = 14;

export const slotText = ({ nr, addr, port }: SlotConfig): string =>
  `${nr},${ipv4String(addr)},${port}`;

/** Whether `setup` can supervise the volume on this host. */
export function isSingleHost([slot, ...more]: readonly SlotConfig[]): boolean {
  return slot !== undefined && more.length === 0 && isLocalAddr(slot.addr);
}

export function loopbackSlot(port: number, used: readonly SlotConfig[] = []): SlotConfig {
  let nr = LAST_SLOT_NR;
  while (nr > 0 && used.some((slot) => slot.nr === nr)) nr--;
  return { nr, addr: LOOPBACK, port };
}

function listedSlotNr(s: Request, fstab: readonly FstabEntry[]): number | null {
  const option = fstab.find(({ dir }) => dir === s.dir)?.options
    .findLast((each) => each.startsWith('quorum_slot_nr='));
  return option === undefined ? null : parseOptions(option).quorumSlotNr;
}

export function hasPrivateSlot(s: Request, fstab: readonly FstabEntry[], { slots }: Examined):
boolean {
  const [slot, ...more] = slots;
  return slot?.nr === LAST_SLOT_NR && slot.addr === LOOPBACK && more.length === 0 &&
    listedSlotNr(s, fstab) !== LAST_SLOT_NR;
}

function givenSlots(s: Request, { path, slots: [slot] }: Examined, cause: string): SlotConfig[] {
  return s.slots ?? refuse(`${path} has the temporary quorum slot of ${cause}: give the slots of `
    + `the volume with -Q, such as -Q 0,127.0.0.1,${slot?.port} for a single host`);
}

/** The data device keeps the slots with which it was formatted. */
export function recordedSlots(s: Request, fstab: readonly FstabEntry[], meta: Examined,
  data: Examined): SlotConfig[] {
  if (meta.sb !== null) return meta.slots;
  return hasPrivateSlot(s, fstab, data) ? givenSlots(s, data, 'an earlier recovery') : data.slots;
}

/**
 * The slots that a volume is meant to have, if it has the private slot of an unfinished recovery.
 * @param stored the journal, which the devices do not match
 * @returns null for any other volume
 */
export function slotsOfUnfinished(s: Request, fstab: readonly FstabEntry[], meta: Examined,
  stored: Journal | null): SlotConfig[] | null {
  const isOwn = stored?.fsid === meta.sb?.hdr.fsid.toString(16);
  if (stored !== null && isOwn && hasOnlySlot(meta, stored.slot)) return stored.finalSlots;

  if (!hasPrivateSlot(s, fstab, meta)) return null;
  return givenSlots(s, meta, 'an unfinished recovery, whose journal is not on this host');
}

/**
 * @param original those that the volume or its dump is meant to have; empty for a new volume
 * @param isKept the metadata device is not formatted, loaded or repaired
 */
export async function chooseSlots(s: Request, fstab: readonly FstabEntry[],
  original: readonly SlotConfig[], meta: Examined, isKept: boolean):
Promise<Pick<Journal, 'slot' | 'finalSlots'>> {
  const port = await freePort(s, fstab);
  const [first] = original;
  const isUsable = isSingleHost(original) && !portsInUse(true).includes(first?.port ?? 0);
  const nr = listedSlotNr(s, fstab) ?? first?.nr ?? 0;

  let finalSlots = [{ nr, addr: LOOPBACK, port }];
  if (s.slots !== null) finalSlots = s.slots;
  else if (original.length > 1 || (isUsable && first?.nr === nr)) finalSlots = [...original];

  // A leader must fence the recorded mounts, which it can do by itself only on its own host.
  if (isKept && meta.hasMounts && !isSingleHost(meta.slots)) {
    refuse(`${meta.path} records mounts of other hosts, which must be fenced: mount the volume on `
      + 'a majority of its hosts, unmount it on all, and run recover again');
  }

  return { slot: loopbackSlot(port, [...original, ...finalSlots]), finalSlots };
}
