/**
 * The lost files of a recovery, reduced to what `rule.ts` needs: their windows by scope and
 * by stem. The files that come back older have windows by directory.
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
import { Rows } from '../../spill/rows.js';
import type { SpillMap } from '../../spill/spill_map.js';
import type { Volume } from '../../volume/volume.js';
import { bytesOf, lineAt } from './recovered_tree.js';
import type { Period } from './rule.js';
import { parentOf, scopeOf, stemsOf, windowOf, windowOfOlder } from './rule.js';

const CACHED_DIRECTORIES = 10_000;

/** @param periods ascending and disjoint; none begins after `next` */
function append(periods: Period[], next: Period): void {
  const last = periods.at(-1);
  if (last === undefined || last.untilMs < next.fromMs) periods.push({ ...next });
  else last.untilMs = Math.max(last.untilMs, next.untilMs);
}

type Row = [window: Period, path: string];

const startOf = ({ fromMs }: Period): number => Math.max(0, fromMs);

/** No scope ends with a slash. */
const stemKey = (stem: string): string => `${stem}/`;

/** No scope or path begins with a slash. */
const olderKey = (directory: string): string => `/${directory}`;

export class Windows {
  /** The windows of all scopes: ascending and disjoint. */
  readonly all: Period[] = [];
  /** The start of the first window of a lost file. Those of older files return nothing. */
  firstLostMs = Infinity;
  /** The scopes, by their inode numbers in the volume. */
  readonly scopes = new InoBitmap();
  /** The same for the directories of the older files. */
  readonly olderDirectories = new InoBitmap();
  private readonly added: Rows<[startMs: number], Row>;
  /** By scope, by `stemKey` and by `olderKey`. */
  private readonly byKey: SpillMap<Period[]>;
  private readonly cached = new BoundedCache<string, Promise<Period[]>>(CACHED_DIRECTORIES);
  private readonly place: ReturnType<typeof compileRules>;

  constructor(private readonly recovery: Recovery) {
    this.added = recovery.newRows();
    this.byKey = recovery.newMap();
    this.place = compileRules(recovery.policy);
  }

  get isEmpty(): boolean {
    return this.added.count === 0;
  }

  /** Call it for each name. It ignores scratch files, whose rule makes no copies. */
  async add(inode: LostInode, path: string): Promise<void> {
    if (this.place({ paths: [bytesOf(path)], ...inode }).copies.length === 0) return;

    const window = windowOf(inode);
    this.firstLostMs = Math.min(this.firstLostMs, window.fromMs);
    await this.added.add([startOf(window)], [window, path]);
  }

  /** For each name of a file that comes back in the version with that mtime. */
  async addOlder(latest: LostInode, path: string, mtime: bigint): Promise<void> {
    const window = windowOfOlder(latest, mtime);
    await this.added.add([startOf(window)], [window, olderKey(parentOf(path))]);
  }

  /** @param volume has the directories of the lost files by now */
  async seal(volume: Volume): Promise<void> {
    await using rows = new Rows<[hexKey: string, startMs: number], Row>(this.recovery.spill);
    const scopes = new BoundedCache<string, Promise<string>>(CACHED_DIRECTORIES);
    for await (const [window, path] of this.added.drain()) {
      append(this.all, window);

      const directory = parentOf(path);
      const keys = path.startsWith('/') ? [path] : [
        await scopes.getOrCompute(directory, () => this.findScope(volume, directory)),
        ...stemsOf(path).map(stemKey),
      ];
      for (const key of keys) {
        await rows.add([bytesOf(key).toString('hex'), startOf(window)], [window, key]);
      }
    }

    let open: { key: string; windows: Period[] } | undefined;
    for await (const [window, key] of rows.drain()) {
      if (open?.key !== key) {
        if (open !== undefined) await this.byKey.set(open.key, open.windows);
        open = { key, windows: [] };

        const directory = key.startsWith('/') ? await lineAt(volume, key.slice(1)) : null;
        if (directory !== null) this.olderDirectories.add(directory.ino);
      }
      append(open.windows, window);
    }
    if (open !== undefined) await this.byKey.set(open.key, open.windows);
  }

  /** The windows of a directory and of those above it. */
  async covering(directory: string): Promise<Period[][]> {
    const found: Period[][] = [];
    for (let scope = directory; ; scope = parentOf(scope)) {
      found.push(await this.cachedOf(scope));
      if (scope === '') return found;
    }
  }

  /** The windows of the lost files with this stem. */
  async ofStem(path: string): Promise<Period[]> {
    return await this.byKey.get(stemKey(path)) ?? [];
  }

  /** The windows of the older files in a directory. */
  ofOlder(directory: string): Promise<Period[]> {
    return this.cachedOf(olderKey(directory));
  }

  private cachedOf(key: string): Promise<Period[]> {
    return this.cached.getOrCompute(key, async () => await this.byKey.get(key) ?? []);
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
