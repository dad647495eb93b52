/**
 * The history of some paths, for a check that a restore makes beside its work. The restore itself
 * may need only the newest state, so the check must not change what it costs or needs.
 *
 * Invariants
 *   - no part is thawed, and a cold one is left out
 *   - old parts come only from the index. The others that are read have about twice the size of
 *     the newest chain, plus that of a catalogue too small for an index.
 */
import type { Chain } from '../catalogue/chain.js';
import { History } from '../catalogue/history.js';
import type { ExcerptOptions } from '../catalogue/index/excerpt.js';
import { Excerpt } from '../catalogue/index/excerpt.js';
import { INDEX_LIMITS } from '../catalogue/index/indexer.js';
import { bytesOf } from '../catalogue/index/listing.js';
import type { ListedPart, PartStore } from '../catalogue/part_store.js';
import type { SnapshotView } from '../catalogue/snapshot.js';
import { Snapshot } from '../catalogue/snapshot.js';
import type { Recovery } from './recovery.js';

export interface Scope extends Pick<ExcerptOptions, 'withTrees' | 'depth' | 'readsHistory'> {
  paths: readonly (readonly Buffer[])[];
}

const ignore = (): void => undefined;

/** The ids of the parts that may be read. */
function recentParts({ parts }: PartStore, chain: Chain): Set<string> {
  const sizeOf = (some: ListedPart[]): number =>
    bytesOf(some.flatMap(({ replicas }) => replicas.slice(0, 1)));
  let bytesLeft = 2 * sizeOf(parts.slice(-chain.parts)) + INDEX_LIMITS.catalogueBytes;

  const ids = new Set<string>();
  for (const part of parts.slice(-(chain.parts + INDEX_LIMITS.catalogueParts)).toReversed()) {
    bytesLeft -= sizeOf([part]);
    if (bytesLeft < 0) break;
    ids.add(part.id);
  }
  return ids;
}

export class SideSearch implements AsyncDisposable {
  /** Some part was left out, because it is cold, or old and not in the index. */
  hasSkipped = false;
  private readonly store: PartStore;
  private readonly resources = new AsyncDisposableStack();
  private readonly snapshots = new Map<ListedPart, Snapshot>();
  /** Of the last `load`. */
  private source: PartStore;

  /** @param chain the newest @param loaded the whole history, if the restore has needed it */
  constructor(private readonly recovery: Recovery, chain: Chain,
    private readonly loaded: History | null) {
    const { store, isNarrowed } = recovery;
    const recent = isNarrowed || loaded !== null ? null : recentParts(store, chain);
    this.store = store.withReader(async (part, onFailure) => {
      if (recent?.has(part.id) === false) {
        this.hasSkipped = true;
        return null;
      }
      const skippedBefore = store.skippedColdParts;
      const contents = await recovery.withoutThaws(() => store.read(part, onFailure));
      this.hasSkipped ||= store.skippedColdParts > skippedBefore;
      return contents;
    });
    this.source = this.store;
  }

  /** The result lasts as long as this object. Without `withTrees`, it has only the paths. */
  async load(scope: Scope): Promise<History> {
    const { recovery, resources, store } = this;
    if (this.loaded !== null) return this.loaded;

    const excerpt = recovery.isNarrowed ? null
      : resources.use(await Excerpt.ifFaster(store, { ...recovery.reading, ...scope }));
    this.source = excerpt?.store ?? store;
    this.snapshots.clear();
    const lineage = recovery.history.readFrom(this.source);
    return resources.use(await History.load(lineage, recovery.effects.scratch,
      { ...recovery.search, warn: ignore, ...!scope.withTrees && { only: scope.paths } }));
  }

  /** With a gap in its chain, it lacks some entries. @param history from the last `load` */
  async snapshotAt(history: History, part: ListedPart): Promise<SnapshotView> {
    const known = this.snapshots.get(part) ?? history.viewAt(part);
    if (known !== null) return known;

    const snapshot = this.resources.use(await Snapshot.load(this.source,
      { ...this.recovery.reading, headId: part.id, warn: ignore }));
    this.snapshots.set(part, snapshot);
    return snapshot;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.resources.disposeAsync();
  }
}
