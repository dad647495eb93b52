/**
 * The commands of `scoutfs archive` on one simulated host, reduced to what they tell their user.
 * Each method runs the product's operation, or makes the calls of its file in `host/cli/archive`.
 * It throws if the command refuses.
 *
 * Invariant: no other file of this simulation runs code of the archive manager.
 */
import type { AdoptListeners } from '../../../host/admin/operations/adopt.js';
import { adoptVolume } from '../../../host/admin/operations/adopt.js';
import { initVolume } from '../../../host/admin/operations/init.js';
import { ACCEPT_OLD_POLICY } from '../../../host/admin/operations/old_policy.js';
import { rebuildVolume } from '../../../host/admin/operations/rebuild.js';
import { takeOverVolume } from '../../../host/admin/operations/takeover.js';
import * as archiver from '../../../host/archiver.js';
import { StageService } from '../../../host/archiver/stage/stage.js';
import { problemsOf } from '../../../host/cli/archive/status.js';
import type { Clock } from '../../../host/env/clock.js';
import { randomFrom } from '../../../host/env/random.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import { makeLog } from '../../../host/observe/log.js';
import { seeded } from '../../lib/core.js';
import { SimClock } from '../../lib/simclock.js';
import { memoryScratch } from '../catalogue/oracle.js';
import { KEYS, syncCodec } from '../codec_rig.js';
import { decodedContainers, killedAfter } from '../purge_steps.js';
import { userFiles } from '../sim/history.js';
import { SimCluster, contentsOf } from '../sim_cluster.js';
import { discardAll, hostOf, listenersOf } from '../sim_host.js';
import { simFileSystem } from '../sim_tree.js';
import type { SimVolume } from '../sim_volume.js';
import type { Host, Settings, Site, Storage, TargetEntry } from './site.js';

const { Context, FileCommands, Recovery } = archiver;
const COMMAND_LIMIT_MS = 3_600_000;
const COUNTERS = ['releasedFiles', 'deletedObjects', 'healedCopies', 'repackedCopies'] as const;

type Effects = archiver.Effects & archiver.Recovery['effects'] & { volume: SimVolume };

/** A command runs in the volume, with `--policy`, or with a policy that has only one target. */
export type Via = 'volume' | 'policy' | TargetEntry;

export interface Restored {
  files: Map<string, Buffer>;
  /** The exit status and standard error. */
  output: string;
}

function policyFile(s: Settings): archiver.PolicyFile {
  const keys = `, identity: /id, encrypt: [${s.recipient}, ${KEYS[1].recipient}]${
    s.trust.length === 0 ? '' : `, trust: [${s.trust.join()}]`}`;
  return archiver.readPolicy(Buffer.from([
    'targets:',
    ...s.targets.map((t) => `  ${t.name}: {folder: ${t.storage.path}${t.isEncrypted ? keys : ''}}`),
    'rules:',
    ...s.homeCopies === null ? [] : [`  - {match: "home/**", copies: [${s.homeCopies.join()}]}`],
    `  - {copies: [${s.copies.join()}]}`,
    `after: ${s.afterMs}ms`,
    'max_delay: 1h',
    `keep: ${s.keepMs === Infinity ? 'forever' : `${s.keepMs}ms`}`,
  ].join('\n')), 'policy');
}

/**
 * For the oracle's commands, which must not affect the run: a back-off ends at once, a timeout
 * never expires, and the site's time stands still.
 */
function detachedClock(clock: Clock): Clock {
  let sleptMs = 0;
  return {
    now: () => clock.now(), monotonicMs: () => clock.monotonicMs() + sleptMs,
    after: () => ({ cancel: () => undefined }),
    sleep: async (delayMs, signal) => {
      if (signal === undefined) sleptMs += delayMs;
      else await new Promise((resolve) => { signal.addEventListener('abort', resolve); });
    },
  };
}

const sourceOf = (shown: string): archiver.Source => ({ shown, existing: 0,
  names: shown.split('/').filter((name) => name !== '').map((name) => Buffer.from(name)) });

export class Product {
  constructor(private readonly site: Site, private readonly host: Host) {}

  async init(): Promise<void> {
    await this.process('init', (effects) =>
      initVolume(hostOf(effects), policyFile(this.site.settings)));
  }

  /** `policy FILE [--confirm]` */
  policy(settings: Settings, confirm = false): Promise<void> {
    const { policy, text } = policyFile(settings);
    return this.command(`policy ${confirm ? '--confirm ' : ''}${JSON.stringify(text)}`,
      async (ctx) => {
        const added = await archiver.newTargets(ctx, policy);
        const { permit } = await archiver.checkPolicyChange(ctx, text, added, { confirm });
        await archiver.storePolicy(ctx, permit, added, { confirm });
      });
  }

  /** `run --once` @returns what was left undone */
  once(): Promise<string[]> {
    return this.command('run --once', async (ctx) => {
      const { undone } = await archiver.runOnce(ctx);
      for (const line of undone) this.site.trace(`  undone: ${line}`);
      return undone;
    });
  }

  /** `run` in the background, and SIGTERM after `work`. */
  async withAgent<T>(work: () => Promise<T>): Promise<T> {
    const { site } = this;
    const [effects, stop] = [this.spawn('run'), new archiver.Stop(site.clock)];
    const ended = archiver.runAgent(effects, stop).catch((e: unknown) => {
      site.violate('no progress', `the agent has exited: ${asScoutfsError(e).message}`);
    });
    try {
      return await work();
    } finally {
      site.trace(`${this.host.name}: SIGTERM`);
      stop.stop();
      await site.clock.until(ended, COMMAND_LIMIT_MS);
      effects.volume.kill();
    }
  }

  copy(paths: readonly string[]): Promise<void> {
    return this.command(`copy ${paths.join(' ')}`, async (ctx) => {
      await ctx.checkOwner();
      await ctx.state.settle(ctx.clock);
      await FileCommands.run(ctx, (commands) => commands.copy(this.named(paths), (file, why) => {
        throw new Error(`${file.path}: ${why}`);
      }));
    });
  }

  release(paths: readonly string[]): Promise<void> {
    return this.command(`release ${paths.join(' ')}`, (ctx) => FileCommands.run(ctx, (commands) =>
      commands.release(this.named(paths), ({ path }, result) => {
        if ('reason' in result) this.site.trace(`  ${path}: not released: ${result.reason}`);
      })));
  }

  /** @returns the reason for each file that stays offline */
  stage(paths: readonly string[]): Promise<Map<string, string>> {
    return this.command(`stage ${paths.join(' ')}`, async (ctx) => {
      const files = this.named(paths);
      const results = await new StageService(ctx).stageFiles(files.map(({ ino }) => ino));
      return new Map(files.flatMap(({ ino, path }) => {
        const result = results.get(ino);
        return result === undefined || result.outcome === 'done' ? [] : [[path, result.reason]];
      }));
    });
  }

  /** `ls` @returns the files that it shows as `copied` */
  copied(paths: readonly string[]): Promise<string[]> {
    return this.command('ls', async (ctx) => {
      const [ledgers, copied] = [new archiver.LedgerCache(ctx), [] as string[]];
      for (const { ino, path } of this.named(paths)) {
        await using file = await ctx.volume.open(ino);
        const view = file && await archiver.inspect(ctx, file);
        if (view === null) continue;
        const { unusable, present } = await archiver.protectionOf(ctx, view, ledgers);
        if (unusable === null && view.placement.copies.every((name) => present.includes(name))) {
          copied.push(path);
        }
      }
      return copied;
    });
  }

  /** `keys` has the recipients of each line of that name. */
  status(): Promise<{ problems: string[]; isOwner: boolean; isIncomplete: boolean;
    keys: (readonly string[])[]; }> {
    return this.command('status', async (ctx) => {
      await ctx.volume.sync();
      const s = await new archiver.StatusReader(ctx).read({ probe: true, examplesMax: Infinity });
      const problems = problemsOf(s);
      for (const line of problems) this.site.trace(`  problem: ${line}`);
      return { problems, isOwner: s.owner?.owned === true,
        isIncomplete: s.targets.some((target) => target.missingCopies > 0),
        keys: s.targets.flatMap((target) => target.keys?.needs ?? []).map((n) => n.recipients) };
    }, 'probe');
  }

  verify(): Promise<void> {
    return this.command('verify', async (ctx) => {
      for await (const { id, copy } of archiver.copiesOn(ctx, ctx.targets.all, [])) {
        const verdict = await archiver.verifyCopy(ctx, id, copy);
        if (verdict !== 'good') this.site.trace(`  ${verdict} ${copy.target} ${copy.key}`);
      }
      await ctx.catalogue.maintain({ keepMs: null, verify: true })
        .catch((e: unknown) => { this.site.trace(`  ${asScoutfsError(e).message}`); });
    });
  }

  async forget(target: string, confirm = false): Promise<void> {
    await this.command(`forget ${confirm ? '--confirm ' : ''}${target}`,
      (ctx) => archiver.forgetTarget(ctx, target, { confirm }));
  }

  /** `purge --confirm PATH`, killed after so many writes. */
  purge(path: string, killAfter = Infinity):
  Promise<{ isComplete: boolean; lines: archiver.PurgeLine[] } | 'killed'> {
    return this.process(`purge --confirm ${path}`, (effects) =>
      killedAfter(killAfter, effects, async (ctx) => {
        const lines: archiver.PurgeLine[] = [];
        const { isComplete } = await archiver.purge(ctx, sourceOf(path), { confirm: true,
          scratch: memoryScratch, onLine: (line) => lines.push(line) });
        for (const line of lines) effects.err(JSON.stringify(line));
        return { isComplete, lines };
      }));
  }

  /** `TARGET KEY` of each object that `verify` reports as unknown. */
  async unknownObjects(): Promise<string[]> {
    const clock = detachedClock(this.site.clock);
    await using ctx = await Context.open({ ...this.effects(1), clock });
    const objects: string[] = [];
    for (const target of ctx.targets.all) {
      for await (const { key } of archiver.unknownObjects(ctx, target)) {
        objects.push(`${target.name} ${key}`);
      }
    }
    return objects;
  }

  /** What the holder of all keys can read on the targets' storage. */
  async containers(): Promise<Map<string, Buffer>> {
    const { clock, settings } = this.site;
    const identities = KEYS.map(({ identity }) => identity).join('\n');
    const effects = { ...this.effects(1), clock: detachedClock(clock),
      codec: syncCodec(new Map([['/id', identities]])) };
    await using ctx = await Context.open(effects);
    return await decodedContainers(ctx,
      settings.targets.map(({ name, storage: { objects } }) => ({ name, objects })));
  }

  /** `rebuild [--drill]` */
  async rebuild(drill = false): Promise<void> {
    const file = { ...policyFile(this.site.settings), kit: null };
    await this.process(`rebuild${drill ? ' --drill' : ''}`,
      (effects) => rebuildVolume(hostOf(effects), file, { drill }));
  }

  /** `adopt [--roll-forward]` @returns the paths that it has named */
  async adopt(rollForward: boolean): Promise<Set<string>> {
    const named = new Set<string>();
    await this.process(`adopt${rollForward ? ' --roll-forward' : ''}`, (effects) =>
      adoptVolume(hostOf(effects), null, { rollForward, allowGaps: false, ...ACCEPT_OLD_POLICY },
        this.tracing(named)));
    return named;
  }

  /** `takeover [--force]`, and `recover --discard` for what the volume lacks. */
  async takeover(force = false): Promise<void> {
    await this.process(`takeover${force ? ' --force' : ''}`, (effects) =>
      takeOverVolume(hostOf(effects), { force, allowGaps: false, ...ACCEPT_OLD_POLICY },
        this.tracing()));
    await this.process('recover --discard', (effects) => discardAll(hostOf(effects)));
  }

  /** `restore PATH... --at TIME --overwrite --released` */
  restoreReleased(paths: readonly string[], atMs: number): Promise<void> {
    return this.process(`restore --overwrite --released ${paths.join(' ')}`, async (effects) => {
      const { volume } = effects;
      await using released = await Context.open(effects);
      await using recovery = await Recovery.open(effects, released.policy, null, { atMs });
      const { report } = await archiver.restore(recovery, { sources: paths.map(sourceOf),
        isList: true, to: undefined, overwrite: true, released,
        mount: { volume, path: '/', written: null }, fileSystem: simFileSystem(volume) });
      this.site.count('files restored as released', report.counts.released);
    });
  }

  /** `restore PATH... --to DIR [--at TIME]`, into another file system. */
  async restore(paths: readonly string[], atMs: number | undefined, via: Via):
  Promise<Restored> {
    const [scratch, lines] = [new SimCluster(new SimClock()), [] as string[]];
    const fileSystem = simFileSystem(scratch.mount().volume());
    const status = await this.reading(atMs, via, lines, async (recovery, mount) =>
      (await archiver.restore(recovery, { sources: paths.map(sourceOf), isList: true, to: 'to',
        overwrite: false, mount, fileSystem })).status);
    return { output: [`exit status ${status ?? 1}`, ...lines.sort().slice(0, 3)].join('; '),
      files: new Map(userFiles(scratch).map(({ path, node }) =>
        [path.slice('to/'.length), contentsOf(node)])) };
  }

  /** `versions PATH` @returns the times of the versions that have this size */
  async versions(path: string, size: number, via: Via): Promise<number[]> {
    return await this.reading(undefined, via, [], async (recovery, mount) => {
      const { versions } = await archiver.listVersions(recovery, sourceOf(path), mount);
      return versions.filter((v) => Number(v.inode.size) === size).map((v) => v.atMs);
    }) ?? [];
  }

  /** @param named gets the paths that the command names */
  private tracing(named?: Set<string>): AdoptListeners {
    return listenersOf((path, what) => {
      this.site.trace(`  ${path.toString('latin1')}: ${what}`);
      named?.add(path.toString('latin1'));
    });
  }

  /** Leaves the site's clock and random numbers alone. @returns null after an error */
  private async reading<T>(atMs: number | undefined, via: Via, lines: string[],
    use: (recovery: archiver.Recovery, mount: archiver.RestoreOptions['mount']) => Promise<T>):
  Promise<T | null> {
    const effects = { ...this.effects(1), clock: detachedClock(this.site.clock),
      err: (line: string) => { lines.push(line); } };
    const { volume } = effects;
    const { policy } = policyFile({ ...this.site.settings,
      ...typeof via === 'object' && { targets: [via], copies: [via.name], homeCopies: null } });
    try {
      await using recovery = await Recovery.open(effects, policy, null, { atMs });
      return await use(recovery, via === 'volume' ? { volume, path: '/', written: null } : null);
    } catch (e) {
      lines.push(asScoutfsError(e).message);
      return null;
    } finally {
      volume.kill();
    }
  }

  private named(paths: readonly string[]): { path: string; ino: bigint }[] {
    return paths.map((path) => ({ path, ino: this.host.mount.find(path).ino }));
  }

  private command<T>(line: string, work: (ctx: archiver.Context) => Promise<T>,
    mode: archiver.Mode = 'command'): Promise<T> {
    return this.process(line, async (effects) => {
      await using ctx = await Context.open(effects, { mode });
      const result = await work(ctx);
      for (const name of COUNTERS) this.site.count(name, ctx.stats.counters[name]);
      return result;
    });
  }

  private async process<T>(line: string, work: (effects: Effects) => Promise<T>): Promise<T> {
    const effects = this.spawn(line);
    try {
      return await this.site.clock.until(work(effects), COMMAND_LIMIT_MS);
    } catch (e) {
      this.site.trace(`  failed: ${asScoutfsError(e).message}`);
      throw e;
    } finally {
      effects.volume.kill();
      this.host.mount.commit();
    }
  }

  private spawn(line: string): Effects {
    this.site.trace(`${this.host.name}: ${line}`);
    this.site.count('commands');
    return this.effects(1 + this.site.below(2 ** 30));
  }

  private effects(pid: number): Effects {
    const { site, site: { clock, seed }, host } = this;
    const below = seeded(Math.imul(pid, 0x85ebca6b));
    const err = (line: string): void => {
      site.trace(`  ${line}`);
      if (/merged \d+ files/.test(line)) site.count('merges');
    };
    return {
      volume: Object.assign(host.mount.volume(), { cloneId: () => Promise.resolve(host.cloneId) }),
      clock, err, log: makeLog('info', (_, text) => { err(text); }),
      random: randomFrom((length) => Uint8Array.from({ length }, () => below(256))),
      process: { host: host.name, pid },
      uptime: () => ({ boot: host.name, ms: clock.monotonicMs() }),
      codec: syncCodec(site.secrets), scratch: memoryScratch,
      // Some seeds reach merges and the catalogue's index with few files.
      tuning: { waiterIdlePollMs: 1000, ...seed % 2 === 0 && { mergeCount: 3 },
        ...seed % 3 === 1 && { spillChars: 300, searchFiles: 1, manyContainers: 1 } },
      index: { scratch: memoryScratch, limits: seed % 5 === 0 ? { catalogueParts: 8 } : {} },
      openTarget: (spec) => (site.storages.get('folder' in spec ? spec.folder : '') as Storage)
        .open(spec.name, (op, key) => {
          site.trace(`  ${op} ${spec.name} ${key}`);
          if (op === 'delete') site.deleted.add(`${spec.name} ${key}`);
          if (host.mayWriteTargets) return;
          site.violate('second volume wrote', `${host.name}: ${op} ${key}`);
        }),
    };
  }
}
