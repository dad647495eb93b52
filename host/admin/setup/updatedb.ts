/**
 * Keeps updatedb, the nightly indexer of locate(1), from walking volumes. Source: updatedb.conf(5).
 *
 * Invariant: only an existing PRUNEFS list is edited, and the rest of its file is unchanged.
 */
import * as fs from 'node:fs';
import { readSafe } from '../../env/os/proc.js';
import { replaceFile } from '../../env/os/whole_file.js';
import { asScoutfsError } from '../../observe/errors.js';
import { PRUNED_TYPES, UPDATEDB_CONFIG, prunedTypes, settingPattern } from
  '../updatedb_config.js';
import type { Setup, Step } from './plan.js';

const PRUNEFS = settingPattern('PRUNEFS');
/** As `planUpdatedb` appends them. The list may have had the first one, for upstream's module. */
const APPENDED = /( scoutfs)? fuse\.scoutfs fuseblk\.scoutfs(?=[ "])/;

function missingTypes(config: string): string[] {
  return PRUNED_TYPES.filter((type) => !prunedTypes(config).includes(type));
}

/** @param advice what to do if the file cannot be written */
function editList(s: Setup, advice: string, edit: (setting: string) => string): void {
  try {
    const path = fs.realpathSync(UPDATEDB_CONFIG);
    // Latin-1 preserves the bytes of any encoding.
    const edited = fs.readFileSync(path, 'latin1').replace(PRUNEFS, edit);

    replaceFile(path, Buffer.from(edited, 'latin1'), { mode: fs.statSync(path).mode });
  } catch (e) {
    s.warn(`${UPDATEDB_CONFIG} was not changed: ${asScoutfsError(e).message}; ${advice}`);
  }
}

export function planUpdatedb(s: Setup): Step[] {
  const config = readSafe(UPDATEDB_CONFIG);
  if (!PRUNEFS.test(config)) return [];

  const run = (): void => {
    editList(s, `add "${PRUNED_TYPES.join(' ')}" to its PRUNEFS`,
      (setting) => `${[setting.slice(0, -1), ...missingTypes(setting)].join(' ')}"`);
  };
  return [{ name: 'updatedb', text: `Exclude scoutfs from updatedb in ${UPDATEDB_CONFIG}`,
    isDone: missingTypes(config).length === 0, run }];
}

export function planUpdatedbRemoval(s: Setup): Step[] {
  if (!APPENDED.test(PRUNEFS.exec(readSafe(UPDATEDB_CONFIG))?.[0] ?? '')) return [];

  const run = (): void => {
    editList(s, 'remove scoutfs from its PRUNEFS', (setting) => setting.replace(APPENDED, ''));
  };
  return [{ name: 'updatedb', text: `Remove scoutfs from ${UPDATEDB_CONFIG}`, isDone: false, run }];
}
