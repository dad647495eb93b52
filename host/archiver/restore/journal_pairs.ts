/**
 * A database and its journal are copied separately, so they can come back from different times.
 * SQLite applies any journal that has the right name, and one of another state corrupts the
 * database. It rebuilds `DB-shm` at the first open, so that file needs no check.
 *
 * This file recognizes such pairs, and has the check of `restore`. `recovery/stale_journals.ts` has
 * that of a recovery.
 *
 * Invariant: nothing here changes the destination. Names have one character per byte.
 */
import { pathText } from '../../env/os/path_bytes.js';
import type { InodeLine } from '../catalogue/line.js';
import { hasData, recordsOf } from '../catalogue/records.js';
import type { Spill } from '../spill/spill_table.js';
import { SpillTable } from '../spill/spill_table.js';
import { containerTimeMs } from '../state/ledger.js';
import { typeOf } from '../volume/file_type.js';
import { unless } from './directory.js';
import type { Place, Report } from './report.js';
import { namesOf, placeOf } from './report.js';
import type { TreeDirectory } from './tree.js';
import { inParent } from './tree.js';
import type { Leaf } from './versions.js';

const JOURNAL_SUFFIXES = ['-wal', '-journal', '.wal', '.journal'];

/** @returns undefined unless that is the name of a journal */
export function databaseOf(name: string): string | undefined {
  const suffix = JOURNAL_SUFFIXES.find((each) => name.endsWith(each) && name !== each);
  return suffix === undefined ? undefined : name.slice(0, -suffix.length);
}

/** The last time at which a copy shows the contents with that mtime. A merge hides that time. */
export function copiedMs(line: InodeLine, mtime: bigint): number {
  return recordsOf(line)
    .filter(({ mtimeNs, was, inconsistentMs }) =>
      mtimeNs === mtime && was === undefined && inconsistentMs === undefined)
    .flatMap(({ segments }) => segments)
    .reduce((max, { container }) => Math.max(max, containerTimeMs(container)), 0);
}

/** Reports the restored files whose database or journal was written after their version. */
export class RestoredPairs implements AsyncDisposable {
  private readonly files: SpillTable;

  /** @param catalogueMs the time of the state that is restored */
  constructor(spill: Spill, private readonly catalogueMs: number) {
    this.files = new SpillTable(spill);
  }

  async add({ inode, newest }: Leaf, place: Place): Promise<void> {
    if (typeOf(inode) !== 'file' || !hasData(inode)) return;

    const knownMs = inode === newest ? this.catalogueMs : copiedMs(inode, inode.mtime);
    const untilMs = Math.max(knownMs, Number(inode.mtime / 1_000_000n));
    const names = namesOf(place).map((name) => name.toString('latin1'));
    await this.files.add(JSON.stringify([names, untilMs]));
  }

  /** Call it when the destination has its files. */
  async report(top: TreeDirectory, report: Report): Promise<void> {
    for await (const row of this.files.drain()) {
      const [names, untilMs] = JSON.parse(row) as [string[], number];
      const path = names.map((name) => Buffer.from(name, 'latin1'));

      const later = await unless(inParent(top, path, (parent, name) =>
        laterPartner(parent, name.toString('latin1'), untilMs)), 'ENOENT', 'ENOTDIR', 'EACCES');
      if (later === null) continue;

      report.problem(placeOf(path), 'conflict', `${pathText(later)} was written after this `
        + 'version; a journal from another time corrupts its database, so move the journal away '
        + 'before you open the database');
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.files[Symbol.asyncDispose]();
  }
}

async function laterPartner(directory: TreeDirectory, name: string, untilMs: number):
Promise<Buffer | null> {
  const database = databaseOf(name);
  const partners =
    database === undefined ? JOURNAL_SUFFIXES.map((each) => name + each) : [database];

  for (const partner of partners.map((each) => Buffer.from(each, 'latin1'))) {
    await using entry = await unless(directory.openEntry(partner), 'ENOENT', 'ENAMETOOLONG');
    const stat = await entry?.inode();
    if (stat === undefined || typeOf({ mode: Number(stat.mode) }) !== 'file') continue;
    if (stat.size > 0n && stat.mtimeNs / 1_000_000n > untilMs) return partner;
  }
  return null;
}
