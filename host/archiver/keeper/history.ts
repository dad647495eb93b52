/**
 * What the archive needs: every version within `keep`. Filling, healing, `forget` and the audit
 * all take it from here.
 *
 * A version is needed while an unexpired catalogue part has its record, and the sweep has not begun
 * to delete its container (`isRetained`). It belongs on the targets that the present policy gives
 * to the name and attributes in its line.
 *
 * Invariant: a listed part that may be intact and cannot be read is an error. Repairs continue
 * without the parts that only an unreachable target has, or that keep failing; `forget` does not.
 */
import { errnoError } from '../../observe/errors.js';
import type { RetainedParts } from '../catalogue/catalogue.js';
import { PartLines, decoded } from '../catalogue/earlier.js';
import { recordsOf } from '../catalogue/records.js';
import type { Copy, Ledger } from '../state/ledger.js';
import { isRetained, ledgerIds } from '../state/ledger.js';
import { markedContainers } from '../state/members.js';
import type { Segment } from '../state/record.js';
import type { Context } from '../store/context.js';
import { LedgerCache, holds } from '../store/inspect.js';
import { requestRepair } from '../store/objects.js';

/** Both bound the memory of one reading of the catalogue. */
export const CONTAINERS_MAX = 100_000;
const VERSIONS_MAX = 300_000;
/** Includes the ID of each container in the records of a line. */
const QUOTED_ID = /,\\"(\d{1,20})\\",/g;

export interface Version {
  segment: Segment;
  targets: readonly string[];
  /** These identify the contents, if the file still has them. */
  ino: bigint;
  crtimeNs: bigint;
  dataVersion: bigint;
  /** With one character per byte; null if it had no valid one. */
  path: string | null;
}

/** @throws EAGAIN */
async function partsForRepair({ catalogue }: Context): Promise<RetainedParts> {
  const { store, ...rest } = await catalogue.retainedParts();
  if (store.reachable.length === 0) throw errnoError('EAGAIN', store.unreachable.join('; '));
  return { store: catalogue.skippingUnreadable(store), ...rest };
}

/** Each segment of each line, newest first. @throws EAGAIN */
async function* retainedVersions(ctx: Context, { store, parts }: RetainedParts,
  isWanted: (id: bigint) => boolean): AsyncGenerator<Version, void, undefined> {
  for (const listed of parts.toReversed()) {
    ctx.stop.check();
    const outages: string[] = [];
    const part = await store.read(listed, (f) => { if (!f.corrupt) outages.push(f.message); });
    if (part === null && outages.length > 0) throw errnoError('EAGAIN', outages.join('; '));
    if (part === null) continue;
    const lines = new PartLines(part);
    for (const { text } of lines.files) {
      const mayMatter = [...text.matchAll(QUOTED_ID)].some(([, id = '']) => isWanted(BigInt(id)));
      const inode = mayMatter ? decoded(text) : null;
      if (inode === null) continue;
      const names = inode.links.flatMap((link) => lines.pathOf(link) ?? []);
      const paths = names.map((name) => Buffer.from(name, 'latin1'));
      for (const { segments, size, version } of recordsOf(inode)) {
        const { copies: targets } = ctx.place({ ...inode, paths, size });
        for (const segment of segments.filter(({ container }) => isWanted(container))) {
          yield { segment, targets, ino: BigInt(inode.ino), crtimeNs: inode.crtime,
            dataVersion: version, path: names[0] ?? null };
        }
      }
    }
  }
}

/**
 * The versions in the first of these containers, and in as many of the next as fit in memory, by
 * their position. Reads the whole catalogue.
 */
export async function versionsIn(ctx: Context, retained: RetainedParts, ids: Iterable<bigint>):
Promise<Map<bigint, Map<number, Version>>> {
  const order = [...ids];
  const found = new Map(order.map((id) => [id, new Map<number, Version>()]));
  let count = 0;
  for await (const version of retainedVersions(ctx, retained, (id) => found.has(id))) {
    const versions = found.get(version.segment.container);
    if (versions === undefined || versions.has(version.segment.at)) continue;
    versions.set(version.segment.at, version);
    for (count++; count > VERSIONS_MAX && order.length > 1;) {
      const last = order.pop() as bigint;
      count -= found.get(last)?.size ?? 0;
      found.delete(last);
    }
  }
  return found;
}

/** The containers of retained lines that have expired or lost their ledger. @throws EAGAIN */
export async function* containersWithoutLedger(ctx: Context, retained: RetainedParts):
AsyncGenerator<bigint, void, undefined> {
  const seen = new Set<bigint>();
  for await (const id of ledgerIds(ctx.volume)) seen.add(id);
  for await (const { segment } of retainedVersions(ctx, retained, (id) => !seen.has(id))) {
    seen.add(segment.container);
    yield segment.container;
  }
}

/** The copies that `restore --at` can use. A replaced one stays for `keep`, so it counts. */
export function usableCopies({ targets }: Context, { copies }: Ledger): Copy[] {
  return copies.filter((copy) => copy.bad === null && targets.find(copy.target) !== undefined);
}

/** The targets that should have a version, lack it, and can get it from another. */
export function targetsWithout(ctx: Context, ledger: Ledger, version: Version): string[] {
  const holders = usableCopies(ctx, ledger).filter((copy) => holds(copy, version.segment));
  return holders.length === 0 ? []
    : version.targets.filter((name) => !holders.some(({ target }) => target === name));
}

/** Asks the healer for every version that a target lacks. */
export async function requestHistory(ctx: Context):
Promise<{ requests: number; isComplete: boolean }> {
  const [ledgers, retained] = [new LedgerCache(ctx), await partsForRepair(ctx)];
  let requests = 0;
  for await (const version of retainedVersions(ctx, retained, () => true)) {
    const ledger = await ledgers.get(version.segment.container);
    if (ledger === null || !isRetained(ledger)) continue;
    const names = targetsWithout(ctx, ledger, version);
    if (names.every((name) => ledger.repair && ledger.more.includes(name))) continue;
    await requestRepair(ctx, ledger.id, names);
    ledgers.forget(ledger.id);
    requests++;
  }
  return { requests, isComplete: retained.isComplete };
}

/** Lets one reading of the catalogue serve many containers that wait for the healer. */
export class HistoryCache {
  private last: { untilMs: number; found: ReturnType<typeof versionsIn> } | null = null;

  constructor(private readonly ctx: Context) {}

  /** @throws EAGAIN */
  async of(id: bigint): Promise<Version[]> {
    const { ctx: { clock, tuning }, last } = this;
    const known = last !== null && clock.monotonicMs() < last.untilMs
      ? (await last.found).get(id) : undefined;
    if (known !== undefined) return [...known.values()];
    if (this.last === last) {
      const startMs = clock.monotonicMs();
      const next = this.last = { untilMs: Infinity, found: this.read(id) };
      // Reading takes at most half of the time, also while it fails.
      const expire = (afterMs: number) => (): void => {
        next.untilMs = 2 * clock.monotonicMs() - startMs + afterMs;
      };
      next.found.then(expire(tuning.retryMs), expire(tuning.heartbeatMs));
    }
    return this.of(id);
  }

  /** A later repair of this container may concern newer lines. */
  async forget(id: bigint): Promise<void> {
    if (this.last?.untilMs !== Infinity) (await this.last?.found.catch(() => null))?.delete(id);
  }

  private async read(first: bigint): ReturnType<typeof versionsIn> {
    const [ids, before] = [new Set<bigint>(), new Set<bigint>()];
    // The healer continues in this order.
    for await (const id of markedContainers(this.ctx.volume)) {
      if (id === first || ids.size > 0) ids.add(id);
      else if (before.size < CONTAINERS_MAX) before.add(id);
      if (ids.size === CONTAINERS_MAX) break;
    }
    return versionsIn(this.ctx, await partsForRepair(this.ctx),
      new Set([first, ...ids, ...before]));
  }
}
