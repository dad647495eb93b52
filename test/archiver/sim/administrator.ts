/**
 * What the administrator does in the simulation, following the manual: policy changes, the
 * replacement and retirement of targets, and the recovery of the volume.
 *
 * A task is a list of commands. One that fails is tried again later, and the next one waits for it.
 */
import { asScoutfsError } from '../../../host/observe/errors.js';
import type { SimCluster, SimMount, SimNode } from '../sim_cluster.js';
import { countBlocks } from '../sim_cluster.js';
import type { Commands, Recovered } from './commands.js';
import type { Data, Entry, Layout } from './history.js';
import { blocksOf, dataOf, includes, nameOf, since, userFiles, userNodes } from './history.js';
import type { Hosts } from './hosts.js';
import { checkForgotten, checkReleasedFiles } from './kept.js';
import { RECORD, mayBeUnlocated, mayBeUnreadable } from './limits.js';
import type { Recovery } from './recovery.js';
import type { Site } from './site.js';
import { restricted } from './site.js';
import type { Stream } from './streams.js';
import type { Workload } from './workload.js';

const RETRY_MS = 5000;
const TARGETS_MAX = 3;
/** After so many refusals, the administrator gives up the history on a target that leaves. */
const REFUSALS_MAX = 12;

interface Dump {
  cluster: SimCluster;
  layout: Layout;
  /** The files that had a copy. */
  archived: { entry: Entry; data: Data }[];
}

const hasRecord = ({ xattrs }: SimNode): boolean => [...xattrs.keys()].some((n) => RECORD.test(n));

export class Administrator {
  /** Why the first pending command has failed. */
  lastError = '';
  private pending: (() => Promise<unknown>)[] = [];
  private retryAtMs = 0;
  /** Contents for which `resolve --keep copy` was tried, and those whose kept copy is lost. */
  private readonly reverted = new WeakSet<Data>();
  private readonly lostCopies = new WeakSet<Data>();
  private dump: Dump | null = null;
  /** The files that a roll-forward has restored online. Like new files, they need a new copy. */
  private restored = new Set<bigint>();

  constructor(private readonly site: Site, private readonly commands: Commands,
    private readonly recovery: Recovery, private readonly hosts: Hosts,
    private readonly workload: Workload) {}

  private get random(): Stream {
    return this.site.random.faults;
  }

  get isBusy(): boolean {
    return this.pending.length > 0;
  }

  /** Runs the next pending command, if it is due. */
  async proceed(): Promise<void> {
    const { site, pending: [command] } = this;
    if (command === undefined || site.nowMs < this.retryAtMs) return;
    try {
      await command();
      this.pending.shift();
    } catch (e) {
      this.lastError = asScoutfsError(e).message;
      site.trace(`admin: ${this.lastError}`);
    }
    this.retryAtMs = site.nowMs + RETRY_MS;
  }

  /** Adds a target, or gives one rule other targets. */
  changePolicy(): void {
    const { site } = this;
    if (this.isBusy) return;
    const { layout, layout: { targets } } = site.history;
    if (targets.length < TARGETS_MAX && this.random.below(2) === 0) {
      const name = this.newTarget();
      this.setPolicy({ ...layout, targets: [...targets, name], rest: [...layout.rest, name] });
    } else {
      const copies = [...new Set([this.random.pick(targets), this.random.pick(targets)])];
      this.setPolicy({ ...layout, [this.random.pick(['one', 'pin', 'rest'])]: copies });
    }
  }

  /** Puts a new target in the place of one that is wiped or is to be retired. */
  replace(old: string, delayMs = 0): void {
    const { site, site: { history: { layout } } } = this;
    const name = this.newTarget();
    const swap = (names: string[]): string[] => names.map((each) => (each === old ? name : each));
    const next = { one: swap(layout.one), pin: swap(layout.pin), rest: swap(layout.rest) };
    this.retryAtMs = site.nowMs + delayMs;
    this.setPolicy({ ...next, targets: [...layout.targets, name] });
    let refusals = 0;
    // Even with --confirm, the last copy of a released file must not go.
    const isHasty = site.isWiped(old) || this.random.below(2) === 0;
    const confirms = (): boolean => isHasty || refusals >= REFUSALS_MAX;
    const refused = async (e: unknown): Promise<never> => {
      // As the message advises.
      const isBusy = asScoutfsError(e).message.includes('the last copy');
      if (++refusals % 3 === 0 && isBusy) await this.stageOrDelete(old);
      throw e;
    };
    this.pending.push(async () => {
      await this.commands.forget(old, confirms()).catch(refused);
      checkReleasedFiles(site, old, confirms());
      if (confirms()) site.givenUp.add(old);
      else checkForgotten(site, old);
      site.trace(`admin: forgot ${old}`);
      site.forgotten.add(old);
      site.history.noteForgotten(old);
      site.count('forgotten targets');
    });
    this.setPolicy({ ...next, targets: swap(layout.targets) }, refused, confirms);
  }

  /** The volume is lost, and perhaps all targets but one. */
  async rebuild(): Promise<void> {
    const { site, site: { history, stored } } = this;
    const intact = site.survivors.filter((name) => !stored.parts.isLost([name]));
    if (intact.length === 0) return;
    const targets = this.random.below(2) === 0 ? site.survivors : [this.random.pick(intact)];
    const { result, problems } = await this.recovery.drill(targets);
    for (const { check, text } of problems) site.violate(check, text);
    if (result === null) return;
    site.trace(`admin: continues on the volume that was rebuilt from ${targets.join()}`);
    site.count('rebuilds');
    history.layout = restricted(history.layout, targets);
    this.continueOn(result, true);
  }

  /** Dumps the metadata. The next call loses the volume, loads that dump and adopts the archive. */
  async dumpOrAdopt(): Promise<void> {
    const { site, site: { history, stored }, dump } = this;
    if (this.isBusy) return;
    if (dump?.layout !== history.layout) {
      site.cluster.commitAll();
      site.trace('admin: dumps the metadata');
      const archived = history.files.filter((entry) => history.placement(entry).copies
        .some((name) => dataOf(entry).archivedOn.has(name)) &&
        (hasRecord(entry.node) || !this.restored.has(entry.node.ino)))
        .map((entry) => ({ entry, data: dataOf(entry) }));
      this.dump = { cluster: site.cluster.clone(), layout: history.layout, archived };
      return;
    }
    const rollForward = this.random.below(3) > 0;
    const result = await this.commands.adopt(dump.cluster, rollForward);
    if (typeof result === 'string') {
      if (stored.parts.isLost(site.allTargets, site.survivors)) return;
      site.violate('recovery', `adopt refuses: ${result}`);
      return;
    }
    site.trace(`admin: adopt exits ${result.status} and names ${JSON.stringify(result.named)}`);
    site.count(rollForward ? 'roll-forwards' : 'adoptions');
    const problems = rollForward ? this.recovery.checkRolledForward(result)
      : this.recovery.checkAdopted(result, this.unexpired(dump));
    for (const { check, text } of problems) site.violate(check, text);
    this.continueOn(result, false);
    this.restored = new Set(userFiles(result.cluster).flatMap(({ node }) =>
      (hasRecord(node) || dump.cluster.nodes.has(node.ino) ? [] : node.ino)));
    // Limit 6: such a file is online without references, and under this rule it gets no new copy.
    for (const entry of history.files.filter(({ node }) => this.restored.has(node.ino))) {
      if (history.placement(entry).copies.length === 0) dataOf(entry).unreferencedMs ??= site.nowMs;
    }
    // The adopted volume must be recoverable before an agent has run.
    for (const { check, text } of (await this.recovery.drill(site.survivors)).problems) {
      site.violate(check, text);
    }
  }

  /** Resolves some of the conflicts that `status` shows. @returns whether it shows none */
  async resolveConflicts(count: number): Promise<boolean> {
    const { site, site: { history } } = this;
    const inos = await this.commands.conflicts().catch(() => null);
    for (const ino of inos?.slice(0, count) ?? []) {
      const node = site.cluster.nodes.get(ino);
      if (node === undefined) continue;
      const entry = history.of(node);
      const data = dataOf(entry);
      const canRevert = data.rotten.length > 0 && !this.lostCopies.has(data);
      const side = canRevert && (this.reverted.has(data) || this.random.below(3) > 0) ? 'copy' : 'disk';
      site.trace(`admin: resolves ${nameOf(entry)}, keeping the ${side}`);
      if (side === 'copy') this.reverted.add(data);
      else if (!includes(data.good, blocksOf(node))) history.noteResolved(node);
      await this.commands.resolve(ino, side).then((isEnded) => {
        site.count(`kept ${side}`);
        // The copy of an earlier conflict can only be saved elsewhere.
        if (!isEnded) this.lostCopies.add(data);
      }, async (e: unknown) => {
        this.lastError = `${nameOf(entry)}: ${asScoutfsError(e).message}`;
        site.trace(`admin: ${this.lastError}`);
        if (this.lastError.endsWith('first, or delete it')) this.remove(ino);
        // Likewise after fallocate, which counts as a write.
        const isGrown = asScoutfsError(e).errno === 'EINVAL' && data.dataVersions.size > 1;
        if (isGrown || mayBeUnreadable(site, data) || site.corruptedWithoutCopy.has(data)) {
          this.lostCopies.add(data);
        } else if (asScoutfsError(e).errno === 'EINVAL') {
          // The conflict is an earlier one, and no agent has found the present corruption yet.
          await this.commands.verifyOnline([ino]).catch(() => undefined);
        }
      });
    }
    return inos?.length === 0;
  }

  /** Deletes a file that has been reported as lost. */
  remove(ino: bigint): void {
    const { site } = this;
    for (const path of site.cluster.pathsOf(ino)) site.mounts[0]?.unlink(path);
    site.mounts[0]?.commit();
    site.history.observe(site.cluster);
  }

  /** The files of a dump whose contents are within `keep`, however old the dump is. */
  private unexpired({ archived }: Dump): Entry[] {
    const { site } = this;
    return archived.filter(({ entry, data }) =>
      since(entry.versions, site.nowMs - site.keepMs).some((version) => version.data === data) &&
      ![...data.good, ...data.rotten].some((blocks) => mayBeUnlocated(site, blocks) ||
        site.stored.isLost(site.allTargets, blocks, site.survivors))).map(({ entry }) => entry);
  }

  /** Until then a rebuilt volume only stages, or deletes nothing that it has inherited. */
  private planTakeover(isRebuilt: boolean): void {
    const { site } = this;
    site.inherited = new Set((isRebuilt ? [...site.targets] : []).flatMap(([name, { objects }]) =>
      [...objects.keys()].map((key) => `${name}:${key}`)));
    // Sometimes after the lease of the lost volume has ended.
    this.retryAtMs =
      site.nowMs + this.random.pick([0, 0, 0, 10_000, 10_000, isRebuilt ? 140_000 : 30_000]);
    this.pending.push(async () => {
      site.inherited.clear();
      await this.commands.takeover().catch(async (e: unknown) => {
        // As the message advises. Only the lost entries show that a rebuild has seen such a part.
        const isUnseen = asScoutfsError(e).message.includes('has never seen');
        if (isUnseen && site.hasLostPartEntries) await this.commands.restoreLedgers();
        throw e;
      });
      site.trace('admin: takeover');
      site.count('takeovers');
    });
  }

  private continueOn({ cluster, staged, older, targets }: Recovered, isRebuilt: boolean): void {
    const { site, site: { history } } = this;
    [this.pending, this.dump] = [[], null];
    if (isRebuilt) site.hasLostPartEntries = false;
    this.hosts.replaceVolume(cluster);
    const checks = this.hosts.publish(targets);
    site.isTrial = isRebuilt;
    this.planTakeover(isRebuilt);
    const uids = new Set([0]);
    const rank = ({ path }: { path: string }): number => Number(older.includes(path));
    for (const { node } of userNodes(cluster).sort((a, b) => rank(a) - rank(b))) {
      // lost+found is new, and an earlier version can come back beside its renamed inode.
      const isRequested = this.workload.requested.has(node.uid);
      if (uids.has(node.uid)) (site.mounts[0] as SimMount).dirty(node.ino).uid = history.newUid();
      if (isRequested) this.workload.requested.add(node.uid);
      uids.add(node.uid);
      const read = staged.nodes.get(node.ino);
      if (read === undefined || countBlocks(read, 'offline') > 0) {
        for (const path of cluster.pathsOf(node.ino)) site.mounts[0]?.unlink(path);
        continue;
      }
      // The model's offline blocks remember their bytes.
      for (const [nr, { state }] of node.blocks) {
        node.blocks.set(nr, { bytes: read.blocks.get(nr)?.bytes as Buffer, state });
      }
    }
    // Limit 1: the lost volume has written objects after its last catalogue part.
    const facts = new Set([...cluster.nodes.values()].flatMap(({ xattrs }) => [...xattrs.keys()]));
    for (const [name, object] of site.stored.objects) {
      object.isConfirmed &&= facts.has(`scoutfs.hide.arc.copy.${name}`) ||
        site.stored.parts.knows(site.survivors, name);
      object.failedMs = Infinity;
    }
    site.rebuiltSeq = isRebuilt ? cluster.committedSeq : null;
    site.journalLostMs = site.nowMs;
    site.noteLostParts();
    history.observe(cluster, true);
    for (const check of checks) check();
    this.recovery.noteNewVolume(cluster, isRebuilt);
    this.workload.makeDirectories();
    cluster.commitAll();
  }

  private async stageOrDelete(old: string): Promise<void> {
    const { site } = this;
    await this.resolveConflicts(Infinity);
    for (const entry of site.history.files) {
      if (countBlocks(entry.node, 'offline') === 0) continue;
      if (mayBeUnreadable(site, dataOf(entry))) {
        site.trace(`admin: deletes ${nameOf(entry)}, which was lost with ${old}`);
        this.remove(entry.node.ino);
      } else {
        this.workload.startRead(site.cluster.pathsOf(entry.node.ino)[0] ?? '');
      }
    }
  }

  private newTarget(): string {
    return this.site.addTarget(`new${this.site.targets.size}`);
  }

  private setPolicy(layout: Layout, refused?: (e: unknown) => Promise<never>,
    confirms = (): boolean => false): void {
    this.pending.push(async () => {
      const { history, stored } = this.site;
      const leaving = history.layout.targets.filter((name) => !layout.targets.includes(name));
      await this.commands.policy(layout, confirms()).catch(refused);
      const failed = leaving.filter((name) => stored.parts.isLost([name]) ||
        (this.site.outages.get(name)?.untilMs ?? -1) >= this.site.nowMs);
      // Limit 3: a failed target that has left may have been the only one to accept some parts.
      for (const name of layout.targets) {
        if (failed.some((other) => stored.parts.hasMissedPartOf(name, other))) {
          stored.parts.soleWriters.add(name);
        }
      }
      // --confirm gives up the parts that the others have missed, or have had spoiled since.
      this.site.hasLostParts ||= confirms() && failed.some((other) =>
        layout.targets.every((name) => stored.parts.hasMissedPartOf(name, other)));
      if (confirms() && failed.length > 0) this.site.noteLostParts();
      this.site.trace(`admin: policy ${JSON.stringify(layout)}`);
      this.site.count('policy changes');
    });
  }
}
