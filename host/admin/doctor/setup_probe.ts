/**
 * Finds the volumes that `setup` or `recover` has configured on this host, and reads the state of
 * their steps.
 *
 * Invariant: nothing here accesses a volume, so it works while one is unmounted or hangs.
 */
import type { SystemFiles } from '../../env/os/system_files.js';
import { hasSystemd } from '../../env/os/systemd.js';
import type { FstabEntry } from '../../mount/fstab.js';
import { FSTAB, metaDeviceOf, parseFstab } from '../../mount/fstab.js';
import { asScoutfsError } from '../../observe/errors.js';
import { FENCED_CONFIG_DEFAULT } from '../fencing/config.js';
import { loadSetup } from '../fencing/daemon.js';
import { lastRun, readSetupRecord } from '../health_records.js';
import { joinPathOf } from '../setup/members.js';
import { planMountPoint } from '../setup/mount_point.js';
import { configDirOf } from '../setup/plan.js';
import { dropInOf, dumpStemOf, readUnits } from '../setup/wanted_units.js';
import type { MountFacts, SetupFacts } from './finding.js';

/** The drop-in identifies a volume of a release without health records. */
export function setupEntries(system: SystemFiles): FstabEntry[] {
  // The host's own mounts are not in another run directory.
  if (process.env['SCOUTFS_RUN_DIR'] !== undefined) return [];

  return parseFstab(system.read(FSTAB)).filter((entry) => entry.isScoutfs &&
    (readSetupRecord(system, entry.dir) !== null ||
      system.exists(dropInOf(`${dumpStemOf(metaDeviceOf(entry))}.service`))));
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

  const error = process.getuid?.() !== 0 ? null : await loadSetup(FENCED_CONFIG_DEFAULT)
    .then(() => null, (e: unknown) => asScoutfsError(e).message);
  return { fencing: { error } };
}

export async function probeSetup(system: SystemFiles, entry: FstabEntry,
  mounts: readonly MountFacts[]): Promise<SetupFacts> {
  const { dir, options } = entry;
  const mount = mounts.find((m) => m.mount.mountPoint === dir) ?? null;
  const stored = readSetupRecord(system, dir);
  const record = mount === null || mount.mount.fsid.toString(16) === stored?.fsid ? stored : null;

  return {
    dir, options, mount, record, mountPoint: await probeMountPoint(dir),
    ...await probeFencing(system, dir),
    units: hasSystemd() ? await readUnits(dir, metaDeviceOf(entry)) ?? 'unknown' : null,
    runs: {
      dump: record && lastRun(system, 'dump', record.fsid),
      scrub: record && lastRun(system, 'scrub', record.fsid),
      drill: record && lastRun(system, 'drill', record.archiveId),
    },
  };
}
