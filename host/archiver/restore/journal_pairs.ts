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
import { inBatches } from '../../util/async.js';
import { findEarlier } from '../catalogue/earlier.js';
import type { InodeLine } from '../catalogue/line.js';
import { isSafeName } from '../catalogue/line.js';
import { hasData, recordsOf } from '../catalogue/records.js';
import type { Rows } from '../spill/rows.js';
import { containerTimeMs } from '../state/ledger.js';
import { typeOf } from '../volume/file_type.js';
import { unless } from './directory.js';
import { encodeNames } from './item_text.js';
import type { Recovery } from './recovery.js';
import type { Place, Report } from './report.js';
import { namesOf, placeOf } from './report.js';
import type { TreeDirectory } from './tree.js';
import { inParent } from './tree.js';
import type { Leaf } from './versions.js';

const JOURNAL_SUFFIXES = ['-wal', '-journal', '.wal', '.journal'];
/** Each batch reads the catalogue's history once. */
const BATCH_PAIRS = 50_000;

/** @returns undefined unless that is the name of a journal */
export function databaseOf(name: string): string | undefined {
  const suffix = JOURNAL_SUFFIXES.find((each) => name.endsWith(each) && name !== each);
  return suffix === undefined ? undefined : name.slice(0, -suffix.length);
}

/** The names of the journals that a database can have. */
export const journalsOf = (name: string): string[] => JOURNAL_SUFFIXES.map((each) => name + each);

/** The last time at which a copy shows the contents with that mtime. A merge hides that time. */
export function copiedMs(line: InodeLine, mtime: bigint): number {
  return recordsOf(line)
    .filter(({ mtimeNs, was, inconsistentMs }) =>
      mtimeNs === mtime && was === undefined && inconsistentMs === undefined)
    .flatMap(({ segments }) => segments)
    .reduce((max, { container }) => Math.max(max, containerTimeMs(container)), 0);
}

/** A restored file whose database or journal was written after `untilMs`. */
interface Pair {
  path: Buffer[];
  inode: Pick<InodeLine, 'ino' | 'crtime' | 'links'>;
  untilMs: number;
  later: { name: Buffer; mtimeMs: number };
  hasChanged: boolean;
}

/** The file has had the restored contents until `untilMs`, and others by `changedMs`. */
type Row = Pick<Pair, 'path' | 'inode' | 'untilMs'> & { changedMs: number | null };

const msOf = (ns: bigint): number => Number(ns / 1_000_000n);

/**
 * Reports the restored files whose database or journal was written after their version. That is a
 * conflict if the file is known to have changed in between. Otherwise the pair can be valid.
 */
export class RestoredPairs {
  private readonly files: Rows<[path: string], Row>;

  /** @param catalogueMs the time of the state that is restored */
  constructor(private readonly recovery: Recovery, private readonly catalogueMs: number) {
    this.files = recovery.newRows();
  }

  async add({ inode, newest }: Leaf, place: Place, oldMtime: bigint | undefined): Promise<void> {
    if (typeOf(inode) !== 'file' || !hasData(inode)) return;

    const knownMs = inode === newest ? this.catalogueMs : copiedMs(inode, inode.mtime);
    const untilMs = Math.max(knownMs, msOf(inode.mtime));

    const lastMtime = inode === newest ? oldMtime : newest.mtime;
    const changedMs = lastMtime !== undefined && lastMtime > inode.mtime ? msOf(lastMtime) : null;

    const path = namesOf(place);
    await this.files.add([encodeNames(path)],
      { path, untilMs, changedMs, inode: { ino: newest.ino, crtime: newest.crtime, links: [] } });
  }

  /** Call it when the destination has its files. */
  async report(top: TreeDirectory, report: Report): Promise<void> {
    for await (const pairs of inBatches(this.pairsIn(top), BATCH_PAIRS)) {
      if (this.recovery.atMs !== undefined) await this.findChanges(pairs);

      for (const { path, later, hasChanged } of pairs) {
        const danger = `${pathText(later.name)} was written after this version; a journal from `
          + 'another time corrupts its database';
        if (hasChanged) {
          report.problem(placeOf(path), 'conflict',
            `${danger}, so move the journal away before you open the database`);
        } else {
          report.exception(placeOf(path), 'journal',
            `${danger}, so check a copy of the two files first`);
        }
      }
    }
  }

  private async *pairsIn(top: TreeDirectory): AsyncGenerator<Pair> {
    for await (const { path, inode, untilMs, changedMs } of this.files.drain()) {
      const later = await unless(inParent(top, path, (parent, name) =>
        laterPartner(parent, name.toString('latin1'), untilMs)), 'ENOENT', 'ENOTDIR', 'EACCES');
      if (later === null) continue;

      yield { path, untilMs, later, inode,
        hasChanged: changedMs !== null && changedMs < later.mtimeMs };
    }
  }

  /** Only the catalogue's later parts show a change of a file that has been deleted since. */
  private async findChanges(pairs: readonly Pair[]): Promise<void> {
    const { history, search } = this.recovery;
    const wanted = pairs.filter(({ hasChanged }) => !hasChanged)
      .map((pair) => ({ pair, inode: pair.inode, path: null }));

    await findEarlier(history, wanted, search, ({ pair }, { inode }) => {
      const mtimeMs = msOf(inode.mtime);
      pair.hasChanged = mtimeMs > pair.untilMs && mtimeMs < pair.later.mtimeMs;
      return pair.hasChanged || mtimeMs <= pair.untilMs;
    });
  }
}

async function laterPartner(directory: TreeDirectory, name: string, untilMs: number):
Promise<{ name: Buffer; mtimeMs: number } | null> {
  const database = databaseOf(name);
  const partners = database === undefined ? journalsOf(name) : [database];

  // A suffix can make a name too long, and the database of `..wal` would be `.`.
  for (const partner of partners.map((each) => Buffer.from(each, 'latin1')).filter(isSafeName)) {
    await using entry = await unless(directory.openEntry(partner), 'ENOENT', 'ENAMETOOLONG');
    const stat = await entry?.inode();
    if (stat === undefined || typeOf({ mode: Number(stat.mode) }) !== 'file') continue;

    const mtimeMs = msOf(stat.mtimeNs);
    if (stat.size > 0n && mtimeMs > untilMs) return { name: partner, mtimeMs };
  }
  return null;
}
