/**
 * What the catalogue's live files need: the second witness for every deletion. The volume's
 * references alone are not enough, because a repair can drop them, and because they go with a file
 * that was replaced although its successor has no copy yet.
 *
 * A live file needs the containers of the records in its newest line. Until one of those has all
 * its copies, it also needs its earlier versions (`earlier.ts`), back to the first that has.
 * A possibly inconsistent record ends that search only for others of its kind. The earlier versions
 * are searched under the file's present names, as a recovery does, and under its former names.
 *
 * Invariant: the result comes from parts that were read now; with a gap there is no result.
 */
import { errnoError } from '../../observe/errors.js';
import type { FileRecord, Segment } from '../state/record.js';
import { readChain } from './chain.js';
import type { Wanted } from './earlier.js';
import { PartLines, decoded, findEarlier } from './earlier.js';
import { InoBitmap } from './ino_set.js';
import type { InodeLine, Link } from './line.js';
import { inoOfLine } from './line.js';
import type { PartContents } from './part.js';
import type { PartStore } from './part_store.js';
import { hasData, recordsOf } from './records.js';

/** Files whose history is searched in one pass over the catalogue; bounds memory. */
const WANTED_MAX = 200_000;
/** The container of each segment of a record, which is JSON within a JSON string. */
const CONTAINER = /,\\"(\d{1,20})\\",\d+,\\"[0-9a-f]{64}\\"\]/g;
const RECORD = /\["scoutfs\.hide\.arc\.\d[\d.]*","\{/;
const INCONSISTENT = '\\"inconsistent\\":';

export interface Need {
  /** The live file. */
  ino: bigint;
  /** Its names, with one character per byte in `path`. */
  names: readonly (Link & { path: string | null })[];
  segment: Segment;
  /** The line with the record: the file's own, or that of the file which it has replaced. */
  line: InodeLine;
}

export interface Needs {
  /** Of the containers in question. */
  byContainer: Map<bigint, Need[]>;
  /** The numbers of the parts with a needed earlier version. */
  parts: Set<number>;
}

export interface NeedsOptions {
  /** The newest confirmed part. */
  headId: string;
  containers: ReadonlySet<bigint>;
  /** Containers that lack a copy. */
  incomplete: ReadonlySet<bigint>;
  /** Whether a file will never get a copy, so that nothing waits for one. */
  isExempt(ino: bigint): Promise<boolean>;
  warn: (message: string) => void;
}

interface Live extends Wanted, Pick<Need, 'names'> {
  /** A possibly inconsistent record with all its copies was found. */
  hasInconsistent: boolean;
}

const isConsistent = (record: FileRecord): boolean => record.inconsistentMs === undefined;

class Witness {
  readonly needs: Needs = { byContainer: new Map(), parts: new Set() };
  private readonly seen = new InoBitmap();
  private wanted: Live[] = [];

  constructor(private readonly store: PartStore, private readonly o: NeedsOptions) {}

  async run(): Promise<void> {
    const { headId, warn } = this.o;
    const chain = await readChain(this.store, { headId, warn }, (part) => this.readPart(part));
    if (chain.gaps.length > 0 || !chain.complete) throw unreadable();
    await this.searchHistory();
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
    for (const { text } of lines.files) {
      const inode = newest.delete(text) && this.mayMatter(text) ? decoded(text) : null;
      if (inode === null) continue;
      const names = inode.links.map((link) => ({ ...link, path: lines.pathOf(link) }));
      const path = names[0]?.path ?? null;
      const file = { inode: { ino: inode.ino, crtime: inode.crtime, links: inode.links },
        path: path === null ? null : Buffer.from(path, 'latin1'), names, hasInconsistent: false };
      if (!this.note(file, inode) && (hasData(inode) || file.hasInconsistent)) {
        this.wanted.push(file);
      }
    }
    if (this.wanted.length >= WANTED_MAX) await this.searchHistory();
  }

  /** Saves decoding the usual line, whose containers are complete and not in question. */
  private mayMatter(text: string): boolean {
    const ids = [...text.matchAll(CONTAINER)].map(([, id = '']) => BigInt(id));
    return ids.length === 0 || !RECORD.test(text) || text.includes(INCONSISTENT) ||
      ids.some((id) => this.o.containers.has(id) || this.o.incomplete.has(id));
  }

  /** Enters the segments of a line. @returns whether a consistent record has all its copies */
  private note(file: Live, line: InodeLine): boolean {
    const { inode: { ino }, names } = file;
    const records = recordsOf(line).filter((r) => !file.hasInconsistent || isConsistent(r));
    for (const segment of records.flatMap((record) => record.segments)) {
      if (!this.o.containers.has(segment.container)) continue;
      const list = this.needs.byContainer.get(segment.container) ?? [];
      this.needs.byContainer.set(segment.container, list);
      const last = list.at(-1);
      if (last?.line === line && last.names === names && last.segment.at === segment.at) continue;
      list.push({ ino: BigInt(ino), names, segment, line });
    }
    const complete = records.filter((record) =>
      !record.segments.some((segment) => this.o.incomplete.has(segment.container)));
    file.hasInconsistent ||= !complete.every(isConsistent);
    return complete.some(isConsistent);
  }

  private async searchHistory(): Promise<void> {
    const { wanted } = this;
    this.wanted = [];
    // A match under a former name must not end the search under the present ones.
    const all = [...wanted, ...wanted.map((file) => ({ ...file, followsRenames: true }))];
    const renames = new Map<Wanted, number[]>();
    const o = { ...this.o, onFormerName: (file: Wanted, { number }: { number: number }): void => {
      renames.set(file, [...renames.get(file) ?? [], number]);
    } };
    const checked = new Set<number>();
    const { isAllRead } = await findEarlier(this.store, all, o, async (file, earlier) => {
      const { ino } = file.inode;
      if (!checked.has(ino) && await this.o.isExempt(BigInt(ino))) return true;
      checked.add(ino);
      if (file.hasInconsistent && !recordsOf(earlier.inode).some(isConsistent)) return false;
      this.needs.parts.add(earlier.part.number);
      for (const number of renames.get(file) ?? []) this.needs.parts.add(number);
      return this.note(file, earlier.inode);
    });
    if (!isAllRead) throw unreadable();
  }
}

function unreadable(): Error {
  return errnoError('EAGAIN', 'nothing is deleted while a part of the catalogue cannot be read');
}

/** Reads the whole catalogue. @throws EAGAIN, NO_CATALOGUE */
export async function needsOf(store: PartStore, o: NeedsOptions): Promise<Needs> {
  const witness = new Witness(store, o);
  await witness.run();
  return witness.needs;
}
