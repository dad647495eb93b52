/**
 * Finds the time that has the files which a restored directory lacks, where the user probably
 * wants them: an earlier directory at its path was deleted, or the directory was emptied.
 *
 * Files are also deleted on purpose, so the last removal in a directory counts only if
 *   - it is recent, and has taken most of the directory's own entries, or
 *   - the restore has returned no file, and the removal is recent or has left no file.
 *
 * Invariant: an entry that is selected too, or that the user may not restore, is not lacking.
 */
import { nowMs } from '../../observe/archive/stored.js';
import type { History, LastState, PathHistory } from '../catalogue/history.js';
import type { InodeLine } from '../catalogue/line.js';
import type { ListedPart } from '../catalogue/part_store.js';
import { recordsOf } from '../catalogue/records.js';
import { PAUSE_MS } from '../catalogue/removal.js';
import { DAY_MS } from '../tuning.js';
import { typeOf } from '../volume/file_type.js';
import { STATE_DIR } from '../volume/state_paths.js';
import { inLookupOrder } from './item_text.js';
import type { TreeState } from './partial_restore.js';
import {
  deletedBefore, inodeOf, namesAlong, omittedEntries, predatesHistory, removedState,
} from './partial_restore.js';
import type { Recovery } from './recovery.js';
import type { Path, Selection } from './selection.js';
import { SideSearch } from './side_search.js';
import { TEMPORARY_PREFIX } from './tree.js';

const RECENT_MS = 7 * DAY_MS;

/** The names that one part has deleted. */
interface Deletions {
  count: number;
  /** The index of the first part that has all of them. */
  since: number;
}

/** What a directory has and has lost. */
interface Survey {
  entries: number;
  files: number;
  /** By the index of the part. */
  deletions: Map<number, Deletions>;
}

interface Removal {
  /** The last part before it began. */
  before: ListedPart;
  count: number;
  endMs: number;
}

export interface Outcome {
  hasReturnedFiles: boolean;
  /** Whether a path is back in the destination, which the catalogue may not show yet. */
  isBack: (path: Path, ino: number) => Promise<boolean>;
}

const hasNoCopy = (inode: InodeLine): boolean =>
  typeOf(inode) === 'file' && inode.size > 0n && recordsOf(inode).length === 0;

/** The latest deletions, back to a pause or to a time that lacks some of their names. */
function lastRemoval(history: History, { deletions }: Survey): Removal | null {
  let removal = null as Removal | null;
  let startMs = 0;
  let since = 0;
  for (const [part, each] of [...deletions].sort(([a], [b]) => b - a)) {
    const timeMs = history.endMs(part) ?? 0;
    if (removal !== null && (startMs - timeMs > PAUSE_MS || since >= part)) break;

    removal = { before: history.parts[part - 1] as ListedPart,
      count: (removal?.count ?? 0) + each.count, endMs: removal?.endMs ?? timeMs };
    startMs = timeMs;
    since = Math.max(since, each.since);
  }
  return removal;
}

export class OmittedFiles {
  constructor(private readonly recovery: Recovery, private readonly selection: Selection) {}

  /** For each named directory that lacks files of a deleted one at its path: the part with them. */
  async inEarlierDirectories(): Promise<Map<Path, ListedPart>> {
    const { recovery } = this;
    const found = new Map<Path, ListedPart>();
    const oldestMs = recovery.store.parts[0]?.timeMs ?? 0;
    const trees = new Map(this.selection.namedTrees()
      .filter(([, state]) => !predatesHistory(state, oldestMs)));
    if (trees.size === 0) return found;

    await using search = this.newSearch();
    const paths = inLookupOrder([...trees.keys()]);
    const narrow = await search.load({ paths, withTrees: false, readsHistory: true });
    if (search.hasSkipped) {
      recovery.warnAnyUser('old catalogue parts that are cold or not indexed were not searched for '
        + 'an earlier directory at the same path; use --at for the files of such a directory');
    }
    const replacing = [];
    for (const path of paths) {
      const earlier = await deletedBefore(narrow, trees.get(path) as TreeState);
      if (earlier.length > 0) replacing.push(path);
    }
    if (replacing.length === 0) return found;

    const history = await search.load({ paths: replacing, withTrees: true, readsHistory: true });
    for (const path of replacing) {
      const part = await this.partWithOmitted(search, history, trees.get(path) as TreeState);
      if (part !== null) found.set(path, part);
    }
    return found;
  }

  /** For each of the existing directories that was emptied: the last part before that. */
  async inEmptiedDirectories(directories: ReadonlyMap<Path, InodeLine>, outcome: Outcome):
  Promise<Map<Path, ListedPart>> {
    const recentMs = nowMs(this.recovery.effects.clock) - RECENT_MS;
    const isRecent = ({ endMs }: Removal): boolean => endMs >= recentMs;
    await using search = this.newSearch();

    if (!outcome.hasReturnedFiles) {
      return await this.removalsIn(search, [...directories.keys()], Infinity, outcome,
        (removal, { files }) => isRecent(removal) || files === 0);
    }
    const changed = [...directories]
      .flatMap(([path, { ctime }]) => (Number(ctime / 1_000_000n) >= recentMs ? [path] : []));
    const emptied = await this.removalsIn(search, changed, 1, outcome,
      (removal, { entries }) => isRecent(removal) && removal.count > entries);
    // The removal can have begun earlier in a subdirectory.
    const earliest =
      await this.removalsIn(search, [...emptied.keys()], Infinity, outcome, isRecent);
    return new Map([...emptied].map(([path, part]) => {
      const other = earliest.get(path) ?? part;
      return [path, other.position < part.position ? other : part];
    }));
  }

  private newSearch(): SideSearch {
    const { newest, history } = this.selection;
    return new SideSearch(this.recovery, newest.chain, history);
  }

  /** The last part before the removal of the latest earlier directory with an unselected entry. */
  private async partWithOmitted(search: SideSearch, history: History, selected: TreeState):
  Promise<ListedPart | null> {
    const { recovery, selection } = this;
    for (const candidate of await deletedBefore(history, selected)) {
      if (!await selection.isAllowed(candidate)) continue;
      const snapshot = await search.snapshotAt(history, candidate.part);
      const deleted = await removedState(recovery, history, snapshot, candidate, () => undefined);

      const omitted =
        omittedEntries(history, deleted, selected, (state) => selection.isAllowed(state));
      for await (const state of omitted) {
        if (!selection.isNamed(namesAlong(state))) return deleted.removal.before;
      }
    }
    return null;
  }

  private async removalsIn(search: SideSearch, paths: readonly Path[], depth: number,
    outcome: Outcome, counts: (removal: Removal, survey: Survey) => boolean):
  Promise<Map<Path, ListedPart>> {
    const found = new Map<Path, ListedPart>();
    if (paths.length === 0) return found;

    const history = await search.load({ paths, withTrees: true, depth });
    for (const path of inLookupOrder(paths)) {
      const past = await history.lookup(path);
      if (past === null) continue;

      const survey: Survey = { entries: 0, files: 0, deletions: new Map() };
      await this.survey(history, past, depth, outcome, survey);
      const removal = lastRemoval(history, survey);
      if (removal !== null && counts(removal, survey)) found.set(path, removal.before);
    }
    return found;
  }

  /** Adds the entries below a directory to `survey`. Another named path has its own. */
  private async survey(history: History, dir: PathHistory, depth: number, outcome: Outcome,
    survey: Survey): Promise<void> {
    for await (const child of history.children(dir)) {
      const name = child.name.toString();
      const isState = dir.parent === null && name === STATE_DIR;
      if (isState || name.startsWith(TEMPORARY_PREFIX)) continue;

      const { to, ending, directory } = child.last;
      const [root, ...entries] = child.entriesAt(to - 1);
      const state: LastState =
        { part: history.parts[to - 1] as ListedPart, root: root?.inode ?? null, entries };
      const path = namesAlong(state);
      const inode = inodeOf(state);
      const exists = to === history.parts.length;
      if (!exists && (ending !== 'deleted' || hasNoCopy(inode))) continue;
      if (!await this.selection.isAllowed(state)) continue;

      const isNamed = this.selection.isNamed(path);
      if (exists || isNamed || await outcome.isBack(path, inode.ino)) {
        survey.entries++;
        if (directory === 0 || isNamed) survey.files++;
      } else {
        const since = child.spans
          .findLast((span, i, all) => all[i - 1]?.to !== span.from)?.from ?? 0;
        const deletions = survey.deletions.getOrInsert(to, { count: 0, since });
        deletions.count++;
        deletions.since = Math.max(deletions.since, since);
      }
      if (directory !== 0 && depth > 1 && !isNamed) {
        await this.survey(history, child, depth - 1, outcome, survey);
      }
    }
  }
}
