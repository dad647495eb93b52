/**
 * Keeps updatedb, the nightly indexer of locate(1), from walking volumes. Source: updatedb.conf(5).
 *
 * Invariant: only an existing PRUNEFS list is extended, and the rest of its file is unchanged.
 */
import * as fs from 'node:fs';
import { readSafe } from '../../env/os/proc.js';
import { replaceFile } from '../../env/os/whole_file.js';
import { asScoutfsError } from '../../observe/errors.js';
import { PRUNED_TYPES, UPDATEDB_CONFIG, prunedTypes, settingPattern } from
  '../updatedb_config.js';
import type { Setup, Step } from './plan.js';

const PRUNEFS = settingPattern('PRUNEFS');

function missingTypes(config: string): string[] {
  return PRUNED_TYPES.filter((type) => !prunedTypes(config).includes(type));
}

function extendList(): void {
  const path = fs.realpathSync(UPDATEDB_CONFIG);
  // Latin-1 preserves the bytes of any encoding.
  const config = fs.readFileSync(path, 'latin1');
  const extended = config.replace(PRUNEFS,
    (setting) => `${[setting.slice(0, -1), ...missingTypes(config)].join(' ')}"`);

  replaceFile(path, Buffer.from(extended, 'latin1'), { mode: fs.statSync(path).mode });
}

export function planUpdatedb(s: Setup): Step[] {
  const config = readSafe(UPDATEDB_CONFIG);
  if (!PRUNEFS.test(config)) return [];

  const run = (): void => {
    try {
      extendList();
    } catch (e) {
      s.warn(`${UPDATEDB_CONFIG} was not changed: ${asScoutfsError(e).message}; add "${
        PRUNED_TYPES.join(' ')}" to its PRUNEFS`);
    }
  };
  return [{ name: 'updatedb', text: `Exclude scoutfs from updatedb in ${UPDATEDB_CONFIG}`,
    isDone: missingTypes(config).length === 0, run }];
}
