/**
 * Erases the history of a deleted path from the targets.
 *
 *   1. find its members (`purge/history.ts`) and the objects that have them (`purge/search.ts`)
 *   2. let the sweep mark the members and replace the objects, and write the catalogue
 *      (`reclaim/erasure.ts`)
 *   3. let the sweep delete them, and write the catalogue
 *   4. search again: an agent may have made another copy meanwhile
 *
 * Invariants
 *   - the search does not depend on the marks, so a second run continues after a kill
 *   - the result comes from the last search, not from what was deleted
 */
import { decodePath, escapePath } from '../../env/os/path_bytes.js';
import type { Scratch } from '../../env/scratch.js';
import { assert, errnoError } from '../../observe/errors.js';
import { U64Set } from '../../util/u64_set.js';
import { catalogueNow } from '../copy/catalogue_now.js';
import { latin1 } from '../format/tar.js';
import type { Erasure, Purge } from '../reclaim/erasure.js';
import { sweep } from '../reclaim/sweep.js';
import { pinEvidenceMs } from '../restore/copy_references.js';
import type { Source } from '../restore/restore.js';
import { checkRestorable } from '../restore/restore.js';
import { SpillMap } from '../spill/spill_map.js';
import { SpillTable } from '../spill/spill_table.js';
import type { Context } from '../store/context.js';
import { keepInForce } from '../store/keep.js';
import { PurgeHistory } from './purge/history.js';
import type { Finding, Holder } from './purge/search.js';
import { search } from './purge/search.js';

/** Only a race with an agent needs more than one. */
const ROUNDS_MAX = 3;
/** The reasons for further objects are logged as warnings. */
const REFUSALS_MAX = 10_000;

/** `erase` and `keep` are about one version, or one segment of a large file. */
export type PurgeLine =
  | { action: 'erase' | 'keep'; path: string; bytes: number }
  | { action: 'repack' | 'delete'; target: string; key: string | null }
  | { action: 'remain'; target: string; key: string | null; reason: string;
    untilMs: number | null; };

export interface PurgeOptions {
  /** Without it, the lines are a plan. */
  confirm: boolean;
  scratch: Scratch;
  onLine: (line: PurgeLine) => void;
}

export interface Purged {
  /** No target has the data that is known to be the path's; in a plan, none would. */
  isComplete: boolean;
  /** Why other data may be the path's too. */
  warnings: string[];
  /** The earliest expiry of the parts with the path's names; null if no part has them. */
  namesUntilMs: number | 'forever' | null;
}

/** The results of one search. */
class Round implements AsyncDisposable {
  /** The containers that the next search repeats. */
  readonly concerned = new U64Set();
  /** Those with work for the sweep. */
  readonly containers = new U64Set();
  readonly erasures: SpillMap<Erasure>;
  /** As JSON, with the ID of their container. */
  readonly holders: SpillTable;
  /** Some object has no known obstacle. */
  hasErasable = false;

  constructor({ spill }: Context) {
    this.erasures = new SpillMap(spill);
    this.holders = new SpillTable(spill);
  }

  async add({ id, holders, erasure }: Finding): Promise<void> {
    this.concerned.add(id);
    for (const holder of holders) await this.holders.add(JSON.stringify([String(id), holder]));
    if (erasure.objects.length + erasure.purged.length === 0) return;
    this.containers.add(id);
    this.hasErasable ||= holders.some(({ obstacle }) => obstacle === null);
    await this.erasures.set(String(id), erasure);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.erasures[Symbol.asyncDispose]();
    await this.holders[Symbol.asyncDispose]();
  }
}

class Purger {
  /** Something was found that has the data or may have it. */
  hasFound = false;
  isComplete = true;
  /** Why the sweep has kept an object or a container. */
  private readonly refusals = new Map<string, string>();
  /** A target that any search has missed may have containers that later ones leave out. */
  private readonly unsearched = new Map<string, Holder>();
  private readonly timeMs: number;

  constructor(private readonly ctx: Context, private readonly history: PurgeHistory,
    private readonly o: PurgeOptions) {
    // A host that has written a part with a purged file may have a fast clock.
    this.timeMs = Math.max(ctx.now(), history.latestPartMs);
  }

  async run(): Promise<void> {
    let only: U64Set | null = null;
    let mayAct = this.o.confirm;
    for (let nr = 1; ; nr++) {
      await using round = new Round(this.ctx);
      await this.fill(round, only);
      if (!this.isKnownPath) {
        await this.reportRemains(round, false);
        return;
      }
      // A locked object is replaced once, so that its lock is not extended again.
      const hasWork = nr === 1 ? round.containers.size > 0 : round.hasErasable;
      if (!mayAct || !hasWork) {
        await this.reportRemains(round, this.o.confirm);
        return;
      }
      const hasAdvanced = await this.erase(round);
      mayAct = nr < ROUNDS_MAX && (hasAdvanced || nr === 1);
      only = round.concerned;
    }
  }

  private get isKnownPath(): boolean {
    return this.history.lastPart !== null || this.hasFound;
  }

  private async fill(round: Round, only: U64Set | null): Promise<void> {
    for await (const found of search(this.ctx, this.history, only)) {
      if (!('id' in found)) {
        this.unsearched.set(found.target, found);
        continue;
      }
      await round.add(found);
      this.hasFound ||= found.isCertain;
      if (found.members.some(({ fate }) => fate === 'moved')) this.isComplete = false;
      if (only === null && this.isKnownPath) this.reportPlan(found);
    }
  }

  private reportPlan({ members, holders, isWhole, erasure }: Finding): void {
    for (const { fate, paths, length: bytes } of members) {
      for (const path of paths) {
        this.o.onLine({ action: fate === 'purged' ? 'erase' : 'keep',
          path: decodePath(Buffer.from(path, 'latin1')), bytes });
      }
    }
    const action = isWhole || erasure.purged.length === 0 ? 'delete' : 'repack';
    for (const { target, key, obstacle } of holders) {
      if (obstacle === null) this.o.onLine({ action, target, key });
    }
  }

  private async reportRemains({ holders }: Round, hasActed: boolean): Promise<void> {
    const { o, refusals } = this;
    const report = (id: string, { target, key, obstacle, untilMs }: Holder): void => {
      if (obstacle === null && !hasActed) return;
      this.hasFound = true;
      this.isComplete = false;
      const reason = obstacle ?? refusals.get(`${target} ${key ?? ''}`) ?? refusals.get(id) ??
        'it could not be replaced or deleted: see the warnings';
      o.onLine({ action: 'remain', target, key, reason, untilMs: untilMs ?? null });
    };
    for await (const line of holders.drain()) report(...JSON.parse(line) as [string, Holder]);
    for (const holder of this.unsearched.values()) report('', holder);
  }

  /** @returns whether the sweep has changed anything */
  private async erase(round: Round): Promise<boolean> {
    const { ctx } = this;
    this.refusals.clear();
    const replaced = await this.sweepStep(round, 'replace');
    // Until then, `restore --released` may rely on a ledger that it has read before the marks.
    await ctx.clock.sleep(pinEvidenceMs(ctx.policy.keepMs));
    return replaced + await this.sweepStep(round, 'delete') > 0;
  }

  /** @returns the number of changes */
  private async sweepStep({ containers, erasures }: Round, step: Purge['step']): Promise<number> {
    const erasureOf = async (id: bigint): Promise<Erasure> => {
      const erasure = await erasures.get(String(id));
      assert(erasure !== undefined, 'the sweep visits only the containers of the purge');
      return erasure;
    };
    const request = { step, timeMs: this.timeMs, containers, erasureOf };
    let changes = 0;
    // The search can take hours, and the purge's own catalogue part can provoke a dispute.
    await checkMayDelete(this.ctx);
    await sweep(this.ctx, { purge: request, onVerdict: ({ id }, v) => {
      if (v.action !== 'keep') {
        changes++;
        return;
      }
      const subject = v.object ? `${v.object.target} ${v.object.key}` : `${id}`;
      if (this.refusals.size < REFUSALS_MAX) this.refusals.set(subject, v.reason);
      else this.ctx.log.warn(`container ${subject} is kept: ${v.reason}`);
    } });
    await writeCatalogue(this.ctx);
    return changes;
  }
}

/** @throws NOT_OWNER; EPERM */
async function checkMayDelete(ctx: Context): Promise<void> {
  const { tenure } = await ctx.catalogue.checkOwner();
  if (tenure.isTakenOver === true) {
    throw errnoError('EPERM', "the archive has an open tip, so nothing inherited is deleted: see "
      + "'scoutfs archive status'");
  }
  if (tenure.inheritedMs > 0) {
    throw errnoError('EPERM', 'this volume has inherited the archive, and deletes nothing of it: '
      + "run 'scoutfs archive takeover' first");
  }
}

/** Brings all changes and deletions so far to every target that accepts them. */
async function writeCatalogue(ctx: Context): Promise<void> {
  await ctx.state.settle(ctx.clock);
  await catalogueNow(ctx);
  await ctx.catalogue.writeDeferred(() => { ctx.stop.check(); });
  await ctx.catalogue.maintain({ keepMs: null, isForRelease: true });
}

/** @returns the path, with one character per byte */
async function checkPath({ volume }: Context, source: Source): Promise<string> {
  const shown = escapePath(source.shown);
  if (source.names.length === 0) {
    throw errnoError('EINVAL', `${shown} is the root of the volume; give a deleted path below it`);
  }
  checkRestorable(source);

  const path = source.names.map(latin1).join('/');
  await using file = await volume.openPath(Buffer.from(path, 'latin1'));
  if (file !== null) {
    throw errnoError('EEXIST', `${shown} still exists; delete it before you purge its history`);
  }
  return path;
}

/** @throws ENOENT if the archive has no trace of the path; NOT_OWNER; EAGAIN */
export async function purge(ctx: Context, source: Source, o: PurgeOptions): Promise<Purged> {
  const path = await checkPath(ctx, source);
  await checkMayDelete(ctx);
  await (o.confirm ? writeCatalogue(ctx) : ctx.state.settle(ctx.clock));

  await using history = new PurgeHistory(ctx, path);
  await history.read(o.scratch);
  const { lastPart } = history;
  if (o.confirm && lastPart !== null) await ctx.catalogue.startBaseAfter(lastPart);

  const purger = new Purger(ctx, history, o);
  await purger.run();
  await ctx.volume.sync();
  if (lastPart === null && !purger.hasFound) {
    throw errnoError('ENOENT', `${escapePath(source.shown)}: neither the catalogue nor a container `
      + "has this path; check it with 'scoutfs archive ls --deleted', unless it is purged already");
  }

  const warnings = [...history.warnings.messages(escapePath(source.shown))];
  for (const message of warnings) ctx.log.warn(message);

  const { keepMs } = await keepInForce(ctx);
  const { base, baseMs } = await ctx.catalogue.state();
  const sinceMs = (base ?? 0) > (lastPart ?? 0) ? baseMs : ctx.now();
  const untilMs = keepMs === null ? 'forever' : sinceMs + keepMs;
  return { isComplete: purger.isComplete, warnings,
    namesUntilMs: lastPart === null ? null : untilMs };
}
