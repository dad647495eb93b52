/**
 * The volume of `scoutfs setup --remove`: what prevents its removal, and the unmount.
 *
 * Invariant: a volume is accessed only after its control files have shown that it responds.
 */
import { Context, StatusReader, openMountedVolume } from '../../../archiver.js';
import type { SlotConfig } from '../../../disk/quorum_slots.js';
import { configuredSlots } from '../../../disk/quorum_slots.js';
import { isSameDevice } from '../../../env/device/writers.js';
import { isLocalAddr } from '../../../env/host_addr.js';
import { keepingAlive } from '../../../env/keep_alive.js';
import { mountOn } from '../../../env/os/mount_table.js';
import type { MountInfo } from '../../../env/os/rundir.js';
import { listMounts, mountAt } from '../../../env/os/rundir.js';
import type { FstabEntry } from '../../../mount/fstab.js';
import { FSTAB, metaDeviceOf, optionOf } from '../../../mount/fstab.js';
import { precisionText } from '../../../observe/archive/agent_report.js';
import { asScoutfsError } from '../../../observe/errors.js';
import { silentLog } from '../../../observe/log.js';
import { forReading, withDevice } from '../../../tools/with_devices.js';
import { shellWord } from '../../../util/text.js';
import { effectsOf } from '../../archive/effects.js';
import { retryUnitOf } from '../../units.js';
import { whyBlocked } from '../cluster_blocked.js';
import { checkNotBusy, isMountedAt, unmount } from '../cluster_mount.js';
import { isLoopback } from '../members.js';
import { checkNotLeaving } from '../mount.js';
import type { Devices, Setup, Step } from '../plan.js';
import { refuse } from '../plan.js';
import { storedArchive } from '../stored_archive.js';
import { superOf } from '../volume.js';
import { stopUnit } from './units.js';

export interface Membership {
  meta: string;
  slots: readonly SlotConfig[];
  own: SlotConfig;
}

export interface Volume {
  /** Null if neither fstab nor a mount names them. */
  devices: Devices | null;
  /** Hexadecimal; null if the metadata device cannot be read. */
  fsid: string | null;
  slots: readonly SlotConfig[];
  /** Null unless this host has a quorum slot. */
  membership: Membership | null;
}

const daemonsOf = (dir: string): MountInfo[] =>
  listMounts().filter((m) => m.alive && m.mountPoint === dir);

/** Also a mount that has crashed, is waiting for a quorum, or is still leaving its cluster. */
export const hasMount = (dir: string): boolean =>
  /\.scoutfs$/.test(mountOn(dir)?.type ?? '') || daemonsOf(dir).length > 0;

export const isCluster = ({ slots }: Volume): boolean => slots.some((x) => !isLoopback(x.addr));

export async function findVolume(s: Setup, entry: FstabEntry | undefined): Promise<Volume> {
  const m = mountAt(s.dir);
  const listed = entry === undefined ? null : { meta: metaDeviceOf(entry), data: entry.source };
  if (m !== undefined && listed !== null && !isSameDevice(m.metaDevice, listed.meta) &&
    !isSameDevice(m.dataDevice, listed.data)) {
    refuse(`${s.dir} has ${m.dataDevice} mounted, not the volume in ${FSTAB}: unmount it first`);
  }

  const devices = listed ?? (m === undefined ? null : { meta: m.metaDevice, data: m.dataDevice });
  if (devices === null) return { devices, fsid: null, slots: [], membership: null };

  // A host that has lost its storage takes no part in a quorum, and must still be removable.
  const meta = m?.metaDevice ?? devices.meta;
  const sb = await withDevice(s.io.env, forReading(meta), superOf).catch((e: unknown) => {
    if (isMountedAt(s.dir)) throw e;
    s.warn(`other hosts of the volume cannot be checked: ${asScoutfsError(e).message}`);
    return null;
  });

  const slots = configuredSlots(sb?.qconf.slots ?? []);
  const slotNr = m === undefined ? optionOf(entry, 'quorum_slot_nr') : m.quorumSlotNr;
  const own = slots.find(({ nr, addr }) => String(nr) === String(slotNr) && isLocalAddr(addr));
  return { devices, slots, fsid: sb?.hdr.fsid.toString(16) ?? null,
    membership: own === undefined ? null : { meta, slots, own } };
}

/** @throws if the mount hangs or is in use */
export async function checkResponsive(s: Setup): Promise<void> {
  const { dir } = s;
  if (mountOn(dir)?.type === 'scoutfs') {
    refuse(`upstream's kernel module has mounted ${dir}: unmount it first`);
  }
  checkNotLeaving(daemonsOf(dir));
  if (!isMountedAt(dir)) return;

  const cause = await whyBlocked(s);
  if (cause !== null) {
    refuse(`${dir} is blocked, because ${cause}, so nothing was changed: see "scoutfs doctor", or `
      + `discard its uncommitted changes with "scoutfs umount -f ${shellWord(dir)}"`);
  }
  checkNotBusy(s, 'the removal');
}

async function uncopiedText(s: Setup): Promise<string | null> {
  if (await storedArchive(s) === null) return 'it has no archive';

  await using volume = await openMountedVolume(s.dir);
  await using ctx = await Context.open(effectsOf(volume, s.io, silentLog), { mode: 'probe' });
  // Only committed changes can be seen.
  await ctx.volume.sync();
  const { uncopied } = await new StatusReader(ctx).read();
  if (uncopied.files === 0 && uncopied.complete) return null;

  return `${precisionText(uncopied)}${uncopied.files} ${
    uncopied.files === 1 ? 'file is' : 'files are'} not archived yet; to copy them first, run `
    + `"scoutfs archive copy ${shellWord(s.dir)}"`;
}

export async function warnOfUnarchived(s: Setup): Promise<void> {
  const text = !isMountedAt(s.dir) ? 'it is not mounted, so its archive cannot be checked'
    : await keepingAlive(() => uncopiedText(s)).catch((e: unknown) =>
      `its archive cannot be checked: ${asScoutfsError(e).message}`);

  if (text === null) return;
  s.warn(`keep the devices of ${s.dir}, which may have the only copies: ${text}`);
}

/** A service that requires the mount can start it again while its line is in fstab. */
export function checkUnmounted({ dir }: Setup): void {
  if (!hasMount(dir)) return;
  refuse(`${dir} is still mounted: stop the services that use it, and unmount it`);
}

export function unmountStep(s: Setup): Step {
  const { dir } = s;
  return { name: 'unmount', text: `Unmount ${dir}`, isDone: !hasMount(dir),
    run: async () => {
      // The plan may have waited long for its confirmation.
      await checkResponsive(s);

      // It would start a mount again that is waiting for a quorum.
      if (s.hasSystemd && !isMountedAt(dir)) await stopUnit(retryUnitOf(dir));
      await unmount(s);
      checkUnmounted(s);
    } };
}
