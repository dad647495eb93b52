/**
 * What the archive needs: every version within `keep`. Filling, healing, `forget` and the audit
 * all take it from here.
 *
 * A version is needed while an unexpired catalogue part has its record, and the sweep has not begun
 * to delete its container (`isRetained`), unless it is purged. It belongs on the targets that the
 * present policy gives to the name and attributes in its line.
 *
 * Invariant: a listed part that may be intact and cannot be read is an error. Repairs continue
 * without the parts that only an unreachable target has, or that keep failing; `forget` does not.
 */
import { errnoError } from '../../observe/errors.js';
import { Gate } from '../../util/async.js';
import { U64Set } from '../../util/u64_set.js';
import type { RetainedParts } from '../catalogue/catalogue.js';
import { PartLines, decoded } from '../catalogue/earlier.js';
import { Lineage } from '../catalogue/lineage.js';
import { recordsOf } from '../catalogue/records.js';
import { replay } from '../catalogue/replay.js';
import { Rows } from '../spill/rows.js';
import type { Copy, Ledger } from '../state/ledger.js';
import { isReadable, isRetained, ledgerIds } from '../state/ledger.js';
import { markedContainers } from '../state/members.js';
import { isPurged } from '../state/purge_marks.js';
import type { Segment } from '../state/record.js';
import type { Context } from '../store/context.js';
import { LedgerCache, holds } from '../store/inspect.js';
import { requestRepair } from '../store/objects.js';

const VALIDITY_FACTOR = 10;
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

type VersionRows = Rows<[container: bigint], Version>;

/** How long a reading of the catalogue is used, so that readings take a tenth of a long pass. */
export function validityMs({ tuning }: Context, tookMs: number): number {
  return tuning.retryMs + VALIDITY_FACTOR * tookMs;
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
  ctx.stop.check();
  const retained = replay(Lineage.eachOnce(store, parts), {
    order: 'newestFirst',
    progress() { ctx.stop.check(); },
    onUnreadable({ failures }) {
      const outages = failures.filter(({ corrupt }) => !corrupt).map(({ message }) => message);
      if (outages.length > 0) throw errnoError('EAGAIN', outages.join('; '));
    },
  });

  for await (const { contents } of retained) {
    const lines = new PartLines(contents);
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

/** Reads the catalogue once for the versions in these containers. @throws EAGAIN */
export function readVersions(ctx: Context, retained: RetainedParts, ids: U64Set):
Promise<VersionRows> {
  return new Rows<[bigint], Version>(ctx.spill).filledBy(async (table) => {
    for await (const version of retainedVersions(ctx, retained, (id) => ids.has(id))) {
      await table.add([version.segment.container], version);
    }
  });
}

/** The containers of retained lines that have expired or lost their ledger. @throws EAGAIN */
export async function* containersWithoutLedger(ctx: Context, retained: RetainedParts):
AsyncGenerator<bigint, void, undefined> {
  const [known, others] = [new U64Set(), new U64Set()];
  for await (const id of ledgerIds(ctx.volume)) known.add(id);
  for await (const { segment } of retainedVersions(ctx, retained, (id) => !known.has(id))) {
    others.add(segment.container);
  }
  yield* others;
}

/** Each member by its newest line. @param table from `readVersions` */
export async function versionsIn(table: VersionRows, id: bigint): Promise<Version[]> {
  const versions = new Map<number, Version>();
  for await (const version of table.under(id)) {
    if (!versions.has(version.segment.at)) versions.set(version.segment.at, version);
  }
  return [...versions.values()];
}

/** The copies that `restore --at` can use. A replaced one stays for `keep`, so it counts. */
export function usableCopies({ targets }: Context, { copies }: Ledger): Copy[] {
  return copies.filter((copy) => isReadable(copy) && targets.find(copy.target) !== undefined);
}

/** The targets that should have a version, lack it, and can get it from another. */
export function targetsWithout(ctx: Context, ledger: Ledger, version: Version): string[] {
  if (isPurged(ledger, version.segment)) return [];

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
  private last: { ids: U64Set; forgotten: Uint8Array; table: VersionRows } | null = null;
  private failure: { error: unknown } | null = null;
  /** When `last` or `failure` expires. */
  private untilMs = 0;
  private tookMs = 0;
  private readonly turn = new Gate(1);

  constructor(private readonly ctx: Context) {
    ctx.stop.onStop(() => { this.turn.run(() => this.drop()).catch(() => undefined); });
  }

  get validMs(): number {
    return validityMs(this.ctx, this.tookMs);
  }

  /**
   * @param group the containers that a new reading serves; by default all with a `repair` mark
   * @throws EAGAIN
   */
  of(id: bigint, group?: U64Set): Promise<Version[]> {
    return this.turn.run(async () => {
      this.ctx.stop.check();
      if (this.ctx.clock.monotonicMs() >= this.untilMs) await this.drop();
      const { failure, last } = this;
      if (failure !== null) throw failure.error;
      return versionsIn(last?.forgotten[last.ids.indexOf(id)] === 0 ? last.table
        : await this.read(group ?? await this.marked(id)), id);
    });
  }

  /** A later repair of this container may concern newer lines. */
  forget(id: bigint): void {
    if (this.last?.ids.has(id) === true) this.last.forgotten[this.last.ids.indexOf(id)] = 1;
  }

  /** Frees the scratch space. It does not wait for a reading, which may have stalled. */
  async dropExpired(): Promise<void> {
    if (this.last === null || this.ctx.clock.monotonicMs() < this.untilMs) return;
    await this.turn.run(() => this.drop());
  }

  private async drop(): Promise<void> {
    const { last } = this;
    [this.last, this.failure] = [null, null];
    await last?.table[Symbol.asyncDispose]();
  }

  private async marked(first: bigint): Promise<U64Set> {
    const ids = new U64Set();
    ids.add(first);
    for await (const id of markedContainers(this.ctx.volume)) ids.add(id);
    return ids;
  }

  private async read(ids: U64Set): Promise<VersionRows> {
    const { ctx, ctx: { clock, tuning } } = this;
    await this.drop();
    const startMs = clock.monotonicMs();
    try {
      const table = await readVersions(ctx, await partsForRepair(ctx), ids);
      this.last = { ids, forgotten: new Uint8Array(ids.size), table };
      this.tookMs = clock.monotonicMs() - startMs;
      this.untilMs = clock.monotonicMs() + this.validMs;
      return table;
    } catch (error) {
      this.failure = { error };
      // Failing readings take at most half of the time.
      this.untilMs = 2 * clock.monotonicMs() - startMs + tuning.heartbeatMs;
      throw error;
    }
  }
}
