/**
 * `ls --at`, `ls --deleted` and `diff`: the history of some paths, from an excerpt of the
 * catalogue.
 *
 * Invariants
 *   - a file is listed in the version that `restore` would choose, by the same code
 *   - no file data is read, so no tape is loaded and nothing is thawed
 *   - rows are streamed; memory does not grow with their number
 *   - whatever can make a result incomplete shows in `Doubts.status`
 */
import { escapePath } from '../../env/os/path_bytes.js';
import { publicError } from '../../observe/errors.js';
import { mapAhead } from '../../util/async.js';
import { inHistoryOrder } from '../catalogue/tips.js';
import type { Chain } from '../catalogue/chain.js';
import type { ExcerptOptions } from '../catalogue/index/excerpt.js';
import { ledgerIn } from '../catalogue/ledger_lines.js';
import type { InodeLine } from '../catalogue/line.js';
import { currentRecord } from '../catalogue/records.js';
import { Snapshot } from '../catalogue/snapshot.js';
import { decodeValue, encodeValue } from '../spill/rows.js';
import { LineFile } from '../spill/sorter.js';
import { History } from '../catalogue/history.js';
import { typeOf } from '../volume/file_type.js';
import type { Found, Removal } from './browse/deleted.js';
import { DeletedPaths } from './browse/deleted.js';
import type { Difference, Scope, Visit } from './browse/snapshots.js';
import { differencesOf, lookUp, walk } from './browse/snapshots.js';
import { Holdings } from './holdings.js';
import type { StoredItem } from './item_text.js';
import { itemAt, storedOf } from './item_text.js';
import type { Recovery } from './recovery.js';
import { namesOf } from './report.js';
import type { RestoreOptions, Source } from './restore.js';
import { checkRestorable, volumeLedgers } from './restore.js';
import type { Path } from './selection.js';
import { Selection } from './selection.js';
import type { Item, Steps } from './steps.js';
import { childItem } from './steps.js';
import type { Leaf } from './versions.js';
import { Versions } from './versions.js';

/** The copies of this many files are checked at a time. */
const FILES_PARALLEL = 16;

interface Row {
  source: Source;
  /** From the root of the volume. */
  path: Path;
}

export interface HistoryRow extends Row {
  /** As `restore` creates it. */
  inode: InodeLine;
  /**
   * - `older`: `restore` returns an earlier version than the one of that time
   * - `suspect`: its only copies are known to be damaged, but its own bytes may be intact
   * - `no-copy`: it was never copied, or its copies have expired
   * - `unavailable`: its copies are missing, corrupt or out of reach
   * - `denied`: the user may not read it
   */
  state: 'restorable' | 'older' | 'suspect' | 'no-copy' | 'unavailable' | 'denied';
  isInconsistent: boolean;
  /** The number of the part that it is listed for. */
  part: number;
  removal: Removal | null;
}

export type DiffRow = Row & Difference;

type Spooled = [source: number, removal: Removal | null, isDenied: boolean, part: number];
type Finder = (path: Path) => Promise<AsyncIterable<Found> | null>;

function stateOf({ refusal, inode, newest, isSuspect }: Leaf): HistoryRow['state'] {
  if (refusal !== null) return refusal.kind === 'not_archived' ? 'no-copy' : 'unavailable';
  if (inode !== newest) return 'older';
  return isSuspect ? 'suspect' : 'restorable';
}

/** Runs one of its three queries. */
export class Browser {
  /** The sources that the catalogue lacks, or that are denied. */
  readonly missing: Source[] = [];
  /** Of the snapshots that were used. */
  readonly chains: Chain[] = [];
  private readonly scope: Scope;

  /** @param depth the number of levels below each directory; by default all */
  constructor(private readonly recovery: Recovery, private readonly sources: readonly Source[],
    private readonly mount: RestoreOptions['mount'], private readonly depth?: number) {
    for (const source of sources) checkRestorable(source);
    this.scope = { depth: depth ?? Infinity, access: recovery.access };
  }

  /** What the paths had at `recovery.atMs`. */
  async *listAt(): AsyncGenerator<HistoryRow, void, undefined> {
    const { recovery: { atMs }, scope } = this;
    await this.narrow({ atMs });
    await using snapshot = await this.load(atMs);
    await this.checkSymlinks(snapshot, false);
    async function* below(top: Visit): AsyncGenerator<Found> {
      for await (const { path, entries: [entry] } of walk([snapshot], top, scope)) {
        if (entry == null || (path === top.path && typeOf(entry.inode) === 'directory')) continue;
        yield { path, entry, part: snapshot.chain.head, removal: null };
      }
    }
    yield* this.rows(snapshot, async (path) => {
      const top = await lookUp([snapshot], path, scope);
      return top && below(top);
    });
  }

  async *listDeleted(): AsyncGenerator<HistoryRow, void, undefined> {
    const { recovery } = this;
    await this.narrow({ readsHistory: true });
    const { history: lineage, store } = recovery;
    await using snapshot = await this.load(undefined);
    await this.checkSymlinks(snapshot, true);
    await using history = await History.load(lineage, recovery.effects.scratch, recovery.search);
    // A target that is down can have old parts that the others lack.
    if (!history.isComplete || store.unreachable.length > 0) recovery.doubts.add('gaps');
    const deleted = new DeletedPaths(history, snapshot, this.mount, this.scope);
    yield* this.rows(snapshot, (path) => deleted.below(path));
  }

  /** @param toMs by default the newest part is used */
  async *diff(fromMs: number, toMs?: number): AsyncGenerator<DiffRow, void, undefined> {
    const { recovery, scope } = this;
    await this.narrow({ atMs: Math.max(fromMs, toMs ?? Infinity) });
    await using from = await this.load(fromMs);
    await using to = await this.load(toMs);
    for (const snapshot of [from, to]) await this.checkSymlinks(snapshot, false);
    recovery.progress.stop();
    for (const source of this.sources) {
      const top = await lookUp([from, to], source.names, scope);
      if (top === null) this.missing.push(source);
      for await (const visit of top === null ? [] : walk([from, to], top, scope)) {
        const { path } = visit;
        const differences = await differencesOf([from, to], visit, scope);
        for (const each of differences) yield { source, path, ...each };
      }
    }
  }

  private async narrow(o: Pick<ExcerptOptions, 'atMs' | 'readsHistory'>): Promise<void> {
    const { recovery, sources, depth } = this;
    const paths = sources.flatMap(({ names, literal }) => (literal ? [names, literal] : [names]));
    await recovery.narrow({ ...o, paths, withTrees: true, depth });
  }

  /** Rows begin with their argument, so they must not show the history of another directory. */
  private async checkSymlinks(snapshot: Snapshot, readsHistory: boolean): Promise<void> {
    await using selection = new Selection(this.recovery, snapshot);
    await selection.withoutAmbiguous(this.sources, readsHistory);
    for (const { shown, names } of this.sources) {
      const problem = selection.failures.get(names);
      if (problem) throw publicError('ENOENT', `${escapePath(shown)}: ${problem.message}`);
    }
  }

  private async load(atMs: number | undefined): Promise<Snapshot> {
    const snapshot = await this.recovery.load(undefined, atMs);
    this.recovery.doubts.checkCurrent(snapshot.chain, this.mount?.written);
    this.chains.push(snapshot.chain);
    return snapshot;
  }

  /** Without a volume, only the newest ledgers show which copies have gone bad since. */
  private async newestAfter({ chain: { head } }: Snapshot): Promise<Snapshot | null> {
    const { store, reading, warn } = this.recovery;
    if (this.mount !== null || head.id === inHistoryOrder(store.parts).at(-1)?.id) return null;
    return await Snapshot.load(store, { ...reading, warn });
  }

  /** Versions are chosen in two passes, and the volume can change between two walks. */
  private async spool(find: Finder, file: LineFile): Promise<void> {
    let count = 0;
    for (const [i, source] of this.sources.entries()) {
      const found = await find(source.names);
      if (found === null) this.missing.push(source);
      for await (const { path, entry, part, removal } of found ?? []) {
        const item = childItem(null, entry, part.position);
        item.dir = entry.dir;
        item.path = path.map((name) => name.toString('latin1')).join('/');
        if (path.length === source.names.length) item.role = 'named';
        const type = typeOf(entry.inode);
        const isDenied = (type === 'file' || type === 'directory') && await this.scope.access
          ?.allows(type === 'file' ? 'read' : 'list', entry.inode, path, part.position) === false;
        const facts: Spooled = [i, removal, isDenied, part.number];
        if (file.add(encodeValue([storedOf(item), ...facts]))) await file.flush();
        this.recovery.progress.count('names found', ++count);
      }
    }
    await file.flush();
  }

  private async *rows(snapshot: Snapshot, find: Finder):
  AsyncGenerator<HistoryRow, void, undefined> {
    const { recovery } = this;
    // `Rows` would sort them into a second file, and a user's scratch space is limited.
    const file = new LineFile(recovery.effects.scratch);
    async function* spooled(): AsyncGenerator<[Item, ...Spooled]> {
      for await (const lines of file.read()) {
        for (const line of lines) {
          const [item, ...facts] = decodeValue(line) as [StoredItem, ...Spooled];
          yield [itemAt(item), ...facts];
        }
      }
    }
    await using newest = await this.newestAfter(snapshot);
    const snapshots = newest === null ? [snapshot] : [snapshot, newest];
    const holdings = Holdings.forBrowsing(recovery, [
      ...snapshots.map((each) => (id: bigint) => ledgerIn(each, id)),
      ...volumeLedgers(this.mount),
    ]);
    async function* steps(): Steps {
      const items = mapAhead(spooled(), FILES_PARALLEL, async ([item, , , isDenied]) => {
        if (isDenied) return null;
        await holdings.isConfirmed(currentRecord(item.inode)?.segments ?? []);
        return item;
      });
      for await (const item of items) if (item !== null) yield { kind: 'leaf', item };
    }
    await using versions = new Versions(recovery, holdings, 'restore');
    try {
      await this.spool(find, file);
      await versions.plan(steps());
      recovery.progress.stop();
      for await (const [item, source, removal, isDenied, part] of spooled()) {
        const leaf = isDenied ? null : await versions.leafOf(item);
        yield { source: this.sources[source] as Source, path: namesOf(item.place), removal,
          inode: (leaf ?? item).inode, state: leaf === null ? 'denied' : stateOf(leaf),
          isInconsistent: leaf?.contents?.record.inconsistentMs !== undefined, part };
      }
    } finally {
      await file.close();
    }
  }
}
