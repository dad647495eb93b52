/**
 * Finds readable copies of all segments of a file, or the reason why there are none.
 *
 *   ENODATA     it was not copied, its copies are gone, or it was purged
 *   ENOMEDIUM   it needs a tape or a thaw
 *   EIO         a target is down, a key is missing, or the data is corrupt
 *
 * Invariants
 *   - the purge marks come from a listing that began at most `LISTING_AGE_MS` ago, unless listing
 *     takes longer than that
 *   - a purged version is refused, whichever copies and records it still has
 *   - an object counts as gone only by a listing that began after it was missing, because a repack
 *     catalogues the new object before it deletes the old one
 */
import type { Clock } from '../../env/clock.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { forEachLimit } from '../../util/async.js';
import { WeightedCache } from '../../util/weighted_cache.js';
import { currentRecord, xattrMap } from '../catalogue/records.js';
import type { FileRecord, Segment } from '../state/record.js';
import { CONFLICT, recordName } from '../state/record.js';
import type { Version } from './contents_catalogue.js';
import { DataCatalogue } from './contents_catalogue.js';
import type { CopyProbe, Obstacle } from './contents_copies.js';
import { isPresent } from './contents_copies.js';
import type { PieceCache, Source } from './contents_pieces.js';
import type { History } from './history.js';
import type { Listing } from './listing.js';

const LISTING_AGE_MS = 4000;
/** A slow listing is used for this long after its end, or each open would wait for its own. */
const SLOW_LISTING_USE_MS = 1000;
const SEGMENTS_PARALLEL = 8;
const VERIFIED_MAX = 10_000;
const VERIFIED_LIFE_MS = 60_000;
const USE_RESTORE = "use 'scoutfs archive restore PATH'";

export interface Location {
  /** The name of the record. */
  record: string;
  /** Ascending by offset. */
  sources: readonly Source[];
}

/** The error names the obstacle that is the easiest to remove. */
function errorOf({ line }: Version, obstacles: readonly Obstacle[]): Error {
  const reasonOf = (wanted: Obstacle['state']): string | undefined =>
    obstacles.find(({ state }) => state === wanted)?.reason;

  const failing = reasonOf('failing');
  if (failing !== undefined) return errnoError('EIO', failing);

  const offline = reasonOf('offline');
  if (offline !== undefined) return errnoError('ENOMEDIUM', `${offline}; ${USE_RESTORE}`);

  const absent = reasonOf('absent');
  if (absent !== undefined) return errnoError('ENODATA', `no readable copy: ${absent}`);

  return errnoError('ENODATA', currentRecord(line)?.inconsistentMs === undefined
    ? `this version was not copied to a target; for an earlier one, ${USE_RESTORE}`
    : `its copy was made while it was changing; ${USE_RESTORE}`);
}

export class Locator {
  private readonly clock: Clock;
  /** Why the suspect copies lack a segment; null if they have it. */
  private readonly verified: WeightedCache<string, Promise<string | null>>;
  private slowListingUntilMs = -Infinity;

  constructor(private readonly history: History, private readonly probe: CopyProbe,
    private readonly pieces: PieceCache) {
    const { clock } = history.recovery.effects;
    this.clock = clock;
    this.verified = new WeightedCache(VERIFIED_MAX, { clock, lifeMs: VERIFIED_LIFE_MS });
  }

  /** @param failed the names of the records that have proved unreadable */
  async locate(version: Version, turn: number, failed: ReadonlySet<string> = new Set()):
  Promise<Location> {
    if (xattrMap(version.line).has(CONFLICT)) {
      throw errnoError('EIO', 'its bytes differed from an earlier copy of the same version and may '
        + `be corrupt; ${USE_RESTORE}`);
    }

    const search = (): Promise<Location | Obstacle[]> =>
      this.history.attempt((listing) => this.search(listing, version, turn, failed));
    await this.refresh();
    let result = await search();

    const missingMs = Array.isArray(result) ? result.flatMap((each) => each.missingMs ?? []) : [];
    if (missingMs.length > 0) {
      await this.history.refresh(this.clock.monotonicMs() - Math.max(...missingMs));
      result = await search();
    }

    if (Array.isArray(result)) throw errorOf(version, result);
    return result;
  }

  private async refresh(): Promise<void> {
    const startMs = this.clock.monotonicMs();
    if (startMs < this.slowListingUntilMs) return;

    await this.history.refresh(LISTING_AGE_MS);
    const endMs = this.clock.monotonicMs();
    const isSlow = endMs - startMs > LISTING_AGE_MS - SLOW_LISTING_USE_MS;
    if (isSlow) this.slowListingUntilMs = endMs + SLOW_LISTING_USE_MS;
  }

  private async search(listing: Listing, version: Version, turn: number,
    failed: ReadonlySet<string>): Promise<Location | Obstacle[]> {
    for (const { target } of listing.store.listErrors) this.probe.avoid(target);

    const obstacles: Obstacle[] = [];
    for await (const record of DataCatalogue.of(listing).records(version)) {
      await this.refusePurged(listing, version, record);
      if (failed.has(recordName(record))) continue;

      const sources: Source[] = [];
      let lacking: Obstacle[] | undefined;
      await forEachLimit(record.segments, SEGMENTS_PARALLEL, async (segment) => {
        if (lacking !== undefined) return;
        const found = await this.sourceOf(listing, version, segment, turn);
        if (Array.isArray(found)) lacking ??= found;
        else sources.push(found);
      });

      sources.sort((a, b) => a.segment.offset - b.segment.offset);
      if (lacking === undefined) return { record: recordName(record), sources };
      obstacles.push(...lacking);
    }
    return obstacles;
  }

  private refusePurged(listing: Listing, version: Version, record: FileRecord): Promise<void> {
    return forEachLimit(record.segments, SEGMENTS_PARALLEL, async (segment) => {
      const isPurged = await DataCatalogue.of(listing).isPurged(version, segment);
      if (isPurged) throw errnoError('ENODATA', 'it was purged');
    });
  }

  private async sourceOf(listing: Listing, version: Version, segment: Segment, turn: number):
  Promise<Source | Obstacle[]> {
    const ledger = await DataCatalogue.of(listing).container(version, segment.container);
    const verdicts = await this.probe.probe(listing.recovery, ledger, segment);
    const obstacles = verdicts.filter((verdict): verdict is Obstacle => !isPresent(verdict));

    const present = verdicts.find(isPresent);
    if (present === undefined) {
      const reason = ledger.copies.length === 0
        ? `the catalogue names no copy of container ${segment.container}; ${USE_RESTORE}`
        : `its data is no longer in container ${segment.container}`;
      return [...obstacles, { state: 'absent', reason }];
    }

    const source = { version, segment, copy: present.copy, turn };
    const reason = present.state === 'suspect' ? await this.whyCorrupt(source) : null;
    return reason === null ? source : [{ state: 'failing', reason }, ...obstacles];
  }

  private whyCorrupt(source: Source): Promise<string | null> {
    const { copy: { target, key }, segment } = source;
    return this.verified
      .getOrCompute(`${target} ${key} ${segment.at}`, () => this.pieces.verify(source))
      .catch((e: unknown) => asScoutfsError(e).message);
  }
}
