/**
 * Warns if updatedb, the nightly indexer of locate(1), would walk a mount. That reads every
 * directory of the volume, and takes their locks from other mounts.
 */
import type { MountEntry } from '../../env/os/mount_table.js';
import { isBelow, parseMountTable } from '../../env/os/mount_table.js';
import { PRUNED_TYPES, UPDATEDB_CONFIG, prunedTypes, valuesOf } from '../updatedb_config.js';
import type { Check, Facts, Finding } from './finding.js';
import { warning } from './finding.js';

function isPruned(config: string, dir: string, table: readonly MountEntry[]): boolean {
  const types = prunedTypes(config);
  // The initial rootfs can be listed below the real root.
  const prunedMounts = table.filter((e) => e.dir !== '/' && types.includes(e.type.toLowerCase()));
  const prunedDirs = [...valuesOf(config, 'PRUNEPATHS'), ...prunedMounts.map((e) => e.dir)];

  return prunedDirs.some((pruned) => isBelow(dir, pruned)) ||
    valuesOf(config, 'PRUNENAMES').some((name) => dir.split('/').includes(name));
}

function find({ system, mounts, moduleMounts = [] }: Facts): Finding[] {
  if (!system.exists(UPDATEDB_CONFIG)) return [];

  const config = system.read(UPDATEDB_CONFIG);
  const table = parseMountTable(system.read('/proc/self/mountinfo'));
  return [...mounts.map((m) => m.mount.mountPoint), ...moduleMounts.map((m) => m.dir)]
    .filter((dir) => !isPruned(config, dir, table))
    .map((dir) => warning('not_pruned', dir, 'updatedb would walk the whole volume on each run',
      `add "${PRUNED_TYPES.join(' ')}" to PRUNEFS in ${UPDATEDB_CONFIG}`));
}

export const UPDATEDB_CHECK: Check = { name: 'updatedb', okText: () => '', find };
