/**
 * `run --once`: does all work that is due, for all shares. It runs the rows of `tasks.ts` one after
 * another, in an order that lets each see the work of those before it.
 */
import type { TaskName } from '../../observe/archive/tasks.js';
import { asScoutfsError } from '../../observe/errors.js';
import { isNotOwner } from '../catalogue/catalogue.js';
import { STATE } from '../state/keys.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import type { Heartbeat } from '../store/heartbeat.js';
import { Roster } from './roster.js';
import { whileServing } from './serving.js';
import { TASKS, isInPolicy, runStep } from './tasks.js';
import { Workers } from './workers.js';

const LOST_PART = 'a catalogue part is lost on all targets, so earlier versions may not be '
  + 'restorable; if other storage has the objects below n/, copy them back';

/** A task by its name alone runs until it has no more to do. */
type Step = TaskName | ((run: Run) => Promise<unknown>);

class Run {
  readonly undone = new Set<string>();
  /** A task has moved inodes since the last `settle`. */
  hasMoved = false;
  /** The rescan for a change of the policy was not complete when the run began. */
  hasNewPolicy = false;
  /** The tasks that have more to do. */
  readonly unfinished = new Set<TaskName>();

  constructor(readonly w: Workers) {}

  async all(steps: readonly Step[]): Promise<void> {
    for (const step of steps) await (typeof step === 'string' ? this.task(step) : step(this));
  }

  async task(name: TaskName, stepsMax = Infinity): Promise<void> {
    if (!isInPolicy(TASKS[name], this.w.ctx)) return;
    await this.attempt(name, async () => {
      for (let [nr, more] = [0, true]; more; nr++) {
        if (nr === stepsMax) return void this.unfinished.add(name);
        const outcome = await runStep(this.w, name);
        // Without the index, `restore` is only slower.
        if (typeof outcome.undone === 'string' && name !== 'index') this.undone.add(outcome.undone);
        this.hasMoved ||= outcome.hasMoved === true;
        more = outcome.more === true;
      }
    });
  }

  /** A failure ends only this work. */
  async attempt(name: TaskName, work: () => Promise<unknown>): Promise<void> {
    const { ctx } = this.w;
    try {
      await work();
    } catch (e) {
      if (isFatal(e)) throw e;
      ctx.stop.check();
      this.undone.add(asScoutfsError(e).message);
      // `status` judges the ownership itself, and would repeat this error after a takeover.
      if (!isNotOwner(e)) ctx.stats.errors.set(name, asScoutfsError(e).message);
    }
  }
}

/** Waits until all mounts have committed, so that the next task walks all earlier changes. */
async function settle(run: Run): Promise<void> {
  const { ctx, seqTimes } = run.w;
  await ctx.state.settle(ctx.clock);
  await seqTimes.tick();
  run.hasMoved = false;
}

/** For work that is not worth giving up the run for. */
const settleFor = (name: TaskName): Step => (run) => run.attempt(name, () => settle(run));

/** A part counts as written once one target has it, so no task reports the others. */
async function catchUpTargets({ w: { ctx: { catalogue, policy } }, undone }: Run): Promise<void> {
  if (policy.targets.length < 2) return;

  // A target that no rule uses can be a lost one that is being retired.
  const used = [...new Set(policy.rules.flatMap(({ copies }) => copies))];
  const seq = await catalogue.coveredFor(0);
  const lagging = async (): Promise<string[]> => {
    const { targets } = await catalogue.survey();
    return used.filter((name) => (targets.get(name)?.seq ?? 0n) < seq);
  };
  if ((await lagging()).length === 0) return;

  const { errors } = await catalogue.maintain({ keepMs: null });
  for (const name of await lagging()) {
    // A target without an error of its own lacks a part that only a failed target has.
    const own = errors.find((error) => error.startsWith(`target ${name}:`));
    const cause = own ?? errors[0] ?? "see 'scoutfs archive status'";
    undone.add(`cannot confirm that target ${name} has the current catalogue: ${cause}`);
  }
}

const when = (isDue: (run: Run) => boolean, ...steps: Step[]): Step =>
  (run) => (isDue(run) ? run.all(steps) : Promise.resolve());

const ORDER: readonly Step[] = [
  (run) => run.attempt('rescan', async () => {
    run.hasNewPolicy = await run.w.copy.rescans.isPendingForPolicy();
  }),
  ({ w }) => w.seqTimes.load(), 'reads', settle, 'quota', 'limits',
  when(({ w }) => w.ctx.policy.targets.length > 0,
    when((run) => run.hasMoved, settleFor('quota')),
    'clock', 'lease', 'ledgers', 'pins',
    // A whole pass can take days, so copies and releases wait only for its first step.
    (run) => run.task('online', 1),
    'moves',
    when((run) => run.hasMoved || run.w.ctx.stats.counters.failedFiles > 0, settleFor('copy')),
    'retry', 'rescan',
    // A rescan misses the inodes that an agent or a user has moved in the index meanwhile.
    when((run) => run.hasNewPolicy, settleFor('rescan')),
    'copy', 'busy',
    when((run) => run.hasMoved, settleFor('busy'), 'copy'),
    'flags', 'requests', 'verify', 'sweep',
    ({ w }) => w.ctx.volume.sync(), 'heal',
    settle, 'catalogue', 'audit',
    when((run) => run.hasMoved, settleFor('heal'), 'heal', settleFor('catalogue'), 'catalogue'),
    'release',
    when(({ w }) => w.release.lagging.size > 0, settleFor('release'),
      (run) => run.attempt('release', () => run.w.catchUpCatalogue()),
      ({ w }) => w.release.rewind(), 'release'),
    ({ w }) => w.seqTimes.save(),
    'base', 'expiry', 'locks',
    when((run) => run.unfinished.has('online'), 'online'),
    'index',
    (run) => run.attempt('catalogue', () => catchUpTargets(run))),
];

/**
 * Also stores a summary for `status`.
 * @returns that summary, and what could not be done
 */
export async function runOnce(ctx: Context, { noStage = false } = {}):
Promise<{ summary: Heartbeat; undone: string[] }> {
  const w = new Workers(ctx, await Roster.create(ctx), noStage);
  const run = new Run(w);
  const runAll = (): Promise<void> => ctx.whilePolicyHolds(() => run.all(ORDER));
  await (ctx.policy.targets.length === 0 ? runAll() : whileServing(ctx, w.waiters, runAll));
  const { failedFiles } = ctx.stats.counters;
  const undone = [
    ...ctx.targets.reports().map((problem) => problem.message), ...run.undone,
    ...Object.values(TASKS).flatMap((task) => task.backlog?.(w) ?? []),
    ...failedFiles > 0 ? [`${failedFiles} files failed`] : [],
    ...ctx.catalogue.hasFoundLoss ? [LOST_PART] : [],
  ];
  const summary = w.roster.describe(ctx, w.activity);
  await ctx.state.set(STATE.once, summary);
  await ctx.volume.sync();
  return { summary, undone: [...new Set(undone)] };
}
