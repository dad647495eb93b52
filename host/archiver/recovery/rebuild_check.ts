/**
 * Verifies a volume that was rebuilt, and has had no users since. Its inodes are of two kinds:
 *
 *   those of a `Census`      are only counted, and cost no more than a listing of their directory
 *   those that `rebuild`     are compared path by path, because it has decided about each of them
 *   has created
 *
 * A random sample of each kind is compared in every field. Each kind is counted by itself, so that
 * a returned original (`originals.ts`) cannot hide a missing file.
 *
 * Invariant: it changes no file, and needs nothing from the run that has rebuilt the volume.
 */
import { isDeepStrictEqual } from 'node:util';
import { inBatches } from '../../util/async.js';
import { LINE_PARTS, lineOf } from '../catalogue/describe.js';
import { InoBitmap } from '../catalogue/ino_set.js';
import type { InodeLine } from '../catalogue/line.js';
import { isUncopied } from '../catalogue/records.js';
import type { Snapshot } from '../catalogue/snapshot.js';
import { START } from '../state/cursor.js';
import { RECORD_PARTS, TOTALS_ID, recordsIn } from '../state/record.js';
import type { Context } from '../store/context.js';
import { typeOf } from '../volume/file_type.js';
import type { Row } from '../volume/row.js';
import { readRows } from '../volume/row_pages.js';
import { QUARANTINE_DIR, STATE_DIR, isQuarantined } from '../volume/state_paths.js';
import { ROOT_INO } from '../volume/volume.js';
import type { Census, Counts } from './census.js';
import { SAMPLED_INODES, Sample, addReferences, zeroCounts } from './census.js';
import { differingFields } from './compare_fields.js';
import type { ComparedName, TreeDifference } from './compare_tree.js';
import { compareTree } from './compare_tree.js';

/** Longer than a mount caches its totals. */
const TOTALS_AGE_MS = 11_000;

export interface Reconciliation {
  expected: Counts;
  found: Counts;
  /** Of new inodes, and not in the catalogue. They are in both counts. */
  addedNames: number;
}

export interface FieldDifference {
  ino: bigint;
  fields: string[];
}

interface SampledInode {
  ino: bigint;
  line: InodeLine;
  nlink: number;
}

const linkTexts = ({ links }: InodeLine): string[] =>
  links.map(({ dir, name }) => `${dir}/${name.toString('latin1')}`).sort();

/** Call `compare` first, then `reconcile`, then `compareSample`. */
export class RebuildCheck {
  private readonly lastIno: bigint;
  private readonly expected: Counts;
  private readonly sample: Sample<SampledInode>;
  /** The new inodes that have the state of their lines, and the numbers of those lines. */
  private readonly exact = { inos: new InoBitmap(), lines: new InoBitmap() };
  /** The new inodes whose references are in `expected`. */
  private readonly counted = new InoBitmap();
  /** The recovery may have changed their entries after it had set their times. */
  private readonly changedDirs = new InoBitmap();
  private comparedNames = 0;

  /** @param census null if `rebuild` has created every inode */
  constructor(private readonly ctx: Context, private readonly census: Census | null) {
    this.lastIno = BigInt(census?.lastIno ?? ROOT_INO);
    this.expected = { ...census?.counts ?? zeroCounts() };
    this.sample = new Sample(ctx.random, SAMPLED_INODES);
  }

  /** @param snapshot the one that `rebuild` has read */
  compare(snapshot: Snapshot): AsyncGenerator<TreeDifference, void, undefined> {
    return compareTree(this.ctx.volume, snapshot, {
      hasStrays: true,
      onInode: (row) => { this.countReferences(row); },
      onCompared: (name) => { this.noteCompared(name); },
    });
  }

  async reconcile(): Promise<Reconciliation> {
    const { ctx: { clock, state, volume }, expected, exact } = this;
    const found = zeroCounts();
    const others = new InoBitmap();
    let newNames = 0;

    await using quarantine = await volume.openPath(QUARANTINE_DIR);
    for (const top of quarantine === null ? [ROOT_INO] : [ROOT_INO, quarantine.ino]) {
      await this.forEachName(top, (dirIno, ino) => {
        found.names++;
        if (ino <= this.lastIno) return;

        newNames++;
        if (exact.inos.has(Number(ino))) return;
        others.add(Number(ino));
        this.changedDirs.add(Number(dirIno));
      });
    }

    const addedNames = Math.max(0, newNames - this.comparedNames);
    expected.names += newNames;
    expected.inodes += exact.lines.size + others.size;
    found.inodes += exact.inos.size + others.size;

    for await (const inos of inBatches(others, this.ctx.tuning.batchFiles)) {
      for await (const { row } of readRows(this.ctx, inos.map(BigInt), RECORD_PARTS)) {
        if (row !== null) this.countReferences(row);
      }
    }

    // The index also has an inode that no directory names.
    const lastSeq = await state.settle(clock);
    for await (const { ino } of this.census === null ? [] : volume.inodes(START, lastSeq)) {
      if (ino > ROOT_INO && ino <= this.lastIno) found.inodes++;
    }

    let totals = await this.referenceTotals();
    if (totals.containerSum !== expected.containerSum) {
      await clock.sleep(TOTALS_AGE_MS);
      totals = await this.referenceTotals();
    }
    return { expected, found: { ...found, ...totals }, addedNames };
  }

  /** @returns an entry for each sampled inode; its `fields` are empty if it is correct */
  async *compareSample(): AsyncGenerator<FieldDifference, void, undefined> {
    const ofCensus = (this.census?.sample ?? [])
      .map((line) => ({ ino: BigInt(line.ino), line, nlink: line.links.length }));

    const all = [...ofCensus, ...this.sample.items];
    for await (const { item: { ino }, item, row } of readRows(this.ctx, all, LINE_PARTS)) {
      const fields = this.fieldsOf(row, item);
      // A path costs time for each of its levels, so it is read only for an inode that differs.
      const paths = fields.length === 0 ? [] : await this.ctx.volume.paths(ino);
      // A stale journal was moved to the quarantine, which the report says.
      yield { ino, fields: paths.some(isQuarantined) ? [] : fields };
    }
  }

  private noteCompared({ item: { inode, nlink, path }, dirIno, ino, kind }: ComparedName): void {
    if (kind !== null && dirIno !== null) this.changedDirs.add(Number(dirIno));
    if (ino === null || ino <= this.lastIno) return;

    this.comparedNames++;
    if (kind === 'missing' || kind === 'outdated' || isUncopied(inode)) return;

    // Strays have other names, and lost+found has no line.
    const isFirst = !this.exact.inos.has(Number(ino));
    if (isFirst && path !== null) this.sample.offer({ ino, line: inode, nlink });
    this.exact.inos.add(Number(ino));
    this.exact.lines.add(inode.ino);
  }

  private countReferences(row: Row): void {
    const ino = Number(row.ino);
    if (row.ino <= this.lastIno || row.posix.type !== 'file' || this.counted.has(ino)) return;

    this.counted.add(ino);
    addReferences(this.expected, recordsIn(row));
  }

  private async forEachName(dirIno: bigint, use: (dirIno: bigint, ino: bigint) => void):
  Promise<void> {
    await using directory = await this.ctx.volume.open(dirIno);
    if (directory?.posix.type !== 'directory') return;

    for await (const { name, ino, isFile, isDirectory = !isFile } of directory.entries()) {
      if (dirIno === ROOT_INO && name.toString() === STATE_DIR) continue;
      use(dirIno, ino);
      if (isDirectory) await this.forEachName(ino, use);
    }
  }

  private async referenceTotals(): Promise<Pick<Counts, 'references' | 'containerSum'>> {
    const totals = { references: 0, containerSum: 0n };
    for await (const { id, count } of this.ctx.volume.totals(TOTALS_ID)) {
      totals.references += count;
      totals.containerSum += id * BigInt(count);
    }
    return totals;
  }

  private fieldsOf(row: Row | null, { ino, line, nlink }: SampledInode): string[] {
    const own = lineOf(row);
    if (own === null) return ['names'];

    const isNew = ino > this.lastIno;
    // A rebuild omits the names in the manager's state, and `compare` has checked all others.
    const hasLinks = isNew ? own.links.length <= nlink
      : isDeepStrictEqual(linkTexts(own), linkTexts(line));
    const fields = [...differingFields(own, line, isNew), ...hasLinks ? [] : ['names']];

    const isChanged = typeOf(line) === 'directory' && this.changedDirs.has(Number(ino));
    return fields.filter((field) => !isChanged || (field !== 'mtime' && field !== 'ctime'));
  }
}
