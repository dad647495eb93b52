/**
 * Generates the tables of xattrs in docs/reference/archive-format.md from their declarations.
 * Each table follows a line `<!-- npm run man: NAME -->`. The effect of a loss is listed only for
 * the xattrs of users' files and of the root, where an administrator can remove them.
 */
import { assert } from '../../observe/errors.js';
import type { Family } from './family.js';
import { STATE } from './keys.js';
import * as xattrs from './xattrs.js';

const TABLE = /^(<!-- npm run man: (\w+) -->\n\n)(?:\|.*\n)*/gm;

/** By the inode that has them: a user's file, the root, a ledger, or a name in the directory. */
export const FAMILIES: Readonly<Record<string, readonly Family[]>> = {
  file: Object.values(xattrs.ON_FILE),
  root: Object.values(xattrs.ON_ROOT),
  ledger: Object.values(xattrs.ON_LEDGER),
  state: [...Object.values(STATE), ...Object.values(xattrs.ON_STATE)],
  agents: Object.values(xattrs.ON_AGENTS),
  catalogue: Object.values(xattrs.ON_CATALOGUE),
  parts: Object.values(xattrs.ON_PARTS),
  children: Object.values(xattrs.ON_CHILDREN),
  journal: Object.values(xattrs.ON_JOURNAL),
  changes: Object.values(xattrs.ON_CHANGES),
  places: Object.values(xattrs.ON_PLACES),
  residue: Object.values(xattrs.ON_RESIDUE),
  spare: Object.values(xattrs.ON_SPARE),
};

const WITH_LOSSES = ['file', 'root'];
const WITH_OWN_TABLE = [...WITH_LOSSES, 'ledger', 'state', 'agents'];

const row = (...cells: string[]): string => `| ${cells.join(' | ')} |\n`;
const head = (...cells: string[]): string => `${row(...cells)}|${'---|'.repeat(cells.length)}\n`;

const cellsOf = ({ pattern, meaning }: Family): string[] => [`\`${pattern}\``, meaning];

function tableOf(name: string): string {
  if (name === 'others') return otherFilesTable();

  const families = FAMILIES[name];
  assert(families !== undefined, 'a table of the reference has declarations');
  if (!WITH_LOSSES.includes(name)) {
    return head('xattr', 'meaning') + families.map((family) => row(...cellsOf(family))).join('');
  }

  return head('xattr', 'meaning', 'if it is lost')
    + families.map((family) => row(...cellsOf(family), family.ifLost.text)).join('');
}

function otherFilesTable(): string {
  const rows = Object.entries(FAMILIES)
    .filter(([file]) => !WITH_OWN_TABLE.includes(file))
    .flatMap(([file, families]) =>
      families.map((family) => row(`\`${file}\``, ...cellsOf(family))));
  return head('file', 'xattr', 'meaning') + rows.join('');
}

/** @returns the page with current tables */
export function withStateTables(page: string): string {
  return page.replace(TABLE, (_, marker: string, name: string) => marker + tableOf(name));
}
