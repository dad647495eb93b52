/**
 * Finds the volumes that `setup` or `recover` has configured on this host, and reads the state of
 * their steps.
 *
 * Invariant: nothing here accesses a volume, so it works while one is unmounted or hangs.
 */
import type { SystemFiles } from '../../env/os/system_files.js';
import { hasSystemd, unitStates } from '../../env/os/systemd.js';
import type { FstabEntry } from '../../mount/fstab.js';
import { FSTAB, metaDeviceOf, parseFstab } from '../../mount/fstab.js';
import { asScoutfsError } from '../../observe/errors.js';
import { FENCED_CONFIG_DEFAULT } from '../fencing/config.js';
import { loadSetup } from '../fencing/daemon.js';
import { DumpSchedule, periodSecOf } from '../dump_schedule.js';
import { lastRun, readSetupRecord } from '../health_records.js';
import { joinPathOf } from '../setup/members.js';
import { planMountPoint } from '../setup/mount_point.js';
import { hasNotifyDropIn, storedProgramFault } from '../setup/notify.js';
import { configDirOf, policyPathOf } from '../setup/plan.js';
import { dropInOf, dumpStemOf, readUnits } from '../setup/wanted_units.js';
import { mountUnitOf, setupUnitOf } from '../units.js';
import type { MountFacts, SetupFacts } from './finding.js';

const UNIT_DIR = '/etc/systemd/system';

/** `systemctl enable` creates this link, which `setup` removes when all steps are done. */
const isSetupPending = (system: SystemFiles, dir: string): boolean =>
  system.exists(`${UNIT_DIR}/${mountUnitOf(dir)}.wants/${setupUnitOf(dir)}`);

/** The enabled units of background setups without a line in fstab (setup/admission.ts). */
export function cancelledSetupUnits(system: SystemFiles): string[] {
  const listed = parseFstab(system.read(FSTAB)).map(({ dir }) => setupUnitOf(dir));

  return system.names(UNIT_DIR).filter((name) => name.endsWith('.mount.wants')).flatMap((name) => {
    const unit = `scoutfs-setup@${name.replace(/\.mount\.wants$/, '')}.service`;
    return system.exists(`${UNIT_DIR}/${name}/${unit}`) && !listed.includes(unit) ? [unit] : [];
  });
}

/**
 * The drop-in identifies a volume of a release without health records, and the policy file one
 * whose setup has stopped before it wrote either.
 */
export function setupEntries(system: SystemFiles): FstabEntry[] {
  // The host's own mounts are not in another run directory.
  if (process.env['SCOUTFS_RUN_DIR'] !== undefined) return [];

  return parseFstab(system.read(FSTAB)).filter((entry) => entry.isScoutfs &&
    (readSetupRecord(system, entry.dir) !== null || isSetupPending(system, entry.dir) ||
      system.exists(dropInOf(`${dumpStemOf(metaDeviceOf(entry))}.service`)) ||
      system.exists(policyPathOf({ configDir: configDirOf(entry.dir) }))));
}

/** Only root can look beneath a mount. */
async function probeMountPoint(dir: string): Promise<SetupFacts['mountPoint']> {
  if (process.getuid?.() !== 0) return null;

  const warnings: string[] = [];
  const { isDone } = await planMountPoint({ dir, warn: (text) => { warnings.push(text); } });
  return { isImmutable: isDone, hasFiles: warnings.length > 0 };
}

/** Only a member has a join file, and only root can read the table of fence devices. */
async function probeFencing(system: SystemFiles, dir: string):
Promise<Pick<SetupFacts, 'fencing'>> {
  if (!system.exists(joinPathOf({ configDir: configDirOf(dir) }))) return {};

  if (process.getuid?.() !== 0) return { fencing: { error: null, addrs: null } };

  try {
    const { run, devices } = await loadSetup(FENCED_CONFIG_DEFAULT);
    return { fencing: { error: null, addrs: run === '' ? devices.flatMap((d) => d.addrs) : null } };
  } catch (e) {
    return { fencing: { error: asScoutfsError(e).message, addrs: null } };
  }
}

async function probeUnits(system: SystemFiles, entry: FstabEntry):
Promise<Pick<SetupFacts, 'units' | 'hasFailedSetup'>> {
  if (!hasSystemd()) return { units: null };

  const { dir } = entry;
  const [units, pending] = await Promise.all([readUnits(dir, metaDeviceOf(entry)),
    isSetupPending(system, dir) ? unitStates([setupUnitOf(dir)]) : []]);
  return units === null || pending === null ? { units: 'unknown' }
    : { units, hasFailedSetup: pending.some((state) => state.hasFailed) };
}

export async function probeSetup(system: SystemFiles, entry: FstabEntry,
  mounts: readonly MountFacts[]): Promise<SetupFacts> {
  const { dir, options } = entry;
  const mount = mounts.find((m) => m.mount.mountPoint === dir) ?? null;
  const stored = readSetupRecord(system, dir);
  const record = mount === null || mount.mount.fsid.toString(16) === stored?.fsid ? stored : null;

  return {
    dir, options, mount, record, mountPoint: await probeMountPoint(dir),
    ...await probeFencing(system, dir), ...await probeUnits(system, entry),
    notifyFault: process.getuid?.() === 0 ? storedProgramFault() : null,
    lacksNotify: !hasNotifyDropIn(),
    dumpPeriodSec: periodSecOf(record && new DumpSchedule(record.fsid).lastRun(system)),
    runs: {
      dump: record && lastRun(system, 'dump', record.fsid),
      scrub: record && lastRun(system, 'scrub', record.fsid),
      drill: record && lastRun(system, 'drill', record.archiveId),
    },
  };
}
