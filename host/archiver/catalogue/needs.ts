/**
 * What the catalogue's live files need: the second witness for every deletion. The volume's
 * references alone are not enough, because a repair can drop them, and because they go with a file
 * that was replaced although its successor has no copy yet.
 *
 * A live file needs the containers of the records in its newest line. Until one of those has all
 * its copies, it also needs its earlier versions (`earlier.ts`), back to the first that has.
 * A possibly inconsistent record ends that search only for others of its kind. The earlier versions
 * are searched under each present name of the file, as a recovery does, and under its former names.
 *
 * Invariant: the result comes from parts that were read now; with a gap there is no result.
 */
import { assert } from '../../observe/errors.js';
import type { FileRecord, Segment } from '../state/record.js';
import { readChain } from './chain.js';
import type { Wanted } from './earlier.js';
import { PartLines, decoded, findEarlier } from './earlier.js';
import { InoBitmap } from './ino_set.js';
import type { InodeLine } from './line.js';
import { inoOfLine } from './line.js';
import { Lineage } from './lineage.js';
import type { PartContents } from './part.js';
import type { PartStore } from './part_store.js';
import { hasData, recordsOf } from './records.js';
import { Rows } from '../spill/rows.js';
import type { Name, WantedFile, WantedOptions } from './wanted.js';
import { WantedFiles, namesOf, unreadable } from './wanted.js';

/** The container of each segment of a record, which is JSON within a JSON string. */
const CONTAINER = /,\\"(\d{1,20})\\",\d+,\\"[0-9a-f]{64}\\"\]/g;
const RECORD = /\["scoutfs\.hide\.arc\.\d[\d.]*","\{/;
const INCONSISTENT = '\\"inconsistent\\":';

export interface Need {
  /** The live file. */
  ino: bigint;
  /** Those under which it needs the segment. */
  names: readonly Name[];
  segment: Segment;
  /** The file's own line with the record, or that of the file which it has replaced. No links. */
  line: InodeLine;
}

type Ids = Pick<ReadonlySet<bigint>, 'has'>;

export interface NeedsOptions extends WantedOptions {
  /** The newest confirmed part. */
  headId: string;
  containers: Ids;
  /** Containers that lack a copy. */
  incomplete: Ids;
  /** Those of the files that will never get a copy, so that nothing waits for one. */
  exemptAmong(inos: readonly number[]): Promise<ReadonlySet<number>>;
  /** The same by the rules for a line. Only a hint: a directory may have moved since. */
  seemsExempt(line: InodeLine, names: readonly Name[]): boolean;
  /** Runs before each part is read, and can throw to cancel. */
  onPart(): void;
}

/** It holds a scratch file only if there are containers in question. */
export class Needs implements AsyncDisposable {
  /** The numbers of the parts with a needed earlier version. */
  readonly parts = new Set<number>();

  constructor(private readonly table: Rows<[container: bigint], Need>,
    private readonly containers: Ids) {}

  add({ ino, names }: WantedFile, segment: Segment, line: InodeLine): Promise<void> {
    const need = { ino: BigInt(ino), names, segment, line: { ...line, links: [] } };
    return this.table.add([segment.container], need);
  }

  /** In the order in which they were found. */
  async of(id: bigint): Promise<Need[]> {
    assert(this.containers.has(id), 'the catalogue was read for this container');
    return await Array.fromAsync(this.table.under(id));
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.table[Symbol.asyncDispose]();
  }
}

const isConsistent = (record: FileRecord): boolean => record.inconsistentMs === undefined;

class Witness {
  private readonly seen = new InoBitmap();
  /** The searches under a file's present and former names find most lines one after the other. */
  private last: { names: readonly Name[]; line: InodeLine; entered: Set<string> } | null = null;

  constructor(private readonly store: PartStore, private readonly o: NeedsOptions,
    private readonly needs: Needs, private readonly wanted: WantedFiles) {}

  async run(): Promise<void> {
    const { headId, warn } = this.o;
    const chain = await readChain(this.store, { headId, warn }, (part) => this.readPart(part));
    if (chain.gaps.length > 0 || !chain.complete) throw unreadable();
    for await (const batch of this.wanted.batches()) await this.searchHistory(...batch);
  }

  private async readPart(part: PartContents): Promise<void> {
    const lines = new PartLines(part);
    const newest = new Set<string>();
    for (const text of [...part.batches()].flat().reverse()) {
      const ino = inoOfLine(text);
      if (ino === null || this.seen.has(ino)) continue;
      this.seen.add(ino);
      newest.add(text);
    }
    const uncopied: WantedFile[] = [];
    for (const { text } of lines.files) {
      const inode = newest.delete(text) && this.mayMatter(text) ? decoded(text) : null;
      if (inode === null) continue;
      const names = namesOf(lines, inode);
      const file = { ino: inode.ino, crtime: inode.crtime, names, hasInconsistent: false };
      if (await this.note(file, inode) || !(hasData(inode) || file.hasInconsistent)) continue;
      if (this.o.seemsExempt(inode, names)) uncopied.push(file);
      else await this.wanted.add(file);
    }
    const exempt = await this.o.exemptAmong(uncopied.map(({ ino }) => ino));
    for (const file of uncopied) if (!exempt.has(file.ino)) await this.wanted.add(file);
  }

  /** Saves decoding the usual line, whose containers are complete and not in question. */
  private mayMatter(text: string): boolean {
    const ids = [...text.matchAll(CONTAINER)].map(([, id = '']) => BigInt(id));
    return ids.length === 0 || !RECORD.test(text) || text.includes(INCONSISTENT) ||
      ids.some((id) => this.o.containers.has(id) || this.o.incomplete.has(id));
  }

  /** Enters the segments of a line. @returns whether a consistent record has all its copies */
  private async note(file: WantedFile, line: InodeLine): Promise<boolean> {
    if (this.last?.line !== line || this.last.names !== file.names) {
      this.last = { names: file.names, line, entered: new Set() };
    }
    const { entered } = this.last;
    const records = recordsOf(line).filter((r) => !file.hasInconsistent || isConsistent(r));
    for (const segment of records.flatMap((record) => record.segments)) {
      const place = `${segment.container} ${segment.at}`;
      if (!this.o.containers.has(segment.container) || entered.has(place)) continue;
      entered.add(place);
      await this.needs.add(file, segment, line);
    }
    const complete = records.filter((record) =>
      !record.segments.some((segment) => this.o.incomplete.has(segment.container)));
    file.hasInconsistent ||= !complete.every(isConsistent);
    return complete.some(isConsistent);
  }

  private async searchHistory(files: readonly WantedFile[], lineage: Lineage): Promise<void> {
    const under = (file: WantedFile, names = file.names): WantedFile & Wanted => {
      const path = names[0]?.path ?? null;
      return { ...file, names, inode: { ino: file.ino, crtime: file.crtime, links: [...names] },
        path: path === null ? null : Buffer.from(path, 'latin1') };
    };
    // A match under one name, present or former, must not end the search under another present one.
    const present = files.flatMap((file) =>
      (file.names.length > 1 ? file.names.map((name) => under(file, [name])) : under(file)));
    const all = [...present, ...files.map((file) => ({ ...under(file), followsRenames: true }))];
    const renames = new Map<Wanted, number[]>();
    const o = { ...this.o, onFormerName: (file: Wanted, { number }: { number: number }): void => {
      renames.set(file, [...renames.get(file) ?? [], number]);
    } };
    const checked = new Set<number>();
    const { isAllRead } = await findEarlier(lineage, all, o, async (file, earlier) => {
      const { ino } = file.inode;
      if (!checked.has(ino) && (await this.o.exemptAmong([ino])).has(ino)) return true;
      checked.add(ino);
      if (file.hasInconsistent && !recordsOf(earlier.inode).some(isConsistent)) return false;
      this.needs.parts.add(earlier.part.number);
      for (const number of renames.get(file) ?? []) this.needs.parts.add(number);
      return this.note(file, earlier.inode);
    });
    if (!isAllRead) throw unreadable();
  }
}

/** Reads the current chain, and then the history at most once. @throws EAGAIN, NO_CATALOGUE */
export async function needsOf(listing: PartStore, o: NeedsOptions): Promise<Needs> {
  const store = listing.withReader((part, onFailure) => {
    o.onPart();
    return listing.read(part, onFailure);
  });
  const table = new Rows<[bigint], Need>(o.spill);
  const needs = new Needs(table, o.containers);
  await using wanted = new WantedFiles(await Lineage.allTimelines(store), o);
  await table.filledBy(() => new Witness(store, o, needs, wanted).run());
  return needs;
}
