/**
 * The commands of `scoutfs archive`, on the current volume of a world. The recovery commands are
 * the product's own operations (`host/admin/operations`), with the lines in which the command line
 * names files and times.
 *
 * Invariant: only this file and `recover.ts` call the archive manager.
 */
import assert from 'node:assert/strict';
import { adoptVolume } from '../../../host/admin/operations/adopt.js';
import { openKitTargets } from '../../../host/admin/operations/host.js';
import { initVolume } from '../../../host/admin/operations/init.js';
import { ACCEPT_OLD_POLICY } from '../../../host/admin/operations/old_policy.js';
import { rebuildVolume } from '../../../host/admin/operations/rebuild.js';
import { restoreFiles } from '../../../host/admin/operations/restore.js';
import { discardChanges, takeOverVolume } from '../../../host/admin/operations/takeover.js';
import * as archiver from '../../../host/archiver.js';
import { StageService } from '../../../host/archiver/stage/stage.js';
import { AdoptOutput } from '../../../host/cli/archive/adopt_output.js';
import { problemsOf } from '../../../host/cli/archive/status.js';
import { SimClock } from '../../lib/simclock.js';
import { memoryScratch } from '../catalogue/oracle.js';
import { userFiles } from '../sim/history.js';
import { SimCluster } from '../sim_cluster.js';
import { hostOf } from '../sim_host.js';
import { simFileSystem } from '../sim_tree.js';
import type { Kit } from './kit.js';
import { fileOf, realKit } from './kit.js';
import type { Effects, Outcome } from './process.js';
import { runProcess } from './process.js';
import type { World } from './world.js';

const { Context, FileCommands } = archiver;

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
    await initVolume(hostOf(effects), realKit(world.kit));
    return 0;
  });
}

/** `policy FILE`, with the policy of the newest kit. */
export function storePolicy(world: World): Promise<Outcome> {
  const { policy, text } = realKit(world.kit);

  return withArchive(world, 'policy FILE', async (ctx) => {
    const added = await archiver.newTargets(ctx, policy);
    const { permit } = await archiver.checkPolicyChange(ctx, text, added, { confirm: false });
    await archiver.storePolicy(ctx, permit, added, { confirm: false });
    return 0;
  });
}

/** `kit FILE`, for the newest policy. */
export function writeKit(world: World): Promise<Outcome> {
  return withArchive(world, 'kit FILE', async ({ archive, policyRevision }) => {
    if (world.hasOnlyPolicies) return 0;

    assert(policyRevision > 0);
    world.kit = { ...world.kit, revision: policyRevision, archiveId: archive.id };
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

/** The first parts of a base that has many, as an agent writes them. */
export function beginBase(world: World): Promise<Outcome> {
  return runProcess(world, 'run, until the middle of a base', async (effects) => {
    const catalogue = { limits: { inodes: 2 } };
    await using ctx = await Context.open({ ...effects, catalogue }, { mode: 'command' });

    for (let nr = 0; nr < 2; nr++) await ctx.catalogue.write();
    return 0;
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

export function purge(world: World, path: string): Promise<Outcome> {
  const names = path.split('/').map((name) => Buffer.from(name));

  return withArchive(world, `purge --confirm ${path}`, async (ctx, { err }) => {
    const { isComplete } = await archiver.purge(ctx, { shown: path, existing: 0, names },
      { confirm: true, scratch: memoryScratch, onLine: (line) => { err(JSON.stringify(line)); } });
    return isComplete ? 0 : 1;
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
  return runProcess(world, `rebuild KIT${atOption(atMs)}`, async (effects) =>
    (await rebuildVolume(hostOf(effects), fileOf(kit), { atMs, ...ACCEPT_OLD_POLICY })).status);
}

/** `restore --policy KIT / --to to`. The directory `to` is in the returned file system. */
export async function restore(world: World, atMs?: number):
Promise<Outcome & { destination: SimCluster }> {
  const destination = new SimCluster(new SimClock());

  const outcome = await runProcess(world, `restore /${atOption(atMs)}`, async (effects) => {
    await using recovery = await openKitTargets(effects, realKit(world.kit), { atMs });
    const result = await restoreFiles(recovery, {
      sources: [{ shown: '/', existing: 0, names: [] }], isList: true, to: 'to', overwrite: false,
      mount: null, fileSystem: simFileSystem(destination.mount().volume()),
    });
    return result.status;
  });

  return { ...outcome, destination };
}

const outputOf = ({ err }: Effects): AdoptOutput => new AdoptOutput({ out: err, err });

export function adopt(world: World, o: { rollForward: boolean; allowGaps: boolean }):
Promise<Outcome> {
  const { rollForward, allowGaps } = o;
  const options = `${rollForward ? ' --roll-forward' : ''}${allowGaps ? ' --allow-gaps' : ''}`;

  return runProcess(world, `adopt KIT${options}`, async (effects) => {
    const output = outputOf(effects);
    const adopted = await adoptVolume(hostOf(effects), fileOf(world.kit),
      { ...o, ...ACCEPT_OLD_POLICY }, output);
    output.finish(adopted, rollForward);
    return adopted.status;
  });
}

export function takeover(world: World, o: { force: boolean; allowGaps: boolean }):
Promise<Outcome> {
  const options = `${o.force ? ' --force' : ''}${o.allowGaps ? ' --allow-gaps' : ''}`;

  return runProcess(world, `takeover${options}`, async (effects) => {
    const output = outputOf(effects);
    const { adoption, status } =
      await takeOverVolume(hostOf(effects), { ...o, ...ACCEPT_OLD_POLICY }, output);
    if (adoption !== null) output.finish(adoption, false);
    return status;
  });
}

export function discard(world: World): Promise<Outcome> {
  return runProcess(world, 'recover --discard --yes', async (effects) => {
    await discardChanges(hostOf(effects), {
      onFile: (path, bytes) => { effects.err(`  ${bytes}  ${path.toString()}`); },
      agree: async ({ tips }) => tips.length > 0,
    });
    return 0;
  });
}
