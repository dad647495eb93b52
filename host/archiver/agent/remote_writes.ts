/**
 * Both sides of the calls that write to targets: a batch of `archive copy` or `archive release`,
 * and the catalogue part that a release behind a streaming reader needs.
 *
 * Invariant: the agent runs a batch with the checks of the command: a copy in a context of its own,
 * and a release in the agent's. The caller concludes nothing but what that has reported.
 */
import type { Counters } from '../../observe/archive/counters.js';
import { COUNTERS } from '../../observe/archive/counters.js';
import type { Fields } from '../../observe/archive/stored.js';
import { fieldsOf, listOf, u64Of } from '../../observe/archive/stored.js';
import { Healer } from '../keeper/heal.js';
import type { PooledTarget } from '../pool/target_pool.js';
import type { ReleaseResult } from '../reclaim/release.js';
import { StageService } from '../stage/stage.js';
import type { Stop } from '../stop.js';
import { isFatal } from '../stop.js';
import type { Request } from '../store/caller.js';
import { Context } from '../store/context.js';
import { commandTargets, mayReach, missingDrives, whyUnserved } from '../store/drives.js';
import { trialTenure } from '../store/trial_volume.js';
import { copyNamed } from './copy_named.js';
import { releaseNow } from './release_now.js';
import { replyOf } from './remote_reads.js';
import { whileServing } from './serving.js';
import { WaiterService } from './waiters.js';

/** A file that has failed has a `reason`. */
interface Results {
  copy: { outcome: 'copied' | 'exempt' } | { outcome: 'failed'; reason: string };
  release: ReleaseResult;
}
type Kind = keyof Results;
export type Step<R> = <F extends { ino: bigint }>(ctx: Context, stager: StageService,
  batch: readonly F[], onDone: (file: F, result: R) => void) => Promise<void>;

const STEPS: { [K in Kind]: Step<Results[K]> } = {
  release: releaseNow,
  async copy(ctx, stager, batch, onDone) {
    const left = new Set(batch);
    const exempt = await copyNamed(ctx, new Healer(ctx, stager), batch, (file, reason) => {
      ctx.stop.check();
      if (left.delete(file)) onDone(file, { outcome: 'failed', reason });
    });
    for (const file of left) onDone(file, { outcome: exempt.has(file) ? 'exempt' : 'copied' });
  },
};

/** @returns null unless an agent reaches this host's command targets and one that it lacks */
export async function callBetterHost({ targets }: Context, { remote }: StageService,
  lacking: readonly PooledTarget[], request: Request): Promise<Fields | null> {
  if (lacking.length === 0) return null;
  const answer = await remote.caller.call(request, (agents) => agents
    .map((agent) => ({ agent,
      lacks: commandTargets(targets).filter(({ name }) => !mayReach(agent, name)) }))
    .filter(({ lacks }) => lacks.length < lacking.length && lacks.every((t) => lacking.includes(t)))
    .sort((a, b) => a.lacks.length - b.lacks.length)[0]?.agent);
  return answer?.reply ?? null;
}

/** Runs a batch on a host with the drives: at once, or after a command target has failed here. */
export async function runBatch<K extends Kind, F extends { ino: bigint }>(ctx: Context,
  stager: StageService, kind: K, batch: readonly F[],
  onDone: (file: F, result: Results[K]) => void, step: Step<Results[K]> = STEPS[kind]):
Promise<void> {
  const targets = commandTargets(ctx.targets);
  if (targets.length === 0) return step(ctx, stager, batch, onDone);
  const open = new Map<F, Results[K] | null>(batch.map((file) => [file, null]));
  const delegate = async (lacking: readonly PooledTarget[]): Promise<boolean> => {
    const files = [...open.keys()];
    const reply =
      await callBetterHost(ctx, stager, lacking, { kind, inos: files.map((f) => f.ino) });
    if (reply === null) return false;
    const counters = fieldsOf(reply['counters'], 'counters') as Partial<Counters>;
    for (const name of COUNTERS) ctx.stats.counters[name] += counters[name] ?? 0;
    const [results, items] = [listOf(reply['results'], 'results'), listOf(reply['items'], 'items')];
    files.forEach((file, i) => { onDone(file, results[items[i] as number] as Results[K]); });
    return true;
  };
  const missing = (await missingDrives(ctx.targets, ctx)).map(({ target }) => target);
  if (await delegate(missing)) return;
  for (const { name } of missing) {
    const why = whyUnserved(await stager.remote.caller.agents(), name);
    if (why !== null) ctx.log.warn(why);
  }
  const failure = await step(ctx, stager, batch, (file, result) => {
    if ('reason' in result) open.set(file, result);
    else if (open.delete(file)) onDone(file, result);
  }).then(() => null, (error: unknown) => ({ error }));
  const mayRetry = open.size > 0 && (failure === null || !isFatal(failure.error));
  if (mayRetry && await delegate(targets.filter((t) => t.errors + t.failedCalls > 0))) return;
  for (const [file, result] of open) if (result !== null) onDone(file, result);
  if (failure !== null) throw failure.error;
}

function batchOf(request: Fields): { ino: bigint; i: number }[] {
  return listOf(request['inos'], 'inos').map((ino, i) => ({ ino: u64Of(ino, 'inode'), i }));
}

export async function serveCopy({ effects }: Context, request: Fields, withdrawn: Stop):
Promise<object> {
  const [batch, results] = [batchOf(request), [] as object[]];
  await using ctx = await Context.open(effects);
  withdrawn.onStop(() => { ctx.stop.stop(); });
  await ctx.checkOwner();

  const stager = new StageService(ctx);
  await whileServing(ctx, new WaiterService(ctx, stager, 'own'),
    () => STEPS.copy(ctx, stager, batch, ({ i }, result) => { results[i] = result; }));
  await ctx.volume.sync();
  return { ...replyOf(results), counters: ctx.stats.counters };
}

export async function serveRelease(ctx: Context, stager: StageService, request: Fields,
  step: Step<ReleaseResult>): Promise<object> {
  const [batch, results] = [batchOf(request), [] as object[]];
  if (await trialTenure(ctx) === null) await ctx.checkOwner();

  const counters = { releasedFiles: 0, releasedBytes: 0 };
  await step(ctx, stager, batch, ({ i }, result) => {
    results[i] = result;
    if (result.outcome !== 'released') return;
    counters.releasedFiles += Math.sign(result.bytes);
    counters.releasedBytes += result.bytes;
  });
  await ctx.volume.sync();
  return { ...replyOf(results), counters };
}
