/**
 * The systemd units and drop-ins that `scoutfs setup --remove` takes away.
 *
 * Invariant: masks and the administrator's own drop-ins stay.
 */
import * as fs from 'node:fs';
import { dirname } from 'node:path';
import { namesSafe, readSafe } from '../../../env/os/proc.js';
import { decodeSavedText } from '../../../env/os/saved_text.js';
import { systemctl, unitProperty } from '../../../env/os/systemd.js';
import { removeFile, replaceFile } from '../../../env/os/whole_file.js';
import { FENCED_CONFIG_DEFAULT } from '../../fencing/config.js';
import {
  SHUTDOWN_UNIT, agentUnitOf, historyUnitOf, mountUnitOf, retryUnitOf, setupUnitOf,
  supervisorUnitOf,
} from '../../units.js';
import { TABLE_PATH, TABLE_SETTING } from '../fencing.js';
import type { Setup, Step } from '../plan.js';
import { unitCommand } from '../services.js';
import { removeIfEmpty, setAside } from '../set_aside.js';
import { DOCTOR_SERVICE, FENCE_SERVICE, UNIT_DIR, dropInOf, dumpStemOf } from '../wanted_units.js';

/** Where systemd records the last run of a timer with `Persistent=`. */
const STAMP_DIR = '/var/lib/systemd/timers';
const HOST_UNITS = ['scoutfs-doctor.timer', DOCTOR_SERVICE, 'scoutfs-scrub.timer',
  'scoutfs-scrub.service', SHUTDOWN_UNIT];

async function isInUse(unit: string): Promise<boolean> {
  const state = await unitProperty(unit, 'ActiveState,UnitFileState');
  return /^(active|activating|deactivating|reloading|failed|enabled)$/m.test(state);
}

export async function stopUnit(unit: string): Promise<void> {
  if (await isInUse(unit)) await unitCommand('stop', unit);
}

async function retire(unit: string): Promise<void> {
  if (await unitProperty(unit, 'UnitFileState') === 'enabled') await unitCommand('disable', unit);
  await stopUnit(unit);

  // This fails for a unit that systemd has already unloaded.
  await systemctl('reset-failed', unit).catch(() => undefined);
}

async function unitSteps(s: Setup, name: string, title: string, units: readonly string[]):
Promise<Step[]> {
  const used: string[] = [];
  for (const unit of s.hasSystemd ? units : []) if (await isInUse(unit)) used.push(unit);
  const files = units.flatMap((unit) => [dropInOf(unit), `${STAMP_DIR}/stamp-${unit}`])
    .filter(fs.existsSync);
  if (used.length + files.length === 0) return [];

  return [{ name, isDone: false,
    text: [title, ...used, ...files.map((path) => `Delete ${path}`)].join('\n'),
    run: async () => {
      for (const unit of s.hasSystemd ? units : []) await retire(unit);

      for (const path of files) removeFile(path);
      for (const unit of units) removeIfEmpty(dirname(dropInOf(unit)));
    } }];
}

/** The drop-ins also lead to the units of a device whose name has changed or has left fstab. */
export function dumpStemsOf(dir: string): string[] {
  return namesSafe(UNIT_DIR)
    .flatMap((name) => /^(scoutfs-dump@.*)\.service\.d$/.exec(name)?.[1] ?? [])
    .filter((stem) => readSafe(dropInOf(`${stem}.service`)).split('\n')
      .includes(`After=${mountUnitOf(dir)}`));
}

/** @param inUse the metadata devices of other volumes, to which a name may have moved */
export function volumeUnitSteps(s: Setup, meta: string | null, inUse: readonly string[]):
Promise<Step[]> {
  const { dir } = s;
  const stems = [...new Set([...dumpStemsOf(dir), ...meta === null ? [] : [dumpStemOf(meta)]])]
    .filter((stem) => !inUse.map(dumpStemOf).includes(stem));

  return unitSteps(s, 'services', "Stop and disable the volume's services", [
    retryUnitOf(dir), setupUnitOf(dir), supervisorUnitOf(dir), agentUnitOf(dir),
    historyUnitOf(dir),
    ...stems.flatMap((stem) => [`${stem}.timer`, `${stem}.service`])]);
}

function removeTableSetting(): void {
  const path = fs.realpathSync(FENCED_CONFIG_DEFAULT);
  const rest = decodeSavedText(fs.readFileSync(path)).split('\n')
    .filter((line) => line !== TABLE_SETTING).join('\n');

  if (rest.trim() === '') removeFile(FENCED_CONFIG_DEFAULT);
  else replaceFile(path, rest, { mode: fs.statSync(path).mode });
}

/** For the host's last volume. */
export async function hostUnitSteps(s: Setup): Promise<Step[]> {
  const steps = await unitSteps(s, 'host_services', 'Stop and disable the services of this host',
    [...HOST_UNITS, FENCE_SERVICE]);
  if (!readSafe(FENCED_CONFIG_DEFAULT).split('\n').includes(TABLE_SETTING)) return steps;

  return [...steps, { name: 'fence_table', isDone: false,
    text: `Remove ${TABLE_PATH} from ${FENCED_CONFIG_DEFAULT}, and keep it with the keys`,
    run: () => {
      setAside(s.configDir, TABLE_PATH);
      removeTableSetting();
    } }];
}
