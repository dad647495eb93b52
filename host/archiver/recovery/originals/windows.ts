/**
 * The lost files of a recovery, reduced to what `rule.ts` needs: their windows by scope and
 * by stem.
 *
 * Invariants
 *   - all files are added before `seal`, and all queries come after it
 *   - memory holds caches of fixed size, and the joined windows of single scopes
 */
import { BoundedCache } from '../../../util/bounded_cache.js';
import { InoBitmap } from '../../catalogue/ino_set.js';
import { compileRules } from '../../policy/policy.js';
import type { LostInode } from '../../restore/listed.js';
import type { Recovery } from '../../restore/recovery.js';
import { sortable } from '../../spill/sorter.js';
import { SpillMap } from '../../spill/spill_map.js';
import { SpillTable } from '../../spill/spill_table.js';
import type { Volume } from '../../volume/volume.js';
import { bytesOf, lineAt } from './recovered_tree.js';
import type { Period } from './rule.js';
import { parentOf, scopeOf, stemsOf, windowOf } from './rule.js';

const CACHED_DIRECTORIES = 10_000;

/** @param periods ascending and disjoint; none begins after `next` */
function append(periods: Period[], next: Period): void {
  const last = periods.at(-1);
  if (last === undefined || last.untilMs < next.fromMs) periods.push({ ...next });
  else last.untilMs = Math.max(last.untilMs, next.untilMs);
}

/** A row that sorts by the start of the window. */
const rowOf = (window: Period, path: string): string =>
  sortable(Math.max(0, window.fromMs)) + JSON.stringify([window, path]);

const parseRow = (row: string): [Period, string] =>
  JSON.parse(row.slice(row.indexOf('['))) as [Period, string];

/** No scope ends with a slash. */
const stemKey = (stem: string): string => `${stem}/`;

export class Windows implements AsyncDisposable {
  /** The windows of all scopes: ascending and disjoint. */
  readonly all: Period[] = [];
  /** The scopes, by their inode numbers in the volume. */
  readonly scopes = new InoBitmap();
  private readonly added: SpillTable;
  /** By scope, and by `stemKey`. */
  private readonly byKey: SpillMap<Period[]>;
  private readonly cached = new BoundedCache<string, Promise<Period[]>>(CACHED_DIRECTORIES);
  private readonly place: ReturnType<typeof compileRules>;

  constructor(private readonly recovery: Recovery) {
    this.added = new SpillTable(recovery.spill);
    this.byKey = new SpillMap(recovery.spill);
    this.place = compileRules(recovery.policy);
  }

  get isEmpty(): boolean {
    return this.added.count === 0;
  }

  /** Call it for each name. It ignores scratch files, whose rule makes no copies. */
  async add(inode: LostInode, path: string): Promise<void> {
    if (this.place({ paths: [bytesOf(path)], ...inode }).copies.length === 0) return;

    await this.added.add(rowOf(windowOf(inode), path));
  }

  /** @param volume has the directories of the lost files by now */
  async seal(volume: Volume): Promise<void> {
    await using rows = new SpillTable(this.recovery.spill);
    const scopes = new BoundedCache<string, Promise<string>>(CACHED_DIRECTORIES);
    for await (const row of this.added.drain()) {
      const [window, path] = parseRow(row);
      append(this.all, window);

      const directory = parentOf(path);
      const scope = await scopes.getOrCompute(directory, () => this.findScope(volume, directory));
      for (const key of [scope, ...stemsOf(path).map(stemKey)]) {
        await rows.add(`${bytesOf(key).toString('hex')} ${rowOf(window, key)}`);
      }
    }

    let open: { key: string; windows: Period[] } | undefined;
    for await (const row of rows.drain()) {
      const [window, key] = parseRow(row);
      if (open?.key !== key) {
        if (open !== undefined) await this.byKey.set(open.key, open.windows);
        open = { key, windows: [] };
      }
      append(open.windows, window);
    }
    if (open !== undefined) await this.byKey.set(open.key, open.windows);
  }

  /** The windows of a directory and of those above it. */
  async covering(directory: string): Promise<Period[][]> {
    const found: Period[][] = [];
    for (let scope = directory; ; scope = parentOf(scope)) {
      found.push(
        await this.cached.getOrCompute(scope, async () => await this.byKey.get(scope) ?? []));
      if (scope === '') return found;
    }
  }

  /** The windows of the lost files with this stem. */
  async ofStem(path: string): Promise<Period[]> {
    return await this.byKey.get(stemKey(path)) ?? [];
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.added[Symbol.asyncDispose]();
    await this.byKey[Symbol.asyncDispose]();
  }

  private async findScope(volume: Volume, directory: string): Promise<string> {
    const own = await lineAt(volume, directory);
    const parent = await lineAt(volume, parentOf(directory));
    const scope = scopeOf(directory, own?.uid, parent?.uid);

    const inode = scope === directory ? own : parent;
    if (inode !== null) this.scopes.add(inode.ino);
    return scope;
  }
}
