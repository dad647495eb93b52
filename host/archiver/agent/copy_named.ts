/**
 * Copies and catalogues the files that `archive copy` has named, and finds out why one has failed.
 */
import { asScoutfsError } from '../../observe/errors.js';
import { forEachLimit } from '../../util/async.js';
import { printable } from '../../util/text.js';
import type { Survey } from '../catalogue/catalogue.js';
import { catalogueNow } from '../copy/catalogue_now.js';
import { copyNow } from '../copy/copy_now.js';
import type { Healer } from '../keeper/heal.js';
import { healNow } from '../keeper/heal_now.js';
import { hasFlawedLine, laggingTargets } from '../reclaim/release_evidence.js';
import { BUSY_TEXT, isBusy, markBusy, unmarkBusy } from '../state/busy.js';
import { countsForPolicy } from '../state/ledger.js';
import type { FileRecord } from '../state/record.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { LedgerCache, VIEW_PARTS, inspectRow, protectionOf } from '../store/inspect.js';
import { probeCopy } from '../store/objects.js';
import type { Read } from '../volume/row_pages.js';
import { rowPages } from '../volume/row_pages.js';
import { awaitLeases } from './busy_pass.js';

/** The file has all its copies. The catalogue on `targets` must reach `metaSeq`. */
interface Copied {
  metaSeq: bigint;
  targets: readonly string[];
}

/** `lacking`: containers that need healing. */
type Check = Copied | 'exempt' | 'deleted'
  | { reason: string; lacking: bigint[]; cause?: 'leased' };

/** Asks the targets for the copies that were made before a command, once for each container. */
class EarlierCopies {
  hasBad = false;
  private readonly startMs: number;
  private readonly probes = new Map<string, Promise<string[]>>();
  private readonly replies = new Map<string, Promise<boolean>>();

  constructor(private readonly ctx: Context) {
    this.startMs = ctx.now();
  }

  /**
   * @param needed the targets of the file's rule, whose late replies are worth the wait
   * @returns the targets that could not show their copy
   */
  async probe(record: FileRecord | null, needed: readonly string[], ledgers: LedgerCache):
  Promise<Set<string>> {
    const unreachable = new Set<string>();
    for (const { container: id } of record?.segments ?? []) {
      const key = [id, ...needed].join(' ');
      const probe = this.probes.get(key) ?? this.probeContainer(id, needed, ledgers);
      this.probes.set(key, probe);
      for (const name of await probe) unreachable.add(name);
    }
    return unreachable;
  }

  /** Waits for a slow target, once for each command. */
  private repliesLate(name: string): Promise<boolean> {
    const target = this.ctx.targets.get(name);
    const reply = this.replies.get(name) ?? target.require().then(() => target.probe('read'));
    this.replies.set(name, reply);
    return reply;
  }

  private async probeContainer(id: bigint, needed: readonly string[], ledgers: LedgerCache):
  Promise<string[]> {
    const unreachable: string[] = [];
    for (const copy of (await ledgers.get(id))?.copies.filter(countsForPolicy) ?? []) {
      if (copy.written > this.startMs) continue;

      let health = await probeCopy(this.ctx, id, copy, { needsKey: false });
      const mayBeSlow =
        health === 'unreachable' && copy.failing === undefined && needed.includes(copy.target);
      if (mayBeSlow && await this.repliesLate(copy.target)) {
        health = await probeCopy(this.ctx, id, copy, { needsKey: false });
      }
      // The caller reads a copy again that has failed its last read.
      if (health === 'unreachable' && copy.failing === undefined) unreachable.push(copy.target);
      if (health !== 'bad') continue;
      this.hasBad = true;
      ledgers.forget(id);
    }
    return unreachable;
  }
}

function unconfirmedText({ targets }: Context, name: string): string {
  const problem = targets.get(name).problem('read') ?? targets.get(name).notices().at(-1);
  return `its copy on ${name} cannot be confirmed: ${
    problem?.message ?? "see 'scoutfs archive status'"}`;
}

/** An empty file gets no record, so only this brings it into a part before the first base. */
async function touched(ctx: Context, ino: bigint, copied: Copied): Promise<Check> {
  await using file = await ctx.volume.open(ino);
  if (file === null) return 'deleted';
  if ((await file.stat()).retention) {
    await markBusy(ctx.volume, ino);
    await unmarkBusy(ctx.volume, ino);
  } else {
    await file.touch();
  }
  return { ...copied, metaSeq: (await file.stat()).metaSeq };
}

async function check(ctx: Context, read: Read, ledgers: LedgerCache, earlier: EarlierCopies,
  unscannedSeq: bigint): Promise<Check> {
  try {
    const view = inspectRow(ctx, read.row);
    if (view === null) return 'deleted';
    if (view.placement.copies.length === 0) return 'exempt';
    const copied = { metaSeq: view.stat.metaSeq, targets: view.placement.copies };
    if (view.stat.size === 0) {
      return copied.metaSeq > unscannedSeq ? copied : await touched(ctx, view.ino, copied);
    }
    const unreachable = await earlier.probe(view.record, copied.targets, ledgers);
    const { unusable, lacking, failingIn } = await protectionOf(ctx, view, ledgers);
    if (failingIn !== undefined) {
      return { lacking: view.record?.segments.map(({ container }) => container) ?? [],
        reason: `container ${failingIn} failed its last read` };
    }
    if (unusable === null && lacking.length === 0) {
      const name = copied.targets.find((each) => unreachable.has(each));
      return name === undefined ? copied : { reason: unconfirmedText(ctx, name), lacking: [] };
    }
    const missing = [...new Set(lacking.flatMap((l) => l.targets))];
    const problem = ctx.targets.problems().find((p) => view.placement.copies.includes(p.target));
    const cause = view.failure?.reason ?? problem?.message ??
      (view.stat.offlineBlocks > 0 ? 'it is offline' : 'it is being changed');
    return {
      reason: `${unusable ?? `it has no copy on ${missing.join(', ')}`}: ${cause}`,
      lacking: lacking.map((l) => l.ledger.id),
    };
  } catch (e) {
    if (isFatal(e)) throw e;
    return isBusy(e) ? { reason: BUSY_TEXT, lacking: [], cause: 'leased' }
      : { reason: printable(asScoutfsError(e).message), lacking: [] };
  }
}

/**
 * Makes files recoverable from every target of their rule.
 * @returns those that the policy does not copy
 */
export async function copyNamed<F extends { ino: bigint }>(ctx: Context, healer: Healer,
  batch: readonly F[], onFailure: (file: F, reason: string) => void): Promise<Set<F>> {
  const earlier = new EarlierCopies(ctx);
  const { unscannedSeq } = await ctx.catalogue.coverage();
  await copyNow(ctx, batch.map((file) => file.ino));
  let open = batch;
  const copied = new Map<F, Copied>();
  const exempt = new Set<F>();
  for (const isLast of [false, true]) {
    const ledgers = new LedgerCache(ctx);
    const lacking = new Set<bigint>();
    const left: F[] = [];
    const leased: bigint[] = [];
    const note = (file: F, result: Check): void => {
      if (result === 'exempt') exempt.add(file);
      if (typeof result === 'string') return;
      if ('metaSeq' in result) return void copied.set(file, result);
      if (isLast) onFailure(file, result.reason);
      if (result.cause === 'leased') leased.push(file.ino);
      for (const id of result.lacking) lacking.add(id);
      left.push(file);
    };
    for await (const page of rowPages(ctx, open, VIEW_PARTS)) {
      await forEachLimit(page, ctx.tuning.fileParallel, async (read) => {
        note(read.item, await check(ctx, read, ledgers, earlier, unscannedSeq));
      });
    }

    if (!isLast) await healNow(ctx, healer, [...lacking]);
    if (!isLast && (earlier.hasBad || ctx.stats.counters.badCopies > 0)) {
      await copyNow(ctx, left.map((file) => file.ino));
    }
    if (!isLast && leased.length > 0) {
      await awaitLeases(ctx, leased);
      await ctx.state.settle(ctx.clock);
      await copyNow(ctx, leased);
    }
    open = left;
  }
  if (copied.size > 0 || ctx.stats.counters.copiedFiles > 0) {
    await catalogueAll(ctx, copied, onFailure);
  }
  return exempt;
}

/** The survey has only the last known state of a target that it could not list. */
function unlistedTargets(survey: Survey, names: readonly string[]): string[] {
  return names.filter((name) => survey.targets.get(name)?.base === 0);
}

async function catalogueAll<F extends { ino: bigint }>(ctx: Context, copied: ReadonlyMap<F, Copied>,
  onFailure: (file: F, reason: string) => void): Promise<void> {
  const { catalogue } = ctx;
  try {
    await ctx.state.settle(ctx.clock);
    await catalogueNow(ctx);
    const first = await catalogue.survey();
    const names = new Set([...copied].flatMap(([{ ino }, { targets, metaSeq }]) =>
      [...laggingTargets(first, targets, ino, metaSeq), ...unlistedTargets(first, targets)]));
    for (const name of names) await ctx.targets.get(name).require();
    const repair =
      names.size === 0 ? null : await catalogue.maintain({ keepMs: null, isForRelease: true });
    const second = repair === null ? first : await catalogue.survey();
    for (const [file, { targets, metaSeq }] of copied) {
      const behind = laggingTargets(second, targets, file.ino, metaSeq);
      const [unlisted] = unlistedTargets(second, targets);
      if (behind.length > 0) {
        onFailure(file, `it has a copy, but is not in the catalogue on ${behind.join(', ')}: ${
          repair?.errors[0] ?? "see 'scoutfs archive status'"}`);
      } else if (unlisted !== undefined) {
        onFailure(file, unconfirmedText(ctx, unlisted));
      } else if (second.hasFlaws && await hasFlawedLine(ctx, second, file.ino)) {
        onFailure(file, 'it has a copy, but is not released, because the catalogue entry of it or '
          + "of a directory above it is incomplete or missing; see 'scoutfs archive status'");
      }
    }
  } catch (e) {
    if (isFatal(e) || copied.size === 0) throw e;
    const reason = `it has a copy, but is not in the catalogue: ${asScoutfsError(e).message}`;
    for (const file of copied.keys()) onFailure(file, reason);
  }
}
