/**
 * One seeded run of the archive manager: two hosts with an agent and users on each, and two or
 * three targets. In one of four seeds, each target has its own settings (`forms.ts`).
 *
 *   chaos    users and the administrator work, faults happen, and rebuilds are tried on the side
 *   calm     faults stop; every file must be readable or reported, get its copies, and be
 *            recoverable from each target alone
 *   chaos and calm again, now with everything promised and with the loss of the volume
 *   moved    directories are renamed; their files must get the copies of the new rule in time
 *   idle     files are released, read, verified and healed; no ctime may change
 *   empty    all files are deleted; all containers must go
 *
 * Half of the seeds end before `idle`, and three of four before `empty`. A run with `helping` has
 * one round of chaos and calm; one of eight continues with `empty`.
 *
 * Faults can destroy every copy of a file. `limits.ts` lists what the oracles accept.
 */
import { initArchive } from '../../../host/archiver/commands/setup.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import type { SimMount, SimNode } from '../sim_cluster.js';
import { countBlocks } from '../sim_cluster.js';
import { Administrator } from './administrator.js';
import { Commands } from './commands.js';
import type { Fault } from './faults.js';
import { FAULTS, Faults } from './faults.js';
import type { Entry } from './history.js';
import { blocksOf, dataOf, includes, nameOf, userFiles } from './history.js';
import type { OnlyFault } from './hosts.js';
import { Hosts } from './hosts.js';
import { unhealed } from './kept.js';
import { mayBeUnreadable } from './limits.js';
import { Oracles } from './oracles.js';
import { Recovery } from './recovery.js';
import type { Violation } from './site.js';
import { Site, TUNING } from './site.js';
import { containerOf, isWhole } from './stored.js';
import { FLAGS, Workload } from './workload.js';

export interface RunOptions {
  seed: number;
  /** Instead of the subset that the seed chooses. */
  faults?: readonly Fault[] | undefined;
  /** Violations that do not count, so that a known bug does not hide others. */
  ignore?: RegExp | undefined;
  /** A short run without random faults. */
  only?: OnlyFault;
  /** Slow links cause a backlog, and faults are aimed at the agent that helps with it. */
  helping?: boolean | undefined;
  /** For `progress.ts`: the tape is a library that queues, and the first host has no drive. */
  remote?: boolean | undefined;
  trace?: ((line: string) => void) | undefined;
}

export interface RunResult {
  violations: Violation[];
  /** the classes of faults, or the profiles of the targets */
  traits: readonly string[];
  /** how often things happened */
  counts: Record<string, number>;
  /** the kinds of steps at which something was killed */
  killedAt: Set<string>;
  steps: number;
}

const CHAOS_MS = [35_000, 80_000] as const;
const SHORT_CHAOS_MS = 25_000;
/** It ends earlier, soon after the kill of a helping agent. */
const HELPING_CHAOS_MS = 60_000;
const PHASE_LIMIT_MS = 500_000;
/** What copying may take after `after` when nothing fails. The weekly rescan takes longer. */
const COPY_LIMIT_MS = 35_000;
/** The intervals of verification and audit, their delay, and the retry of a failing object. */
const REPAIR_LIMIT_MS = 240_000;
const VERIFY_ONLINE_SEC = 60;
const FOREIGN_KEY = 'c/1000.abcd.tar';
const RECORD_OR_FAILED = /hide\.(arc\.\d|srch\.arc\.failed)/;
const STATE_FAULTS: readonly Fault[] = ['xattrs', 'ledgers', 'state', 'clock', 'rebuild', 'adopt',
  'forget', 'wipe'];

class World {
  private readonly site: Site;
  private readonly workload: Workload;
  private readonly commands: Commands;
  private readonly recovery: Recovery;
  private readonly oracles: Oracles;
  private readonly faults: Faults;
  private readonly hosts: Hosts;
  private readonly admin: Administrator;
  private readonly enabled: readonly Fault[];

  constructor(private readonly options: RunOptions) {
    const site = this.site = new Site(options.seed, options.trace, options.ignore);
    const { below, pick } = site.random.setup;
    const isShort = options.only !== undefined;
    site.hasSlowLinks = options.helping === true;
    const parallel = 1 + options.seed % 3;
    const verifyOnline = options.seed % 2 === 0 ? `${VERIFY_ONLINE_SEC}s` : 'never';
    site.settings = isShort ? { after: 0, stay: 0, idle: '2s', keep: 4, parallel, verifyOnline } : {
      after: pick([0, 0, 4]), stay: pick([0, 6]), keep: pick([0, 20, 20, 60]),
      idle: pick(['0s', '8s', '20s', 'never']), parallel, verifyOnline,
    };
    // Nothing expires in these runs, which end before `empty`.
    if (!isShort && options.seed % 6 === 4) site.settings.keep = 3600;
    if (site.settings.after > 0) site.settings.maxDelay = site.settings.after + 2;
    // Few kinds in one run, because some faults hide the consequences of others.
    const chosen = FAULTS.filter(() => below(4) === 0);
    this.enabled = isShort ? [] : options.faults ?? chosen;
    const both = [site.addTarget('near'), site.addTarget('far', !isShort && below(4) === 0)];
    site.history.layout = { targets: both, one: ['far'], pin: both, rest: both };
    site.cluster.capacityBytes = pick([110, 160, 1000]) * 4096;
    this.workload = new Workload(site);
    this.commands = new Commands(site, () => this.hosts.commandEffects());
    this.recovery = new Recovery(site, this.commands);
    this.oracles = new Oracles(site, this.recovery, this.workload.requested);
    this.faults = new Faults(site, this.commands, this.workload);
    this.hosts = new Hosts(site, this.oracles, this.faults, options.only);
    this.admin = new Administrator(site, this.commands, this.recovery, this.hosts, this.workload);
  }

  async run(): Promise<RunResult> {
    const { site, hosts } = this;
    site.trace(`faults: ${this.enabled.join()}; ${JSON.stringify(site.settings)}`);
    this.oracles.attach();
    this.workload.makeDirectories();
    // Files that are older than the archive: copies and releases begin on a partial catalogue.
    if (this.options.seed % 7 === 5) await site.clock.until(this.workload.writeFiles(10));
    await site.clock.until(
      initArchive(hosts.commandEffects(), site.policy(site.history.layout)));
    site.cluster.commitAll();
    site.target('near').objects.set(FOREIGN_KEY, { bytes: Buffer.from('foreign'), state: 'warm' });
    for (const host of [0, 1]) hosts.startAgent(host);
    for (const phase of this.phases()) {
      if (this.hasFailed) break;
      await phase().catch((e: unknown) => {
        site.violate('progress', `a command failed: ${asScoutfsError(e).stack ?? ''}`);
      });
    }
    const [{ violations, counts }, { killedAt, steps }] = [site, hosts];
    return { violations, counts, traits: this.enabled, killedAt, steps };
  }

  private phases(): (() => Promise<void>)[] {
    const { enabled, options: { helping = false, only, seed } } = this;
    const firstMs = only !== undefined ? SHORT_CHAOS_MS : helping ? HELPING_CHAOS_MS : CHAOS_MS[0];
    const phases = [() => this.chaos(firstMs, enabled.filter((f) => !STATE_FAULTS.includes(f))),
      () => this.calm()];
    if (only === undefined && !helping) {
      phases.push(() => this.chaos(CHAOS_MS[1], enabled), () => this.calm());
    }
    if (!helping) phases.push(() => this.moved());
    // The last two phases find little and take a third of the time.
    if (seed % 4 < 2 && !helping) phases.push(() => this.idle());
    if (seed % (helping ? 8 : 4) === 1) phases.push(() => this.empty());
    return phases;
  }

  private get hasFailed(): boolean {
    return this.site.violations.length > 0;
  }

  private async chaos(ms: number, enabled: readonly Fault[]): Promise<void> {
    const { site, faults } = this;
    const { below, pick } = site.random.faults;
    const { workload } = site.random;
    const isRandom = this.options.only === undefined;
    site.trace('phase: chaos');
    this.hosts.hasFaults = true;
    const endMs = site.nowMs + ms;
    while (site.nowMs < Math.min(endMs, this.hosts.enoughAtMs) && !this.hasFailed) {
      this.workload.start();
      await site.clock.advance(0);
      const event = below(isRandom ? 100 : 25);
      const any = site.target(pick(site.survivors));
      if (event < 4) faults.spoilObject('near', below(4) === 0);
      else if (isRandom && event < 6) faults.disturb(site.target('near'), 3 + below(2));
      else if (isRandom && event < 8) faults.disturb(any, below(3));
      else if (isRandom && event < 10) void this.hosts.runOnce();
      for (const fault of enabled) await this.inject(fault);
      await this.pass(workload.below(workload.below(4) === 0 ? 6000 : 1200));
      await this.maybeDrill();
    }
    this.hosts.hasFaults = false;
  }

  /** Called for each user operation, of which a phase has about 60. */
  private async inject(fault: Fault): Promise<void> {
    const { site, faults, admin } = this;
    const { below, pick } = site.random.faults;
    const oneIn = { objects: 8, parts: 20, wipe: 40, rot: 7, xattrs: 15, ledgers: 25, state: 30,
      clock: 18, policy: 25, forget: 40, rebuild: 40, adopt: 15 }[fault];
    if (below(oneIn) !== 0) return;
    if (STATE_FAULTS.includes(fault)) this.oracles.isStateFaulty = true;
    const target = pick(site.survivors);
    await {
      objects: async () => {
        if (below(5) === 0) await faults.makeUnreadable(target);
        else faults.spoilObject(target, below(3) > 0);
      },
      parts: () => { faults.spoilPart(target); },
      wipe: () => {
        if (admin.isBusy || site.survivors.length < 2) return;
        const keepsMarker = below(3) === 0;
        faults.wipe(target, keepsMarker);
        if (!keepsMarker) admin.replace(target, below(40_000));
      },
      rot: () => (below(5) > 0 ? faults.rot() : admin.resolveConflicts(1)),
      xattrs: () => faults.loseXattrs(),
      ledgers: () => faults.loseLedgers(),
      state: () => { faults.loseStateFile(); },
      clock: () => { faults.jumpClock(); },
      policy: () => { admin.changePolicy(); },
      forget: () => { if (!admin.isBusy) admin.replace(target); },
      rebuild: () => admin.rebuild(),
      adopt: () => admin.dumpOrAdopt(),
    }[fault]();
  }

  /** A rebuild is expensive, so it prefers a target that has made a promise during an outage. */
  private async maybeDrill(): Promise<void> {
    const { site, site: { survivors } } = this;
    const { below, pick } = site.random.checks;
    const suspect = survivors.find((name) => this.recovery.untested.has(name) &&
      (site.outages.get(name)?.untilMs ?? 0) > site.nowMs);
    if (suspect === undefined ? below(9) > 0 : below(2) > 0) return;
    const targets = suspect === undefined && below(4) === 0 ? survivors
      : [suspect ?? pick(survivors)];
    const { problems } = await this.recovery.drill(targets);
    for (const { check, text } of problems) site.violate(check, text);
  }

  private async pass(ms: number): Promise<void> {
    const { site } = this;
    await site.clock.advance(ms);
    if (site.random.delays.below(3) === 0) site.target('far').finishThaws();
    await this.admin.proceed();
  }

  /** Lets time pass until `missing` has nothing to report. */
  private async until(missing: () => string | undefined | Promise<string | undefined>,
    check: Violation['check'] = 'progress', limitMs = PHASE_LIMIT_MS): Promise<void> {
    const { site } = this;
    const endMs = site.nowMs + limitMs;
    while (!this.hasFailed) {
      const what = await missing();
      if (what === undefined) return;
      if (site.nowMs > endMs) {
        site.violate(check, `after ${limitMs / 1000} s without faults, ${what}`);
        return;
      }
      await this.pass(3000);
    }
  }

  private async calm(): Promise<void> {
    const { site, site: { stored, hostClocks }, admin, commands } = this;
    site.trace('phase: calm');
    // Files that are never released could otherwise keep a reader waiting for space indefinitely.
    const { capacityBytes } = site.cluster;
    site.cluster.capacityBytes = 2 ** 30;
    if (hostClocks[0].offsetSec !== hostClocks[1].offsetSec) this.faults.jumpClock();
    await this.until(() => {
      if (admin.isBusy) return `a command still fails: ${admin.lastError}`;
      if (this.workload.blocked > 0) return `${this.workload.blocked} users are blocked`;
      const endMs = Math.max(this.hosts.impairedUntilMs,
        ...site.survivors.map((name) => site.outages.get(name)?.untilMs ?? 0));
      return endMs >= site.nowMs ? 'a fault continues' : undefined;
    });
    // `verify` cannot read a copy without its ledger, and only lists it as unknown.
    if ([...stored.objects.values()].some((object) => object.isConfirmed && !object.isDeleted &&
      !isWhole(object) && site.lostLedgers.has(containerOf(object.key)))) {
      await commands.restoreLedgers();
    }
    // Waiting for the agents' own verification takes long.
    if (this.options.seed % 4 === 3) await this.awaitRepairs();
    if (stored.hasFaults) {
      await this.until(() => commands.verify().then(
        (isComplete) => (isComplete ? undefined : 'verify cannot reach a copy'),
        (e: unknown) => `verify fails: ${asScoutfsError(e).message}`));
    }
    if (stored.hasFaults || site.lostBeforeBase.size > 0) {
      await this.readAll(site.history.files.filter((file) => mayBeUnreadable(site, dataOf(file))));
    }
    await this.resolveConflicts();
    await this.until(() => this.uncopied() ?? this.unserved());
    await this.awaitRepairs();
    await this.settleCatalogue();
    site.cluster.capacityBytes = capacityBytes;
  }

  /** Bounds the time for which a single fault excuses anything (limits 1 to 3). */
  private awaitRepairs(): Promise<void> {
    const { site } = this;
    return this.until(() => {
      const name = site.stored.parts.unrepaired(site.survivors);
      return name === undefined ? unhealed(site) : `${name} still lacks a catalogue part`;
    }, 'progress', REPAIR_LIMIT_MS);
  }

  /** Each file reads back as it was written, or `status` names it; it is then deleted. */
  private async readAll(entries: readonly (Entry & { node: SimNode })[]): Promise<void> {
    const { site } = this;
    const failed: Entry[] = [];
    let unread = entries.length;
    for (const entry of entries) {
      const mount = site.random.checks.pick(site.mounts);
      mount.read(site.cluster.pathsOf(entry.node.ino)[0] ?? '').then(() => {
        const { good, rotten } = dataOf(entry);
        if (includes([...good, ...rotten], blocksOf(entry.node))) return;
        site.violate('read', `${nameOf(entry)} reads back differently`);
      }, () => failed.push(entry)).finally(() => unread--);
    }
    await this.until(() => (unread > 0 ? `${unread} files cannot be read` : undefined));
    for (const entry of failed) {
      const { ino } = entry.node as SimNode;
      await this.until(async () => {
        const { failed: { examples } } = await this.commands.status();
        const isNamed = examples.some((example) => example.ino === ino) ||
          countBlocks(entry.node as SimNode, 'offline') === 0;
        return isNamed ? undefined : `status does not name the unreadable file ${nameOf(entry)}`;
      }, 'report', COPY_LIMIT_MS);
      site.count('lost files');
      this.admin.remove(ino);
    }
  }

  /** Every file whose bytes have changed on the data device must be reported. */
  private async resolveConflicts(): Promise<void> {
    const { site, site: { history }, commands } = this;
    const corrupt = (): typeof history.files =>
      history.files.filter((entry) => !includes(dataOf(entry).good, blocksOf(entry.node)));
    // What counts for a released file is what a reader gets.
    await this.readAll(corrupt());
    if (site.settings.verifyOnline === 'never' && corrupt().length > 0) {
      await commands.verifyOnline(history.files.map(({ node }) => node.ino));
    }
    await this.until(async () => {
      const files = corrupt();
      const reported = files.length === 0 ? [] : await commands.conflicts();
      const entry = files.find(({ node }) => !reported.includes(node.ino));
      return entry && `status does not name the corrupt file ${nameOf(entry)}`;
    }, 'rot', 3 * VERIFY_ONLINE_SEC * 1000);
    await this.until(async () => (await this.admin.resolveConflicts(Infinity) ? undefined
      : `resolve fails: ${this.admin.lastError}`), 'rot');
    await this.readAll(corrupt());
    const [left] = corrupt();
    if (left !== undefined) site.violate('rot', `${nameOf(left)} is corrupt after resolve`);
  }

  /** A file that lacks an intact copy on a target of its rule. */
  private uncopied(): string | undefined {
    const { history, stored } = this.site;
    for (const entry of history.files) {
      const lacking = history.placement(entry).copies
        .filter((name) => !dataOf(entry).good.some((blocks) => stored.has(name, blocks)));
      if (lacking.length > 0) return `${nameOf(entry)} has no copy on ${lacking.join()}`;
    }
    return undefined;
  }

  private unserved(): string | undefined {
    // Bit 2 stays after a request that failed because no copy was intact.
    const entry = this.site.history.files
      .find(({ node }) => (Number(node.xattrs.get(FLAGS) ?? 8) & ~2) !== 8);
    return entry && `${nameOf(entry)} has the flags ${String(entry.node.xattrs.get(FLAGS))}`;
  }

  /** Waits for `ls` and the catalogue. From then on every target owes all files of its rules. */
  private async settleCatalogue(): Promise<void> {
    const { site, site: { history, stored }, commands } = this;
    await this.until(async () => {
      const files = history.files.filter(({ node }) => blocksOf(node).length > 0);
      const rows = await commands.ls(files.map(({ node }) => node.ino));
      const entry = files.find((each, i) =>
        history.placement(each).copies.some((name) => rows[i]?.includes(name) !== true));
      return entry && `ls does not show ${nameOf(entry)} as copied`;
    });
    site.cluster.commitAll();
    const seq = site.cluster.committedSeq;
    await this.until(async () => {
      const { coveredSeq, deferred } = await commands.catalogue();
      return coveredSeq < seq || deferred > 0 ? 'status shows no new catalogue part' : undefined;
    });
    await this.until(() => this.oracles.records.uncatalogued(), 'recovery', COPY_LIMIT_MS);
    if (this.hasFailed) return;
    // The keeper fills the targets that have missed a part within its next interval.
    const isLagging = site.survivors
      .some((name) => site.survivors.some((other) => stored.parts.hasMissedPartOf(name, other)));
    if (stored.hasFaults || site.outages.size > 0 || isLagging) {
      await this.pass(TUNING.catalogueMs + 5000);
    }
    this.recovery.dropDestroyedPromises();
    stored.forgetFaults();
    site.lostBeforeBase.clear();
    this.recovery.noteSettled();
    for (const name of site.survivors) {
      const { result, problems } = await this.recovery.drill([name]);
      for (const { check, text } of problems) site.violate(check, text);
      const hasAll = history.files.every((entry) => history.placement(entry).copies.includes(name));
      // A crash during an overwrite leaves a conflict, which an agent can find at any time.
      if (!hasAll || result?.status === 0) continue;
      const conflicts = (await commands.conflicts()).flatMap((ino) => site.cluster.pathsOf(ino));
      if (result?.named[0] !== undefined && result.named.every((p) => conflicts.includes(p))) continue;
      site.violate('report', `rebuild from ${name} fails`);
    }
  }

  private async moved(): Promise<void> {
    const { site } = this;
    site.trace('phase: moved');
    site.cluster.capacityBytes = 2 ** 30;
    const { pick } = site.random.workload;
    this.workload.swapDirectories(pick(['tmp', 'one']), pick(['c', 'a/b']));
    site.cluster.commitAll();
    const { uncopied, targets } = await this.commands.status();
    const lacking = this.uncopied();
    const isQuiet = uncopied.files === 0 && targets.every((target) => target.missingCopies === 0);
    if (lacking !== undefined && isQuiet) {
      site.violate('placement', `status shows nothing to copy after a rename, but ${lacking}`);
    }
    // A copy from a cold target waits for its restore.
    if (site.target('far').cold) await this.until(() => this.uncopied());
    const limitMs = site.settings.after * 1000 + COPY_LIMIT_MS;
    await this.until(() => this.uncopied(), 'placement', limitMs);
  }

  private async idle(): Promise<void> {
    const { site, site: { history }, oracles } = this;
    site.trace('phase: idle');
    const releasable = history.files.filter((entry) => history.placement(entry).isReleasable);
    if (site.settings.idle !== 'never') {
      await this.until(() => {
        // A partly offline file that fallocate has grown cannot get a record of its new version.
        const entry = releasable.find(({ node }) => (countBlocks(node, 'offline') === 0 ||
          [...node.xattrs.keys()].some((n) => n.split('.')[3] === String(node.dataVersion))) &&
          [...node.blocks.values()].some((b) => b.state === 'online' && b.bytes.some(Boolean)));
        return entry && `${nameOf(entry)} is not released`;
      });
    }
    // Files whose copying is complete: one record, of their version, and no failure mark.
    const settled = releasable.filter(({ node }) => countBlocks(node, 'offline') > 0 &&
      !this.workload.requested.has(node.uid) && `scoutfs.hide.arc.${node.dataVersion}` ===
      [...node.xattrs.keys()].filter((name) => RECORD_OR_FAILED.test(name)).join())
      .map(({ node }) => ({ node, ctimeNs: node.ctimeNs }));
    oracles.copiedTwice.clear();
    const { below } = site.random.faults;
    for (let count = 0; count < 3; count++) this.faults.spoilObject('near', below(4) === 0);
    await this.readAll(history.files);
    await this.pass(20_000);
    for (const { node, ctimeNs } of settled) {
      if (history.of(node).node === null || oracles.isExcused(node) ||
        oracles.copiedTwice.has(node.uid)) continue;
      site.count('ctimes compared');
      if (node.ctimeNs !== ctimeNs) site.violate('ctime', `${nameOf(history.of(node))} changed`);
    }
  }

  private async empty(): Promise<void> {
    const { site, site: { cluster, counts } } = this;
    site.trace('phase: empty');
    for (const { node } of userFiles(cluster)) {
      for (const path of cluster.pathsOf(node.ino)) (site.mounts[0] as SimMount).unlink(path);
    }
    site.history.observe(cluster);
    await this.until(() => {
      const ledger = [...cluster.nodes.keys()].map((ino) => cluster.pathsOf(ino)[0] ?? '')
        .find((path) => /containers\/..\//.test(path));
      return ledger && `${ledger} is not removed`;
    });
    // A kill between two facts, or an upload that outlasts its ledger, leaves an unknown object.
    const left = site.survivors.flatMap((name) => [...site.target(name).objects.keys()])
      .filter((key) => key.startsWith('c/') && key !== FOREIGN_KEY);
    site.count('leaked objects', left.length);
    const faults = ['killed agent', 'killed daemon', 'killed target', 'stalls', 'once']
      .reduce((sum, name) => sum + (counts[name] ?? 0), site.outages.size);
    if (left.length > 3 * faults && !this.oracles.isStateFaulty && !this.hasFailed) {
      site.violate('progress', `objects are left: ${left.join()}`);
    }
  }
}

export function simulate(options: RunOptions): Promise<RunResult> {
  return new World(options).run();
}
