/**
 * `scoutfs recover` on simulated devices. The product examines the archive, chooses the route and
 * runs its file steps. This file stands in for the devices, and for the files on the host.
 *
 * The administrator gives `--original-gone`, and `--lost-target` for each unreachable target.
 */
import { openKitTargets } from '../../../host/admin/operations/host.js';
import { LossReport } from '../../../host/admin/operations/loss_report.js';
import type { Site } from '../../../host/admin/operations/site.js';
import type { ArchiveFacts } from '../../../host/admin/recover/archive.js';
import { examineArchive } from '../../../host/admin/recover/archive.js';
import type { Answers, DeviceFacts, Facts } from '../../../host/admin/recover/decision.js';
import { checkAnswers, chooseRoute } from '../../../host/admin/recover/decision.js';
import type { FileRun } from '../../../host/admin/recover/file_steps.js';
import { advance, planFileSteps, standingAt } from '../../../host/admin/recover/file_steps.js';
import { checkStillUnused } from '../../../host/admin/recover/journal.js';
import type { Repair } from '../../../host/admin/recover/repair_losses.js';
import { orRefuse } from '../../../host/admin/recover/survey.js';
import { backupSource, load, moveTo, newestDump, repairWithoutData } from './devices.js';
import { hostOf } from '../sim_host.js';
import { realKit } from './kit.js';
import { SIM_PLAN_EFFECTS, writeOffline } from './offline.js';
import type { Effects, Outcome } from './process.js';
import { runProcess } from './process.js';
import { shownBy } from './usable.js';
import type { Recovering, Volume, World } from './world.js';

const MOUNT = '/mnt';
const LOSSES_STATUS = 4;

export interface Request {
  /** The devices that were replaced with blank ones. */
  lost: 'none' | 'meta' | 'data' | 'both';
  rollback: Answers['rollback'];
  /** With `--at`. */
  isPast?: boolean;
  ignoresDump?: boolean;
  /** The plain inodes are written offline, if the catalogue allows that. */
  isOffline?: boolean;
  keepsUnverified?: boolean;
}

type Kind = Parameters<LossReport['add']>[0];

const fsidOf = ({ cluster }: Readonly<Volume>): bigint => cluster.fsid;

function siteOf(world: World, effects: Effects, report: LossReport): Site {
  return {
    kit: realKit(world.kit), mount: MOUNT, dir: MOUNT, report, notes: [],
    withHost: ({ err }, use) => use(hostOf(effects, err)),
  };
}

async function examine(world: World, effects: Effects, atMs?: number, isOffline = false):
Promise<ArchiveFacts> {
  const kit = realKit(world.kit);
  await using recovery = await openKitTargets(effects, kit, { atMs });
  return await examineArchive(recovery, { kit, kitPath: 'KIT', allowGaps: false,
    processes: undefined, planEffects: isOffline ? SIM_PLAN_EFFECTS : undefined });
}

function deviceFacts(role: 'metadata' | 'data', volume: Readonly<Volume> | undefined): DeviceFacts {
  if (volume === undefined) return { path: role, contents: { kind: 'blank' } };
  return { path: role, contents: { kind: 'volume', role, fsid: fsidOf(volume) } };
}

async function factsOf(world: World, effects: Effects, { lost, ignoresDump }: Request,
  archive: ArchiveFacts): Promise<Omit<Facts, 'hasOpenTips'>> {
  const dump = newestDump(world);
  const data = { none: world.volume, meta: backupSource(world, dump) }[lost as string];
  const site = siteOf(world, effects, new LossReport(null, effects));

  return {
    meta: deviceFacts('metadata', lost === 'none' || lost === 'data' ? world.volume : undefined),
    data: deviceFacts('data', data),
    repair: lost === 'both' ? null : { outcome: lost === 'none' ? 'consistent' : 'absent' },
    standing: lost === 'none' ? await standingAt(site) : null,
    hasDump: ignoresDump !== true && fsidOf(dump) === (data ? fsidOf(data) : archive.fsids[0]),
    knownFsids: [...archive.fsids, fsidOf(dump)],
  };
}

interface Planned extends Pick<ArchiveFacts, 'plan'> {
  journal: Recovering['journal'];
}

async function makePlan(world: World, effects: Effects, request: Request): Promise<Planned> {
  const at = request.isPast === true ? { text: '', ms: world.past.atMs } : null;
  const archive = await examine(world, effects, at?.ms, request.isOffline);
  const hasOpenTips = archive.hasOpenTips && at === null;

  const facts = { ...await factsOf(world, effects, request, archive), hasOpenTips };
  const route = orRefuse(chooseRoute(facts, { force: false, hasTime: at !== null }));
  const answers = { isOriginalGone: true, lostTargets: archive.unreachable,
    rollback: request.rollback, keepsUnverified: request.keepsUnverified === true,
    acceptsOldPolicy: true };
  orRefuse(checkAnswers(route, hasOpenTips, answers));

  const journal: Planned['journal'] = {
    route, at, answers, hasOpenTips, head: archive.head, lease: archive.lease, meta: 'metadata',
    phase: 'volume', startedMs: world.nowMs, isRestarted: false, doubtsData: false,
  };
  return { journal, plan: archive.plan };
}

/** @returns the losses of a repair */
async function createVolume(world: World, { journal: { route }, plan }: Planned):
Promise<Recovering['losses']> {
  if (route.volume === 'repair') return repairWithoutData(world);

  if (route.volume === 'mkfs') moveTo(world, world.newVolume('rebuilt'));
  if (route.volume === 'mkfs' && plan !== null) writeOffline(world.volume.cluster, plan);
  if (route.volume === 'load') await load(world, route.situation === 'both_lost');
  return [];
}

function repairOf(losses: Recovering['losses']): Repair {
  return {
    async *losses() {
      for (const { path, ...loss } of losses) {
        const paths = [Buffer.from(`/${path}`)];
        yield { paths, newPath: null, inodeRanges: [], ...loss };
      }
    },
    // It uses the host's own file system calls, and mounted tests cover it.
    reapplyMetadata: async () => undefined,
  };
}

function splitKind(line: string): [Kind, string] {
  const end = line.indexOf(': ');
  return [line.slice(0, end) as Kind, line.slice(end + 2)];
}

/** Runs the file steps, or continues them. `lines` includes the report, without its kinds. */
export async function continueRecovery(world: World): Promise<Outcome & { report: string[] }> {
  const { volume } = world;
  const stored = volume.recovering as Recovering;
  const journal = structuredClone(stored.journal);
  let saved = stored.journal;

  const report = new LossReport(null, { err: () => undefined });
  for (const line of stored.report) report.add(...splitKind(line));

  const outcome = await runProcess(world, 'recover: file steps', async (effects) => {
    // A kill frees the unnamed files, so calls in progress fail. A dead process reports nothing.
    const add = report.add.bind(report);
    report.add = (kind, text) => { if (!effects.volume.isKilled) add(kind, text); };

    const archive = await examine(world, effects, journal.at?.ms);
    checkStillUnused(journal, archive);
    journal.answers.lostTargets = [...new Set([...journal.answers.lostTargets,
      ...archive.unreachable])];

    const run: FileRun = {
      ...siteOf(world, effects, report), journal, allowGaps: false,
      saveJournal: () => { saved = structuredClone(journal); },
      ask: () => Promise.reject(new Error('simulation: the request has every answer')),
      repairs: () => (stored.losses.length === 0 ? [] : [repairOf(stored.losses)]),
    };
    if (journal.phase === 'volume') advance(run, 'restore');

    for (const step of planFileSteps(run, journal.route.volume === 'repair')) {
      if (!step.isDone) await step.run();
    }
    return report.hasLosses ? LOSSES_STATUS : 0;
  });

  const { lines } = report;
  for (const line of lines) world.trace(`    ${line}`);

  const hasEnded = typeof outcome.status === 'number';
  volume.recovering = hasEnded ? null : { ...stored, journal: saved, report: lines };

  const texts = lines.map((line) => splitKind(line)[1]);
  return { ...outcome, lines: [...outcome.lines, ...texts], report: lines };
}

/** Plans a recovery, and creates its volume. @returns false if the plan has refused */
export async function beginRecovery(world: World, request: Request): Promise<boolean> {
  const { killAfter } = world;
  const plans: Planned[] = [];
  await runProcess(world, `recover KIT: ${JSON.stringify(request)}`, async (effects) => {
    plans.push(await makePlan(world, effects, request));
    return 0;
  });

  const [planned] = plans;
  if (planned === undefined) return false;

  const { journal } = planned;
  const metadata = journal.route.volume === 'load' ? newestDump(world) : world.volume;
  const shown = shownBy(world, journal.route.volume === 'mkfs' ? null : metadata);

  const losses = await createVolume(world, planned);
  // With the repair's leading slash, a line does not excuse a missing archived version.
  const report = losses.filter(({ kind }) => kind === 'removed')
    .map(({ path }) => `loss: /${path}: the repair has removed it`);
  world.volume.recovering = { journal, losses, report, shown };
  world.killAfter = killAfter;
  return true;
}
