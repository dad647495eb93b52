/**
 * Lists the versions of a path that `restore --at` can return.
 *
 * The history of an excerpt of the catalogue gives the path's state as of every part. Wherever that
 * may have changed, the code of `restore` selects the part for that time and chooses the record.
 * Two results are the same version if they agree in type, contents, mtime, mode and owner.
 *
 * Invariants
 *   - `restore --at` with a version's time returns that version, and needs no `--allow-gaps`
 *   - the list counts as complete only if every target and every listed part was readable, and
 *     the newest chain has no gap. A gap in an older chain is indistinguishable from expiry.
 */
import { createHash } from 'node:crypto';
import { escapePath } from '../../env/os/path_bytes.js';
import { nowMs } from '../../observe/archive/stored.js';
import { publicError } from '../../observe/errors.js';
import { readChain, selectHead } from '../catalogue/chain.js';
import { decoded, findLedgers } from '../catalogue/earlier.js';
import { Excerpt } from '../catalogue/index/excerpt.js';
import type { InodeLine } from '../catalogue/line.js';
import { Lineage } from '../catalogue/lineage.js';
import type { PartContents } from '../catalogue/part.js';
import { numberOfId } from '../catalogue/part.js';
import type { ListedPart } from '../catalogue/part_store.js';
import { hasOrderedTimes } from '../catalogue/part_times.js';
import type { Entry } from '../catalogue/snapshot.js';
import { History } from '../catalogue/history.js';
import { nullIfCode } from '../expected_errors.js';
import { typeOf } from '../volume/file_type.js';
import { Holdings } from './holdings.js';
import { LaterCopies } from './later_copies.js';
import type { Recovery } from './recovery.js';
import type { RestoreOptions, Source } from './restore.js';
import { checkRestorable, volumeLedgers } from './restore.js';
import type { Path } from './selection.js';
import type { Item } from './steps.js';
import { childItem } from './steps.js';
import type { Leaf } from './versions.js';
import { Versions } from './versions.js';

export interface PathVersion {
  /** The earliest time for which `restore --at` returns it. */
  atMs: number;
  part: number;
  /** As it is created. */
  inode: InodeLine;
  /** It was copied while it was changing. */
  isInconsistent: boolean;
}

/** What `restore` finds if it selects a part. */
interface Found {
  /** Most parts are never tried, and decoding the directories above the path takes time. */
  item: () => Item;
  /** Equal for consecutive parts between which no line of a file has changed. */
  epoch: number;
}

function namedItem(entries: readonly Entry[], position: number): Item {
  let item: Item | null = null;
  for (const entry of entries) item = childItem(item, entry, position);
  return { ...item as Item, role: 'named' };
}

function hasFiles(part: PartContents): boolean {
  return [...part.batches()].flat().some((text) => typeOf(decoded(text) ?? { mode: 0 }) === 'file');
}

const isInconsistent = ({ contents }: Pick<Leaf, 'contents'>): boolean =>
  contents?.record.inconsistentMs !== undefined;

function identityOf({ inode, contents }: Pick<Leaf, 'inode' | 'contents'>): string {
  const { mode, uid, gid, size, mtime, rdev, target } = inode;
  const data = contents?.record.segments.map(({ offset, sha256 }) => `${offset}:${sha256}`) ?? [];
  return createHash('sha256').update([mode, uid, gid, size, mtime, rdev, target.toString('hex'),
    isInconsistent({ contents }), ...data].join(' ')).digest('hex');
}

class Lister {
  isComplete = true;
  readonly versions = new Map<string, PathVersion>();
  private readonly found = new Map<ListedPart, Found>();
  private readonly later: LaterCopies;

  constructor(private readonly recovery: Recovery, private readonly excerpt: Excerpt,
    private readonly holdings: Holdings) {
    this.later = new LaterCopies(recovery);
  }

  async resolveAll(path: Path): Promise<void> {
    const { recovery: { access, effects, search, store, warn }, excerpt } = this;
    for (const { number } of store.parts.filter((part) => excerpt.isFlawed(part))) {
      warn(`catalogue part ${number} has invalid lines`);
      this.isComplete = false;
    }
    const lineage = Lineage.eachOnce(store).filter((part) => !excerpt.isFlawed(part));
    const withFiles: boolean[] = [];
    await using history = await History.load(lineage, effects.scratch, { warn, only: [path],
      expiry: search.expiry, onPart: (part) => withFiles.push(hasFiles(part)) });
    this.isComplete &&= history.isComplete;

    const past = await history.lookup(path);
    if (past === null) return;

    let epoch = 0;
    for (const { from, to } of past.spans) {
      epoch++;
      for (const [i, listed] of history.parts.slice(from, to).entries()) {
        const part = from + i;
        // A file without a copy gets the data of another line.
        if (withFiles[part] === true) epoch++;
        if (!history.hasChain(part)) continue;

        if (access !== undefined) {
          const [root, ...entries] = past.entriesAt(part);
          if (!await access.mayRestore(root?.inode ?? null, entries, listed.position)) continue;
        }

        const item = (): Item => namedItem(past.entriesAt(part).slice(1), listed.position);
        this.found.set(listed, { item, epoch });
        this.later.announce(past.entryAt(part).inode, listed.position, false);
      }
    }
  }

  async tryAll(): Promise<void> {
    const { recovery, recovery: { store: { parts } } } = this;
    const tried = new Set<number>();
    const isOrdered = hasOrderedTimes(parts);
    for (const [i, listed] of parts.entries()) {
      const epoch = this.found.get(listed)?.epoch;
      if (epoch === undefined || tried.has(epoch)) continue;
      const next = parts[i + 1];
      // The usual case, which saves a pass over all parts for each version.
      const isSelected =
        isOrdered && next?.number === listed.number + 1 && next.timeMs > listed.timeMs;
      const head = isSelected ? listed : await this.headAt(listed.timeMs);
      const found = head && this.found.get(head);
      if (head === undefined || found === undefined || tried.has(found.epoch)) continue;
      tried.add(found.epoch);
      const leaf = await this.leafOf(found.item());
      if (leaf !== null) this.add(leaf, listed.timeMs, head.number);
      recovery.progress.update('checking versions', i + 1, parts.length, 'parts');
    }
  }

  /** Across timelines, a part with a higher number can be the earlier one. */
  private add(leaf: Leaf, atMs: number, part: number): void {
    const identity = identityOf(leaf);
    if (atMs >= (this.versions.get(identity)?.atMs ?? Infinity)) return;

    this.versions.set(identity,
      { atMs, part, inode: leaf.inode, isInconsistent: isInconsistent(leaf) });
  }

  private async headAt(atMs: number): Promise<ListedPart | undefined> {
    const { store, warn, effects: { clock } } = this.recovery;
    const chain = await selectHead(store, { atMs, nowMs: nowMs(clock), warn })
      .catch(nullIfCode('NO_CATALOGUE'));
    return chain?.gaps.length === 0 ? chain.head : undefined;
  }

  /** Null if `restore` would refuse it. */
  private async leafOf(item: Item): Promise<Leaf | null> {
    await using versions = new Versions(this.recovery, this.holdings, 'restore', this.later);
    await versions.plan([{ kind: 'leaf', item }]);
    const leaf = await versions.leafOf(item);
    return leaf.refusal === null ? leaf : null;
  }
}

/** Warns of the gaps in the newest chain, whose parts never expire. @returns whether it has any */
async function checkNewestChain({ store, warn }: Recovery): Promise<boolean> {
  const chain = await readChain(store, { warn }, () => Promise.resolve())
    .catch(nullIfCode('NO_CATALOGUE'));
  const gaps = chain?.gaps ?? [];
  if (gaps.length === 0) return false;
  warn(store.refusalOf(gaps) ??
    `catalogue part ${gaps.map(numberOfId).reverse().join(', ')} is missing or corrupt on all `
    + "reachable targets; later versions are not listed, and need 'restore --allow-gaps'");
  return true;
}

/** Oldest first. @throws ENOENT if there is none */
export async function listVersions(recovery: Recovery, source: Source,
  mount: RestoreOptions['mount']): Promise<{ versions: PathVersion[]; isComplete: boolean }> {
  checkRestorable(source);
  const shown = escapePath(source.shown);
  if (source.names.length === 0) {
    throw publicError('EINVAL', `${shown} is the root of the volume; give a path below it`);
  }
  await using excerpt = await Excerpt.load(recovery.store, { ...recovery.reading,
    paths: [source.names], withTrees: false, withAncestors: recovery.access !== undefined });
  recovery.store = excerpt.store;
  await recovery.access?.read(excerpt, recovery);
  const { found } = await findLedgers(excerpt.store, excerpt.containers, recovery.search);
  const lister = new Lister(recovery, excerpt, new Holdings(recovery,
    [(id) => Promise.resolve(found.get(id)?.ledger ?? null), ...volumeLedgers(mount)]));
  await lister.resolveAll(source.names);
  await lister.tryAll();
  const head = recovery.store.parts.at(-1);
  if (head !== undefined) recovery.doubts.checkCurrent({ head, isFinal: false }, mount?.written);
  const hasGap = await checkNewestChain(recovery);
  const isComplete = lister.isComplete && !hasGap && !recovery.doubts.has('stale') &&
    recovery.store.unreachable.length === 0;
  const versions = [...lister.versions.values()].sort((a, b) => a.atMs - b.atMs);
  if (versions.length > 0) return { versions, isComplete };
  const advice = recovery.access !== undefined
    ? 'check the path, that you may read the file, and that it was copied'
    : isComplete ? 'check the path, and that the file was copied'
    : `make all targets available${hasGap ? ", or try 'restore --allow-gaps'" : ''}`;
  throw publicError('ENOENT', `${shown}: no version can be restored; ${advice}${
    source.literal ? ', or add --no-dereference to leave its symlinks unresolved' : ''}`);
}
