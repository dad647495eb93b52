/**
 * The commands of `scoutfs archive`, on the current volume of a world. Each function makes the
 * calls of its file in `host/cli/archive`, and prints the paths and times that this file prints.
 *
 * Invariant: no other file of this simulation calls the archive manager.
 */
import * as archiver from '../../../host/archiver.js';
import { StageService } from '../../../host/archiver/stage/stage.js';
import { openTipText } from '../../../host/cli/archive/recovery.js';
import { problemsOf } from '../../../host/cli/archive/status.js';
import { SimClock } from '../../lib/simclock.js';
import { userFiles } from '../sim/history.js';
import { SimCluster } from '../sim_cluster.js';
import { simFileSystem, simRoot } from '../sim_tree.js';
import type { Kit } from './kit.js';
import { policyText } from './kit.js';
import type { Effects, Outcome } from './process.js';
import { runProcess } from './process.js';
import type { World } from './world.js';

const { Context, FileCommands, Recovery } = archiver;

const policyFile = (kit: Kit): archiver.PolicyFile =>
  archiver.readPolicy(Buffer.from(policyText(kit)), 'policy');

const atOption = (atMs: number | undefined): string =>
  (atMs === undefined ? '' : ` --at @${(atMs / 1000).toFixed(3)}`);

function withArchive(world: World, commandLine: string,
  work: (ctx: archiver.Context, effects: Effects) => Promise<number>,
  mode: archiver.Mode = 'command'): Promise<Outcome> {
  return runProcess(world, commandLine, async (effects) => {
    await using ctx = await Context.open(effects, { mode });
    return await work(ctx, effects);
  });
}

export function init(world: World): Promise<Outcome> {
  return runProcess(world, 'init', async (effects) => {
    await archiver.initArchive(effects, policyFile(world.kit));
    return 0;
  });
}

/** `policy FILE`, with the policy of the newest kit. */
export function storePolicy(world: World): Promise<Outcome> {
  const { policy, text } = policyFile(world.kit);

  return withArchive(world, 'policy FILE', async (ctx) => {
    const added = await archiver.newTargets(ctx, policy);
    const { permit } = await archiver.checkPolicyChange(ctx, text, added, { confirm: false });
    await archiver.storePolicy(ctx, permit, added, { confirm: false });
    return 0;
  });
}

export function forget(world: World, target: string): Promise<Outcome> {
  return withArchive(world, `forget ${target}`, async (ctx) => {
    await archiver.forgetTarget(ctx, target);
    return 0;
  });
}

/** `run`, and SIGTERM after a while. */
export function runDaemon(world: World, durationMs: number): Promise<Outcome> {
  return runProcess(world, 'run', async (effects) => {
    const stop = new archiver.Stop(effects.clock);
    effects.clock.after(durationMs, () => { stop.stop(); });

    await archiver.runAgent(effects, stop);
    return 0;
  });
}

export function runOnce(world: World): Promise<Outcome> {
  return withArchive(world, 'run --once', async (ctx, { err }) => {
    const { undone } = await archiver.runOnce(ctx);
    undone.forEach(err);
    return undone.length > 0 ? 1 : 0;
  });
}

export function release(world: World, path: string): Promise<Outcome> {
  return withArchive(world, `release ${path}`, async (ctx) => {
    const files = [{ path, ino: world.mount.find(path).ino }];
    let status = 0;

    await FileCommands.run(ctx, (commands) => commands.release(files, (_, result) => {
      if ('reason' in result) status = 1;
    }));
    return status;
  });
}

/** `stage` of all files. The caller sees which ones stay offline. */
export function stage(world: World): Promise<Outcome> {
  return withArchive(world, 'stage', async (ctx) => {
    const inos = userFiles(world.volume.cluster).map(({ node }) => node.ino);
    await new StageService(ctx).stageFiles(inos);
    return 0;
  });
}

/** `ls`, which prints only the files that it shows as `copied`. */
export function listCopied(world: World): Promise<Outcome> {
  return withArchive(world, 'ls', async (ctx, { err }) => {
    const ledgers = new archiver.LedgerCache(ctx);

    for (const { path, node } of userFiles(world.volume.cluster)) {
      await using file = await ctx.volume.open(node.ino);
      const view = file && await archiver.inspect(ctx, file);
      if (view === null) continue;

      const { unusable, present } = await archiver.protectionOf(ctx, view, ledgers);
      const hasCopies = view.placement.copies.every((name) => present.includes(name));
      if (unusable === null && hasCopies) err(path);
    }
    return 0;
  });
}

export function status(world: World): Promise<Outcome> {
  return withArchive(world, 'status', async (ctx, { err }) => {
    const reader = new archiver.StatusReader(ctx);
    const problems = problemsOf(await reader.read({ probe: true, examplesMax: Infinity }));
    problems.forEach(err);
    return problems.length > 0 ? 1 : 0;
  }, 'probe');
}

export function rebuild(world: World, kit: Kit, atMs?: number): Promise<Outcome> {
  return runProcess(world, `rebuild KIT${atOption(atMs)}`, async (effects) => {
    const { volume } = effects;
    const { policy, text } = policyFile(kit);

    await archiver.checkVolume(volume);
    await using recovery = await Recovery.open(effects, policy, null, { atMs });
    const result = await archiver.rebuild(recovery, volume, text, simRoot(volume), {});

    await using ctx = await Context.open(effects, { mode: 'probe' });
    await ctx.catalogue.ownership();
    return result.status;
  });
}

/** `restore --policy KIT / --to to`. The directory `to` is in the returned file system. */
export async function restore(world: World, atMs?: number):
Promise<Outcome & { destination: SimCluster }> {
  const destination = new SimCluster(new SimClock());

  const outcome = await runProcess(world, `restore /${atOption(atMs)}`, async (effects) => {
    const { policy } = policyFile(world.kit);
    await using recovery = await Recovery.open(effects, policy, null, { atMs });
    const result = await archiver.restore(recovery, {
      sources: [{ shown: '/', existing: 0, names: [] }], isList: true, to: 'to', overwrite: false,
      mount: null, fileSystem: simFileSystem(destination.mount().volume()),
    });
    return result.status;
  });

  return { ...outcome, destination };
}

/** As `AdoptOutput.listeners`. */
function adoptListeners(world: World, { err }: Effects):
Pick<archiver.AdoptOptions, 'onNewer' | 'onSuspect' | 'onLoss'> {
  return {
    onNewer: ({ path, kind }) => { err(`  ${kind}  ${path.toString()}`); },
    onSuspect: ({ path, reason }) => { err(`${path.toString()}: ${reason}`); },
    onLoss: (ino, reason) => { err(`${world.volume.cluster.pathsOf(ino)[0]}: ${reason}`); },
  };
}

/** As `AdoptOutput.finish`. */
function printAdopted({ err }: Effects, result: archiver.Adopted): void {
  for (const tip of result.openTips) err(openTipText(tip));
}

function givenKit(world: World, effects: Effects, allowGaps: boolean): archiver.GivenPolicy {
  const file = policyFile(world.kit);

  return {
    ...file,
    archiveId: null,
    matches: (text) => text === file.text,
    checkHost: () => Promise.resolve(),
    installKeys: () => undefined,
    openTargets: (archiveId) => Recovery.open(effects, file.policy, archiveId, { allowGaps }),
    publishing: (store) => store(),
  };
}

export function adopt(world: World, o: { rollForward: boolean; allowGaps: boolean }):
Promise<Outcome> {
  const { rollForward, allowGaps } = o;
  const options = `${rollForward ? ' --roll-forward' : ''}${allowGaps ? ' --allow-gaps' : ''}`;

  return runProcess(world, `adopt KIT${options}`, async (effects) => {
    const choice = await archiver.applyGivenPolicy(effects, givenKit(world, effects, allowGaps), o);

    await using ctx = await Context.open(effects);
    await using recovery = await Recovery.open(effects, ctx.policy, ctx.archive.id, { allowGaps });
    recovery.mayBeStale = choice.mayBeStale;

    const result = await archiver.adoptArchive(ctx, recovery,
      { ...adoptListeners(world, effects), allowGaps, rollForward, root: simRoot(effects.volume) });
    printAdopted(effects, result);

    await ctx.catalogue.ownership();
    return choice.losses.length > 0 ? 1 : result.status;
  });
}

export function takeover(world: World, o: { force: boolean; allowGaps: boolean }):
Promise<Outcome> {
  const { force, allowGaps } = o;
  const options = `${force ? ' --force' : ''}${allowGaps ? ' --allow-gaps' : ''}`;

  return withArchive(world, `takeover${options}`, async (ctx, effects) => {
    await using recovery = await Recovery.open(effects, ctx.policy, ctx.archive.id, { allowGaps });

    const { adopted } = await archiver.takeOverArchive(ctx, recovery,
      { ...adoptListeners(world, effects), allowGaps, force, root: simRoot(effects.volume) });
    if (adopted !== null) printAdopted(effects, adopted);

    return adopted?.status ?? 0;
  });
}

export function discard(world: World): Promise<Outcome> {
  return withArchive(world, 'recover --discard --yes', async (ctx, effects) => {
    await using recovery = await Recovery.open(effects, ctx.policy, ctx.archive.id, {});
    const onFile = (path: Buffer, bytes: number): void => {
      effects.err(`  ${bytes}  ${path.toString()}`);
    };

    await archiver.discardTips(ctx, recovery, { confirm: true, onFile });
    return 0;
  });
}
