/**
 * Detects renamed directories. A rename can bring all files below a directory under another rule,
 * but the meta index lists only the directory, as it does when an entry is added.
 *
 *   places: arc.at.INODE   "PARENT POSITION": the directory's entry when its files were judged
 *
 * Every rename gives an entry a new position, so a directory that was moved away and back differs
 * too. None of this is needed, or stored, unless a pattern of the policy depends on directories.
 *
 * Invariant: the ancestors of a file have a place before its paths are read for the copy pass, so a
 * directory without a place has no file that was judged.
 */
import { asScoutfsError } from '../../observe/errors.js';
import { forEachLimit } from '../../util/async.js';
import { dependsOnDirectories } from '../policy/glob.js';
import { readCursor } from '../state/cursor.js';
import { STATE } from '../state/keys.js';
import { readRescan } from '../state/rescan.js';
import { ON_PLACES } from '../state/xattrs.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { VIEW_PARTS } from '../store/inspect.js';
import type { RowParts } from '../volume/row.js';
import { Row, isNamedFile } from '../volume/row.js';
import type { Read, RowDeps } from '../volume/row_pages.js';
import { loadPaths, rowPages } from '../volume/row_pages.js';
import { PLACES_FILE } from '../volume/state_paths.js';
import type { DirEntry, Inode, Link, Position, Volume } from '../volume/volume.js';
import { ROOT_INO } from '../volume/volume.js';

const PREFIX = ON_PLACES.at.xattr;
const ENTERED_MAX = 100_000;
/** About 100 MB. Further files are visited once for each name. */
const VISITED_MAX = 2_000_000;
/** A listing pauses after so many entries that are not regular files. */
const SUBDIRS_MAX = 1000;
/** Pruning is worth a pass over all places if this fraction of a sample is stale. */
const PRUNE_SAMPLE = 1000;
const STALE_MIN = 0.1;

const placeOf = ({ dirIno, position }: Link): Buffer => Buffer.from(`${dirIno} ${position}`);

/** Serves one batch: it remembers the directories that it has entered. */
export class Places implements AsyncDisposable {
  private readonly entered = new Map<bigint, Promise<bigint[]>>();

  private constructor(private readonly volume: Volume, private readonly file: Inode) {}

  /** @returns null if no rule depends on a file's directory */
  static async open({ policy, volume }: Pick<Context, 'policy' | 'volume'>):
  Promise<Places | null> {
    if (!policy.rules.some((rule) => rule.match?.some(dependsOnDirectories))) return null;
    const file = await volume.openPath(PLACES_FILE);
    return file && new Places(volume, file);
  }

  /** Gives the ancestors of the inode with these links a place, unless they have one. */
  async enterAncestors(links: readonly Link[]): Promise<void> {
    if (this.entered.size >= ENTERED_MAX) this.entered.clear();
    // A set visits the members that are added during the loop.
    const dirs = new Set(links.map((link) => link.dirIno));
    for (const dir of dirs) {
      if (dir === ROOT_INO) continue;
      const parents = this.entered.get(dir) ?? this.enter(dir);
      this.entered.set(dir, parents);
      for (const parent of await parents) dirs.add(parent);
    }
  }

  /** `enterAncestors` for the files of a page with links, which then gets its paths. */
  async enterPage(d: RowDeps, page: readonly Read[], parts: RowParts): Promise<void> {
    await forEachLimit(page, d.tuning.fileParallel, async (read) => {
      const { result } = read;
      if (!(result instanceof Row) || !isNamedFile(result.posix)) return;
      try {
        await this.enterAncestors(result.links);
      } catch (error) {
        if (isFatal(error)) throw error;
        read.result = { error };
      }
    });
    await loadPaths(d, page, parts);
  }

  /** Yields each wanted position, with the new entry if it is a directory that has moved. */
  async *moves(d: RowDeps, positions: AsyncIterable<Position> | Iterable<Position>,
    isWanted: (at: Position) => boolean = () => true):
  AsyncGenerator<{ at: Position; link: Link | null }, void, undefined> {
    async function* wanted(): AsyncGenerator<Position> {
      for await (const at of positions) if (isWanted(at)) yield at;
    }

    for await (const page of rowPages(d, wanted(), { batchOnly: true })) {
      // An inode never changes its type, so this cannot be stale.
      const dirs = page.filter((read) => read.needsOpen || read.row?.posix.type === 'directory');
      const links = new Map<bigint, Link | null>();
      await forEachLimit(dirs, d.tuning.fileParallel, async ({ ino }) => {
        links.set(ino, await this.movedTo(ino));
      });
      for (const { item: at } of page) yield { at, link: links.get(at.ino) ?? null };
    }
  }

  /** Call it once the files below the directory were judged under this entry. */
  async settle(dir: bigint, link: Link): Promise<void> {
    await this.file.setXattr(`${PREFIX}${dir}`, placeOf(link));
  }

  /** Removes the places of deleted directories, unless there are few among many. */
  async prune(sampleSize = PRUNE_SAMPLE): Promise<void> {
    const stale: string[] = [];
    const remove = async (): Promise<void> => {
      for (const name of stale.splice(0)) await this.file.removeXattr(name);
    };
    let seen = 0;
    for await (const name of this.file.eachHiddenXattrName()) {
      if (!name.startsWith(PREFIX)) continue;
      // Names are listed by their hash. The sample stays fair because it is never pruned alone.
      if (seen === sampleSize && stale.length < STALE_MIN * sampleSize) return;
      await using dir = await this.volume.open(BigInt(name.slice(PREFIX.length)));
      if (dir === null) stale.push(name);
      if (++seen > sampleSize) await remove();
    }
    await remove();
  }

  [Symbol.asyncDispose](): PromiseLike<void> {
    return this.file[Symbol.asyncDispose]();
  }

  /** @returns the new entry of a directory that has moved; null for any other inode */
  private async movedTo(ino: bigint): Promise<Link | null> {
    const place = await this.file.getXattr(`${PREFIX}${ino}`);
    const [link] = place === null ? [] : await this.volume.links(ino);
    return link === undefined || place?.equals(placeOf(link)) === true ? null : link;
  }

  /** @returns the directory's parent; two of them if it moves meanwhile */
  private async enter(dir: bigint): Promise<bigint[]> {
    const name = `${PREFIX}${dir}`;
    const links = await this.volume.links(dir);
    if (links[0] !== undefined && await this.file.getXattr(name) === null) {
      await this.file.setXattr(name, placeOf(links[0]), 'create');
      links.push(...await this.volume.links(dir));
    }
    return links.map((link) => link.dirIno);
  }
}

/**
 * How far renames have been handled. New rules start at the copy cursor, because their rescan
 * judges all files before that again. After any other change of the policy, the cursor continues.
 */
export async function movesCursor(ctx: Context):
Promise<{ positions: Position[]; isStored: boolean }> {
  const epoch = (await ctx.state.get(STATE.cursor.of('moves')))?.epoch;
  const isStored = epoch === ctx.policyId;
  const continues = typeof epoch === 'string' && (isStored || await readRescan(ctx) !== null);
  return { isStored, positions: continues ? await readCursor(ctx.state, 'moves', epoch)
    : await readCursor(ctx.state, 'copy') };
}

/** Ends early if the directory is deleted, and after an entry for which `isLast` holds. */
async function* entriesOf(dir: Inode | null, from: bigint, visited: ReadonlySet<bigint>,
  isLast: (entry: DirEntry) => boolean): AsyncGenerator<DirEntry> {
  try {
    for await (const entry of dir?.entries(from) ?? []) {
      if (!visited.has(entry.ino)) yield entry;
      if (isLast(entry)) return;
    }
  } catch (e) {
    if (!['ESTALE', 'ENOENT'].includes(asScoutfsError(e).errno)) throw e;
  }
}

/**
 * The rows of all inodes below `top`, with `VIEW_PARTS`.
 * @param visited the files with several names that are left out; the walk adds to them
 */
export async function* filesBelow(d: RowDeps, top: bigint,
  { visited = new Set<bigint>(), subdirsMax = SUBDIRS_MAX } = {}):
AsyncGenerator<Read<DirEntry>[], void, undefined> {
  const dirs = [{ ino: top, from: 0n }];
  for (let next = dirs.pop(); next !== undefined; next = dirs.pop()) {
    const { ino, from } = next;
    const { length } = dirs;
    await using dir = await d.volume.open(ino);
    let others = 0;
    const entries = entriesOf(dir, from, visited, (entry) => {
      const isFull = !entry.isFile && ++others >= subdirsMax;
      if (isFull) dirs.splice(length, 0, { ino, from: entry.next });
      return isFull;
    });

    for await (const page of rowPages(d, entries, VIEW_PARTS)) {
      yield page.filter((read) => {
        if (visited.has(read.ino)) return false;
        const posix = read.result instanceof Row ? read.result.posix : null;
        if (posix?.type === 'directory') dirs.push({ ino: read.ino, from: 0n });
        const hasOtherNames = posix?.type === 'file' && posix.nlink > 1;
        if (hasOtherNames && visited.size < VISITED_MAX) visited.add(read.ino);
        return true;
      });
    }
  }
}
