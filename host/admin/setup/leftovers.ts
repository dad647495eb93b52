/**
 * Gives a new volume new keys where an earlier volume has left its own, as after a package purge.
 *
 * Invariants
 *   - nothing moves before the new volume's options, devices and targets have passed their checks
 *   - the files of an unfinished setup stay, so that it can continue. They are told apart by the
 *     cluster key and the setup record, which are written only after the volume is formatted.
 */
import * as fs from 'node:fs';
import { resolve } from 'node:path';
import { mountOn } from '../../env/os/mount_table.js';
import { readSafe } from '../../env/os/proc.js';
import { FSTAB, parseFstab } from '../../mount/fstab.js';
import { shellWord } from '../../util/text.js';
import { removeSetupRecord, setupRecordPath } from '../health_records.js';
import { planHost } from './host_plan.js';
import { checkMountPoint, keyPathOf } from './mount.js';
import type { Setup, Step } from './plan.js';
import { policyPathOf, refuse } from './plan.js';
import { identityPathOf } from './policy.js';
import { configSteps, kitSteps, otherConfiguration, stagingDirOf } from './set_aside.js';
import { chooseDevices, planVolume } from './volume.js';

const FILE_OPTIONS = ['policy', 's3-keys', 'ca', 'fence', 'notify'];

/** The files that this command line asks for. */
function givenFiles({ args }: Setup): string[] {
  const paths = FILE_OPTIONS.flatMap((name) => args.values(name)).map((path) => resolve(path));
  return [...paths, ...args.values('options'), ...args.values('policy').map(readSafe)];
}

/** Plans the new volume as on a host without leftovers. @returns the test of its targets */
async function checkNewVolume(s: Setup): Promise<Step[]> {
  // No mount point has a directory with this name.
  const { steps } = await planHost(
    { ...s, configDir: `${s.configDir}+new`, notes: [], warn: () => undefined }, null);
  return steps.filter(({ name }) => name === 'targets');
}

/** The plan of the new volume can be made only after these steps have run. */
export async function planLeftovers(s: Setup): Promise<Step[]> {
  const { args, dir, configDir } = s;
  if (!(args.flag('target') || args.flag('policy')) || mountOn(dir) !== null) return [];

  const identity = identityPathOf(s);
  const hasPolicy = fs.existsSync(policyPathOf(s));
  const hadVolume = [setupRecordPath(dir), stagingDirOf(configDir)].some(fs.existsSync) ||
    (hasPolicy && fs.existsSync(keyPathOf(s)));
  // A kit installs its encryption key under the original's path, also for another mount point.
  if (!hadVolume && (hasPolicy || !fs.existsSync(identity))) return [];

  const fstab = parseFstab(readSafe(FSTAB));
  const devices = chooseDevices(s, fstab);
  await checkMountPoint(s, devices, fstab.some((e) => e.dir === dir));
  if (!(await planVolume(s, devices, fstab)).isNew) return [];

  const others = await otherConfiguration(s);
  const shared = [...args.flag('encrypt') ? [identity] : [], policyPathOf(s)]
    .find((path) => fs.existsSync(path) && others.includes(path));
  if (shared !== undefined) {
    refuse(`another volume of this host uses ${shared}, so a new volume on ${shellWord(dir)} `
      + 'cannot get its own: choose another mount point');
  }

  const used = [others, devices.meta, devices.data, ...givenFiles(s)].join('\n');
  const steps = [...hadVolume ? kitSteps(s) : [], ...configSteps(s, configDir, used)];
  // The record would make the files of this setup look like leftovers after an interruption.
  if (fs.existsSync(setupRecordPath(dir))) {
    steps.push({ name: 'health_records', text: 'Forget the earlier volume', isDone: false,
      run: () => { removeSetupRecord(dir); } });
  }
  return steps.length === 0 ? [] : [...await checkNewVolume(s), ...steps];
}
