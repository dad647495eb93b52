/**
 * The commands of `scoutfs archive` on a simulated volume, reduced to what they tell their user.
 * The manager's own code makes every decision. Paths have one character per byte.
 */
import { adoptVolume } from '../../../host/admin/operations/adopt.js';
import type { ArchiveHost } from '../../../host/admin/operations/host.js';
import { ACCEPT_OLD_POLICY } from '../../../host/admin/operations/old_policy.js';
import { rebuildVolume } from '../../../host/admin/operations/rebuild.js';
import { takeOverVolume } from '../../../host/admin/operations/takeover.js';
import { FileCommands } from '../../../host/archiver/commands/file_commands.js';
import {
  checkPolicyChange, forgetTarget, newTargets, storePolicy,
} from '../../../host/archiver/commands/setup.js';
import { StatusReader } from '../../../host/archiver/commands/status.js';
import { StageService } from '../../../host/archiver/stage/stage.js';
import type { Effects, Mode } from '../../../host/archiver/store/context.js';
import type { Side } from '../../../host/archiver/commands/resolve.js';
import type { ArchiveStatus } from '../../../host/archiver/commands/status.js';
import { Context } from '../../../host/archiver/store/context.js';
import { LedgerCache, inspect, protectionOf } from '../../../host/archiver/store/inspect.js';
import { copiesOn, verifyCopy } from '../../../host/archiver/store/verify.js';
import { encodePath } from '../../../host/env/os/path_bytes.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import { SimClock } from '../../lib/simclock.js';
import type { MemoryTarget } from '../memory_target.js';
import type { SimMount } from '../sim_cluster.js';
import { SimCluster, countBlocks } from '../sim_cluster.js';
import { discardAll, hostOf, listenersOf } from '../sim_host.js';
import { loadDump } from '../sim_tree.js';
import type { SimVolume } from '../sim_volume.js';
import { RECOVERY_CODEC } from './forms.js';
import type { Layout } from './history.js';
import { userFiles } from './history.js';
import type { Site } from './site.js';

/** About the number of changes that `adopt --roll-forward` makes. */
const ADOPT_CHANGES = 400;
const CHANGE = /^(set|remove|link|rename|unlink|mkdir|create|ch|sync)/;
/** The warnings with which `--allow-gaps` continues. */
const GAP_WARNINGS = [
  /^warning: catalogue part [\d, ]+ is missing or corrupt on all reachable targets(;|$)/,
  /^warning: \d+ catalogue lines are invalid(;|$)/,
  /^warning: the first scan of the volume had not finished$/,
];
const COMMAND_LIMIT_MS = 600_000;

/** Of `rebuild` and `adopt`. */
export interface Outcome {
  status: number;
  /** The files that it has reported as lost or not created. */
  named: string[];
  /** The files that it has listed as older. */
  older: string[];
  /** A killed run has named these before it removed or replaced them. */
  namedBeforeKill?: string[];
  /** After `adopt`, which has no `--consistent`: the files that it has listed as inconsistent. */
  inconsistent?: string[];
  /** After `adopt`: the files for which `status` shows a conflict. */
  conflicts?: bigint[];
  /** The number of the newest part that it has used. */
  part: number;
  hasGaps: boolean;
}

/** What a new volume has after `rebuild` or `adopt`, and after reading all of its files. */
export interface Recovered extends Outcome {
  /** As the command has left it. */
  cluster: SimCluster;
  /** A copy in which all files were staged. Those that still have offline blocks get EIO. */
  staged: SimCluster;
  /** The frozen copies that it has used. */
  targets: ReadonlyMap<string, MemoryTarget>;
}

function pathsOf(files: readonly { path: string }[]): string[] {
  return files.map(({ path }) => encodePath(path).toString('latin1'));
}

function hasGaps(lines: readonly string[]): boolean {
  return lines.some((line) => GAP_WARNINGS.some((warning) => warning.test(line)));
}

export class Commands {
  /** @param effects of a new process on a mount of the site */
  constructor(private readonly site: Site, private readonly effects: () => Effects) {}

  /** The targets that `ls` shows for each file. */
  ls(inos: readonly bigint[]): Promise<string[][]> {
    return this.run(async (ctx) => {
      const ledgers = new LedgerCache(ctx);
      const rows = [];
      for (const ino of inos) {
        await using file = await ctx.volume.open(ino);
        const view = file === null ? null : await inspect(ctx, file);
        rows.push(view === null ? [] : (await protectionOf(ctx, view, ledgers)).present);
      }
      return rows;
    });
  }

  status(): Promise<ArchiveStatus> {
    return this.run(async (ctx) => {
      await ctx.volume.sync();
      return new StatusReader(ctx).read({ probe: true, examplesMax: 1000 });
    }, 'probe');
  }

  /** The catalogue's line of `status`. */
  catalogue(): Promise<ArchiveStatus['catalogue'] & { deferred: number }> {
    return this.run(async ({ catalogue }) =>
      ({ ...await catalogue.status(), deferred: (await catalogue.state()).deferred.size }));
  }

  /** @returns whether everything could be read */
  verify(): Promise<boolean> {
    return this.run(async (ctx) => {
      let isComplete = true;
      for await (const { id, copy } of copiesOn(ctx, ctx.targets.all, [])) {
        if (await verifyCopy(ctx, id, copy) === 'unreachable') isComplete = false;
      }
      await ctx.catalogue.maintain({ keepMs: null, verify: true });
      return isComplete;
    });
  }

  /** `verify --online` */
  verifyOnline(inos: readonly bigint[]): Promise<void> {
    return this.onFiles(async (commands) => {
      for (const ino of inos) await commands.verifyOnline(ino);
    });
  }

  /** The files with a conflict that `status` names. */
  async conflicts(): Promise<bigint[]> {
    return (await this.status()).conflicts.examples.map(({ ino }) => ino);
  }

  resolve(ino: bigint, side: Side): Promise<boolean> {
    return this.onFiles((commands) => commands.resolve(ino, side));
  }

  policy(layout: Layout, confirm: boolean): Promise<void> {
    const { site } = this;
    const { policy, text } = site.policy(layout);
    return this.run(async (ctx) => {
      const added = await newTargets(ctx, policy);
      const { permit } = await checkPolicyChange(ctx, text, added, { confirm });
      await storePolicy(ctx, permit, added);
      site.history.layout = layout;
    });
  }

  forget(target: string, confirm: boolean): Promise<number> {
    return this.run((ctx) => forgetTarget(ctx, target, { confirm }));
  }

  /** `adopt` on the owner, which restores lost ledgers at once. */
  async restoreLedgers(): Promise<void> {
    await this.operation((host) =>
      adoptVolume(host, null, { allowGaps: false, rollForward: false }, listenersOf()));
  }

  /** `takeover --force`, with `--allow-gaps` only if a target is lost for good, and a discard. */
  takeover(): Promise<void> {
    const { survivors, history } = this.site;
    const allowGaps = survivors.length < history.layout.targets.length;

    return this.operation(async (host) => {
      await takeOverVolume(host, { force: true, allowGaps, ...ACCEPT_OLD_POLICY }, listenersOf());
      // A rebuild from a catalogue with gaps leaves its tip open.
      await discardAll(host);
    });
  }

  /**
   * `rebuild --allow-gaps --consistent` on a new volume. It reads a frozen copy of the targets and
   * has its own clock, so it does not disturb the site.
   * @returns the message if it refuses
   */
  rebuild(layout: Layout): Promise<Recovered | string> {
    const file = { ...this.site.policy(layout), kit: null };
    const fsid = this.site.cluster.fsid + 1n;
    return this.recover((clock) => new SimCluster(clock, fsid), async (effects) => {
      const lines: string[] = [];
      const { status, report, chain } = await rebuildVolume(this.host(effects, lines), file,
        { allowGaps: true, onlyConsistent: true });
      return { status, named: pathsOf(report.problems), older: pathsOf(report.older),
        part: chain.head.number, hasGaps: hasGaps(lines) };
    });
  }

  /**
   * `load-metadata --offline`, then `adopt --allow-gaps`, which is sometimes killed and run again.
   * @returns the message if it refuses
   */
  adopt(dump: SimCluster, rollForward: boolean): Promise<Recovered | string> {
    const { site } = this;
    const load = (clock: SimClock): SimCluster => loadDump(dump, { offline: true, clock });
    return this.recover(load, (effects, mount) => new Promise((resolve, reject) => {
      const printed: string[] = [];
      const run = (volume: SimVolume): void => {
        this.adoptOnce({ ...effects, volume }, rollForward, printed).then(resolve, reject);
      };
      const first = mount.volume();
      let changesLeft = 1 + site.random.faults.below(2 * ADOPT_CHANGES);
      first.onStep = (op) => {
        if (!CHANGE.test(op) || --changesLeft !== 0) return;
        site.trace(`fault: kill adopt at ${op}`);
        site.count('killed adopt');
        first.kill();
        run(mount.volume());
      };
      run(first);
    }));
  }

  /** @param printed gets each lost or replaced path, and has those of a killed run */
  private async adoptOnce(effects: Effects & { volume: SimVolume }, rollForward: boolean,
    printed: string[]): Promise<Outcome> {
    const namedBeforeKill = [...printed];
    const lines: string[] = [];
    const host = this.host(effects, lines);
    const [named, replaced]: [string[], string[]] = [[], []];
    const listeners = listenersOf((path, what) => {
      (what === 'replaced' ? replaced : named).push(path.toString('latin1'));
      printed.push(path.toString('latin1'));
    });

    const { status, chain, rolledForward } = await adoptVolume(host, null,
      { allowGaps: true, rollForward, ...ACCEPT_OLD_POLICY },
      { ...listeners, onNewer: () => undefined });
    effects.volume.onStep = null;
    // The simulation continues with the dump's tree.
    if (!rollForward) await discardAll(host);

    await using ctx = await Context.open(effects);
    const { conflicts } = await new StatusReader(ctx).read({ examplesMax: 1000 });
    const { problems = [], older = [], inconsistent = [] } = rolledForward?.report ?? {};
    return { status, named: [...named, ...pathsOf(problems)], namedBeforeKill,
      older: [...replaced, ...pathsOf(older)],
      inconsistent: pathsOf(inconsistent.map((path) => ({ path }))),
      part: chain?.head.number ?? 0, hasGaps: hasGaps(lines),
      conflicts: conflicts.examples.map(({ ino }) => ino) };
  }

  /** @param lines gets standard error */
  private host(effects: Effects, lines: string[] = []): ArchiveHost {
    const host = hostOf(effects, (line) => {
      this.site.trace(`  ${JSON.stringify(line)}`);
      lines.push(line);
    });
    // An oracle watches the log of these effects.
    return { ...host, effects: () => effects };
  }

  private async recover(makeVolume: (clock: SimClock) => SimCluster,
    command: (effects: Effects, mount: SimMount) => Promise<Outcome>):
  Promise<Recovered | string> {
    const { site } = this;
    const clock = new SimClock(site.hostClocks[0].now().sec + 1);
    const targets = new Map([...site.targets].map(([name, target]) => [name, target.frozen()]));
    const staged = makeVolume(clock);
    staged.capacityBytes = 2 ** 30;
    const mount = staged.mount();
    const effects = { ...site.effects(mount.volume(), clock, targets), codec: RECOVERY_CODEC };
    let outcome: Outcome;
    try {
      outcome = await clock.until(command(effects, mount));
    } catch (e) {
      return asScoutfsError(e).message;
    }
    mount.commit();
    const cluster = staged.clone(site.hostClocks[0]);
    await clock.until((async () => {
      await using ctx = await Context.open(effects);
      await new StageService(ctx).stageFiles(userFiles(staged)
        .filter(({ node }) => countBlocks(node, 'offline') > 0).map(({ node }) => node.ino));
    })());
    return { ...outcome, cluster, staged, targets };
  }

  private onFiles<T>(work: (commands: FileCommands) => Promise<T>): Promise<T> {
    return this.run((ctx) => FileCommands.run(ctx, work));
  }

  /** Runs one of the product's operations while the site's time passes. */
  private operation<T>(run: (host: ArchiveHost) => Promise<T>): Promise<T> {
    return this.site.clock.until(run(this.host(this.effects())), COMMAND_LIMIT_MS);
  }

  /** Runs a command while the site's time passes. */
  private run<T>(command: (ctx: Context) => Promise<T>, mode: Mode = 'command'): Promise<T> {
    const { site } = this;
    const effects = this.effects();
    return site.clock.until((async () => {
      await using ctx = await Context.open(effects, { mode });
      return await command(ctx);
    })(), COMMAND_LIMIT_MS);
  }
}
