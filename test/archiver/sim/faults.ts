/**
 * The faults that destroy something: on targets, on the data device, in the manager's state and in
 * the clocks. Each tells the history or the stored data what it has hit, and nothing else.
 */
import { basename } from 'node:path';
import type { MemoryTarget } from '../memory_target.js';
import { flipped } from '../memory_target.js';
import type { SimCluster, SimMount, SimNode } from '../sim_cluster.js';
import { countBlocks } from '../sim_cluster.js';
import type { Commands } from './commands.js';
import type { Blocks } from './history.js';
import { BLOCK, blocksOf, dataOf, nameOf, userFiles } from './history.js';
import type { Site } from './site.js';
import { containerOf, isWhole, nameOfObject } from './stored.js';
import type { Stream } from './streams.js';
import type { Workload } from './workload.js';

/** A run has kills, stalls, outages and corruption on one target, and a random subset of these. */
export const FAULTS = ['objects', 'parts', 'wipe', 'rot', 'xattrs', 'ledgers', 'state', 'clock',
  'policy', 'forget', 'rebuild', 'adopt'] as const;
export type Fault = (typeof FAULTS)[number];

const YEAR_SEC = 365 * 86_400;
const STATE_FILES = ['state', 'agents', 'catalogue', 'children', 'parts', 'places', 'journal'];
const UNREADABLE_MS = 60_000;

export function isOpenInAgent(cluster: SimCluster, ino: bigint): boolean {
  return [...cluster.mounts].some((mount) => mount.isUp && [...mount.processes].some((process) =>
    [...process.openInodes].some((open) => open.ino === ino)));
}

export class Faults {
  constructor(private readonly site: Site, private readonly commands: Commands,
    private readonly workload: Workload) {}

  private get random(): Stream {
    return this.site.random.faults;
  }

  /**
   * Makes a target fail for some time: down, unmounted, full or unwritable for one host, or with
   * wrong bytes in or out.
   */
  disturb(target: MemoryTarget, how: number): void {
    const { site } = this;
    if (site.isWiped(target.name) || (site.outages.get(target.name)?.untilMs ?? -1) >= site.nowMs) {
      return;
    }
    const ms = 1000 + this.random.below(this.random.below(4) === 0 ? 45_000 : 20_000);
    site.trace(`fault: disturb ${target.name} ${how} for ${ms} ms`);
    site.outages.set(target.name,
      { fromMs: how < 2 ? site.nowMs : Infinity, untilMs: site.nowMs + ms });
    if (how === 0) target.failing = 'down';
    else if (how === 1) target.unmounted = true;
    else if (how === 2 && ms % 2 === 0) site.cutOff.set(target.name, this.random.below(2));
    else if (how === 2) target.capacityBytes = 0;
    else if (how === 3) target.corruptPuts = true;
    else target.corruptGets = true;
    if (how === 4) site.stored.wrongBytesUntilMs.set(target.name, site.nowMs + ms);
    site.clock.after(ms, () => {
      site.cutOff.delete(target.name);
      Object.assign(target, { failing: null, unmounted: false, capacityBytes: Infinity,
        corruptPuts: false, corruptGets: false });
    });
  }

  /** Corrupts or removes a container, preferably one with a file's data, and may read that file. */
  spoilObject(name: string, mustRemove: boolean): void {
    const { site, site: { stored }, random: { below } } = this;
    // Limit 2: nothing would find the corruption of a cold object.
    const isRemoved = mustRemove || site.target(name).cold;
    const present = [...stored.objects.values()].filter((o) =>
      o.target.name === name && o.isConfirmed && o.target.objects.has(o.key));
    const files = userFiles(site.cluster);
    const file = files[below(files.length + 2)];
    const id = file && this.random.pick(blocksOf(file.node));
    const victim = id === undefined ? present[below(present.length)]
      : present.findLast((o) => o.members.some((member) => member.blocks.includes(id)));
    if (victim === undefined || victim.target.unmounted) return;
    site.trace(`fault: ${isRemoved ? 'remove' : 'corrupt'} ${name}:${victim.key}`);
    site.count('spoiled objects');
    if (file !== undefined && below(2) > 0) this.workload.startRead(file.path);
    if (isRemoved) stored.lose(victim.target, victim.key, site.nowMs);
    for (const member of victim.members.filter(() => !isRemoved && below(4) > 0)) {
      stored.corrupt(victim, member, site.hasPieces ? below(member.length) : 0);
    }
  }

  /** As in an object store that has lost a block: HEAD succeeds, and GET fails for some time. */
  async makeUnreadable(name: string): Promise<void> {
    const { site, site: { stored } } = this;
    const online = userFiles(site.cluster).filter(({ node }) => countBlocks(node, 'online') > 0)
      .flatMap(({ node }) => blocksOf(node));
    const victim = [...stored.objects.values()].findLast((o) => o.target.name === name &&
      o.isConfirmed && isWhole(o) && o.members.some((m) => online.includes(m.blocks[0] ?? '')));
    if (victim === undefined || victim.target.cold || victim.target.unmounted) return;
    site.trace(`fault: ${nameOfObject(victim)} is unreadable`);
    site.count('unreadable objects');
    victim.unreadableUntilMs = site.nowMs + UNREADABLE_MS;
    for (const member of victim.members) stored.corrupt(victim, member);
    await this.commands.verify().catch(() => false);
  }

  spoilPart(name: string): void {
    const { site } = this;
    const target = site.target(name);
    const keys = [...target.objects.keys()].filter((key) => key.startsWith('n/0'));
    const key = keys.at(-1 - this.random.below(6));
    if (key === undefined || target.unmounted) return;
    site.trace(`fault: spoil ${name}:${key}`);
    site.count('spoiled parts');
    site.stored.parts.noteFault(name, key);
    if (this.random.below(2) === 0) target.objects.delete(key);
    else target.corrupt(key, site.formOf(name).encrypt ? this.anyOffset(target, key) : 100);
    site.noteLostParts();
  }

  /** Removes all objects of a target. Without its marker it is down for good. */
  wipe(name: string, keepsMarker: boolean): void {
    const { site } = this;
    const target = site.target(name);
    site.trace(`fault: wipe ${name}${keepsMarker ? ', except its marker' : ''}`);
    site.count('wipes');
    for (const key of [...target.objects.keys()]) {
      if (!keepsMarker || key.includes('/')) site.stored.lose(target, key, site.nowMs);
    }
    if (!keepsMarker) site.outages.set(name, { fromMs: site.nowMs, untilMs: Infinity });
    site.noteLostParts();
  }

  /** Flips a bit on the data device. STAGE by a file's owner has the same effect. */
  async rot(): Promise<void> {
    const { site, site: { history } } = this;
    const files = history.files.filter(({ node }) => countBlocks(node, 'online') > 0);
    const entry = files[this.random.below(files.length)];
    if (entry === undefined) return;
    const [data, { ino }] = [dataOf(entry), entry.node];
    const [copies] = await this.commands.ls([ino]).catch(() => []);
    site.cluster.commitAll();
    const node = site.cluster.nodes.get(ino);
    if (copies === undefined || node === undefined || dataOf(entry) !== data) return;
    for (const target of copies) data.archivedOn.add(target);
    if (copies.length > 0) data.isUnrecorded = false;
    const [nr, block] = this.random.pick([...node.blocks]) as [number, { bytes: Buffer; state: string }];
    if (block.state !== 'online' || isOpenInAgent(site.cluster, node.ino)) return;
    site.trace(`fault: rot in block ${nr} of ${nameOf(entry)}, copies on [${copies.join()}]`);
    site.count('rot');
    const isGivenUp = [...site.forgotten].some((name) => site.givenUp.has(name) ||
      site.stored.hasFault([name], blocksOf(node)) ||
      history.placements(entry, data.writtenMs).some((rule) => rule.copies.length === 0));
    if (copies.length === 0 && isGivenUp && data.rotten.length === 0) {
      site.corruptedWithoutCopy.add(data);
    }
    const at = this.random.below(Math.min(BLOCK, node.size - nr * BLOCK));
    node.blocks.set(nr, { bytes: flipped(block.bytes, at), state: 'online' });
    history.noteRot(node);
  }

  /** A loss that `repair` has not noticed, so the inode does not move in the index. */
  async loseXattrs(): Promise<void> {
    const { site } = this;
    const hasBase = await this.hasBase();
    site.cluster.commitAll();
    const files = userFiles(site.cluster);
    const released = files.filter(({ node }) => countBlocks(node, 'offline') > 0);
    const file = released[this.random.below(released.length + 1)] ?? files[this.random.below(files.length)];
    if (file === undefined) return;
    const pattern = this.random.pick([/\.arc\./, /\.arc\./, /hide\.arc\./, /\.totl\./]);
    site.trace(`fault: ${nameOf(site.history.of(file.node))} loses ${pattern.source}`);
    site.count('lost xattrs');
    if (pattern.test('scoutfs.hide.arc.1')) {
      const { good, rotten } = dataOf(site.history.of(file.node));
      this.noteLostLocation(`uid ${file.node.uid}`, [...good, ...rotten].flat(), hasBase);
      if (countBlocks(file.node, 'offline') === 0) site.history.noteLostRecord(file.node);
    }
    if (pattern.test('scoutfs.hide.srch.totl.arc.1')) {
      dataOf(site.history.of(file.node)).unreferencedMs ??= site.nowMs;
    }
    dropXattrs(file.node, pattern);
  }

  async loseLedgers(): Promise<void> {
    const { site } = this;
    const hasBase = await this.hasBase();
    const paths = [...site.cluster.nodes.keys()].map((ino) => site.cluster.pathsOf(ino)[0] ?? '')
      .filter((path) => /containers\/..\//.test(path));
    const isAll = this.random.below(4) === 0;
    for (const path of paths.filter(() => isAll || this.random.below(5) === 0)) {
      this.loseFile(path);
      const container = `c/${basename(path)}`;
      const objects =
        [...site.stored.objects.values()].filter(({ key }) => containerOf(key) === container);
      const blocks = objects.flatMap(({ members }) => members.flatMap((member) => member.blocks));
      const isCatalogued = objects.some((object) => site.survivors.includes(object.target.name) &&
        site.stored.parts.knows(site.survivors, nameOfObject(object), { withInterim: true }));
      site.lostLedgers.add(container);
      this.noteLostLocation(container, blocks, hasBase || isCatalogued);
      for (const id of isCatalogued ? [] : blocks) site.uncatalogued.add(id);
    }
    site.count('lost ledgers');
  }

  loseStateFile(): void {
    const name = this.random.pick(STATE_FILES);
    this.loseFile(`.scoutfs-archive/${name}`);
    if (name === 'parts') this.site.hasLostPartEntries = true;
    if (name === 'journal') this.site.journalLostMs = this.site.nowMs;
    this.site.count('lost state files');
  }

  /** Sets the wall clock of one host or of both, or corrects them. */
  jumpClock(): void {
    const { site, site: { hostClocks } } = this;
    const isWrong = hostClocks.some((clock) => clock.offsetSec !== 0);
    const offsetSec = isWrong ? 0 : this.random.pick([YEAR_SEC, YEAR_SEC, 90, -90, -YEAR_SEC]);
    const clocks = isWrong || this.random.below(3) > 0 ? hostClocks : [this.random.pick(hostClocks)];
    for (const clock of clocks) clock.offsetSec = offsetSec;
    site.trace(`fault: clock offsets ${hostClocks.map((clock) => clock.offsetSec).join()}`);
    site.count('clock jumps');
  }

  /** In the stanzas of an age file, or anywhere. */
  private anyOffset(target: MemoryTarget, key: string): number {
    return this.random.below(this.random.pick([700, target.objects.get(key)?.bytes.length ?? 1]));
  }

  private async hasBase(): Promise<boolean> {
    const { rebuiltSeq } = this.site;
    return rebuiltSeq === null ||
      await this.commands.catalogue().then((c) => c.coveredSeq >= rebuiltSeq, () => false);
  }

  /** Limit 1: only the catalogue has it now, and a rebuilt volume has none before its base. */
  private noteLostLocation(what: string, blocks: Blocks, hasBase: boolean): void {
    const { site } = this;
    site.lostLocations.set(what, [...site.lostLocations.get(what) ?? [], ...blocks]);
    for (const id of hasBase ? [] : blocks) site.lostBeforeBase.add(id);
  }

  /** Removes a file of the manager, or only its xattrs. */
  private loseFile(path: string): void {
    const { site } = this;
    const mount = site.mounts[0] as SimMount;
    site.cluster.commitAll();
    const node = mount.lookup(path);
    if (node === undefined) return;
    const isUnlinked = this.random.below(2) === 0;
    site.trace(`fault: lose ${isUnlinked ? '' : 'the xattrs of '}${path}`);
    if (isUnlinked) mount.unlink(path);
    else dropXattrs(node, /^/);
    mount.commit();
  }
}

function dropXattrs(node: SimNode, pattern: RegExp): void {
  for (const name of [...node.xattrs.keys()]) if (pattern.test(name)) node.xattrs.delete(name);
}
