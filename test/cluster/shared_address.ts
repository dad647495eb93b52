/**
 * Two simulated hosts that have the same addresses and devices, and no network between them: a
 * standby, or a cloned virtual machine. Each knows only the mounts that it has started since its
 * last boot. They are clones with one host ID, so either replaces the other's silent mount, unless
 * a test gives them IDs of their own.
 *
 * The oracles are the promises of docs/reference/fencing.md:
 *   - once the other host has acknowledged a write, an earlier mount neither acknowledges nor
 *     begins one
 *   - a mount is aborted only if its host was paused, or lost a race for the slot
 *   - a mount succeeds after both hosts have rebooted
 *   - every fsynced file survives, and `check` finds nothing
 */
import { BLOCK_SM_SIZE, QUORUM_BLKNO, QUORUM_BLOCKS, ROOT_INO } from '../../host/core/constants.js';
import { PROBE_OFFSET } from '../../host/disk/probe_block.js';
import type { LocalMounts } from '../../host/env/os/local_mounts.js';
import { asScoutfsError, errnoError } from '../../host/observe/errors.js';
import { makeLog } from '../../host/observe/log.js';
import { checkVolume } from '../../host/tools/check.js';
import { SIM_CHECK, SimMount, simVolume } from '../lib/simmount.js';
import type { SimMountOptions, SimVolume, SimVolumeOptions } from '../lib/simmount.js';
import type { SimHost, SimProcess } from '../lib/simworld.js';
import { Wire, WireNet } from './wire.js';
import { ClusterWorld } from './world.js';

/** Long enough to probe for a leader and for a mount that does not recover. */
const MOUNT_LIMIT_MS = 120_000;
/** The devices finish the writes of a killed process within this time. */
const IO_MAX_MS = 2;
const STEPS = 14;

/** Whether a write changes the file system, unlike a reply to a probe or a quorum event. */
export function isStored(device: string, offset: number): boolean {
  const slot = offset / BLOCK_SM_SIZE - QUORUM_BLKNO;
  const isEvent = device === 'meta' && slot >= 0 && slot < QUORUM_BLOCKS;
  return !isEvent && offset !== PROBE_OFFSET;
}

class SharedAddressWorld extends ClusterWorld {
  private readonly wires = new Map<SimHost, Wire>();
  /** The processes since each host's last boot. */
  started: SimProcess[] = [];
  /** By host number. Null stands for release 0.7.0, which records no host. */
  readonly hostIds = new Map<number, string | null>([[1, 'clone'], [2, 'clone']]);

  override netOf(p: SimProcess): WireNet {
    const wire = this.wires.get(p.host) ?? new Wire(this.clock, this.below);
    this.wires.set(p.host, wire);
    this.started.push(p);
    return new WireNet(wire, this.host(1).addr, this.gateOf(p));
  }

  override localMountsOf(p: SimProcess): LocalMounts {
    const base = super.localMountsOf(p);
    const hasRecord = (rid: bigint): boolean =>
      this.started.some((other) => other.host === p.host && other.rid === rid);
    const id = this.hostIds.get(p.host.nr) ?? null;
    return { ...base, hasRecord, ...id !== null && { hostId: () => id },
      stateOf: (rid) => hasRecord(rid) ? base.stateOf(rid) : 'gone' };
  }
}

export class TwinHosts {
  readonly violations: string[] = [];
  /** How often each event that the oracles depend on has happened. */
  readonly counts = { fsyncs: 0, refusals: 0, takeovers: 0, aborts: 0 };
  private readonly mounts = new Set<SimMount>();
  private readonly synced: string[] = [];
  private readonly acknowledging = new Set<SimProcess>();
  private readonly replaced = new Set<SimProcess>();
  private readonly replaceable = new Set<SimProcess>();
  private files = 0;

  private constructor(readonly world: SharedAddressWorld, readonly volume: SimVolume) {
    world.onWrite = (p, device, { offset }, isDone) => {
      if (isDone || !isStored(device, offset)) return;
      if (this.replaced.has(p.parent ?? p)) this.violated(`${p.name} writes after its replacement`);
    };
  }

  static async make(seed: number, options: SimVolumeOptions = {}): Promise<TwinHosts> {
    const world = new SharedAddressWorld(seed);
    return new TwinHosts(world, await simVolume(world, options));
  }

  async mount(nr: number, options: SimMountOptions = {}): Promise<SimMount> {
    const { world } = this;
    const log = makeLog('info', (_, text) => { world.note(`host ${nr}: ${text}`); });
    const mount = await SimMount.start(world.host(nr), this.volume, { slotNr: 0, log, ...options });
    world.note(`host ${nr} has mounted as ${mount.rid.toString(16)}`);
    this.mounts.add(mount);
    return mount;
  }

  /** Creates a file that contains its name. */
  async writeFile({ kernel, process }: SimMount, isSynced = true): Promise<void> {
    const name = `file${this.files++}`;
    const { ino } = await kernel.create(ROOT_INO, name);
    this.acknowledged(process);
    await kernel.write(ino, 0, Buffer.from(name));
    this.acknowledged(process);

    if (isSynced) {
      await kernel.fsync(ino);
      this.acknowledged(process);
      this.synced.push(name);
      this.counts.fsyncs += 1;
    }
    kernel.release(ino);
  }

  isServing(nr: number): boolean {
    return [...this.mounts].some((m) =>
      m.process.host.nr === nr && m.process.alive() && m.broken === null);
  }

  pause(nr: number): void {
    this.world.note(`host ${nr} is paused`);
    this.mayBeReplaced(nr);
    for (const p of this.world.host(nr).processes) this.world.gateOf(p).close();
  }

  mayBeReplaced(nr: number): void {
    for (const p of this.world.host(nr).processes) this.replaceable.add(p);
  }

  resume(nr: number): void {
    this.world.note(`host ${nr} resumes`);
    for (const p of this.world.host(nr).processes) this.world.gateOf(p).open();
  }

  /** Kills the daemons. Their records stay. */
  async kill(nr: number): Promise<void> {
    this.world.note(`the daemons of host ${nr} are killed`);
    this.world.host(nr).killAll();
    await this.world.clock.advance(IO_MAX_MS);
  }

  async reboot(nr: number): Promise<void> {
    await this.kill(nr);
    this.world.note(`host ${nr} reboots`);
    this.world.started = this.world.started.filter((p) => p.host.nr !== nr);
  }

  /** Reboots both hosts, and verifies the volume. @returns all violations of the run */
  async finish(): Promise<string[]> {
    for (const { broken, process } of this.mounts) {
      if (broken === null) continue;
      this.counts.aborts += 1;
      if (!this.replaceable.has(process)) this.violated(`${process.name}: ${broken.message}`);
    }

    await this.reboot(1);
    await this.reboot(2);
    await this.world.clock.until(this.verify(), MOUNT_LIMIT_MS)
      .catch((e: unknown) => { this.violated(`the last mount: ${asScoutfsError(e).message}`); });
    return this.violations;
  }

  violated(text: string): void {
    this.world.note(`VIOLATION ${text}`);
    if (!this.violations.includes(text)) this.violations.push(text);
  }

  private async verify(): Promise<void> {
    const mount = await this.mount(1);
    for (const name of this.synced) {
      const attr = await mount.kernel.lookup(ROOT_INO, name);
      const bytes = attr === null ? [] : await mount.kernel.read(attr.ino, 0, BLOCK_SM_SIZE);
      if (Buffer.from(bytes).toString() !== name) this.violated('an fsynced file is lost');
    }
    await mount.unmount();

    const { findings } = await checkVolume(this.volume.meta, this.volume.data, SIM_CHECK);
    for (const { id } of findings) this.violated(`check: ${id}`);
  }

  private acknowledged(p: SimProcess): void {
    if (this.replaced.has(p)) this.violated('two hosts acknowledge writes');
    this.acknowledging.add(p);

    for (const other of this.acknowledging) {
      if (other.host === p.host || this.replaced.has(other)) continue;
      this.replaced.add(other);
      if (other.alive()) this.counts.takeovers += 1;
    }
  }
}

/** Starts, pauses, kills and reboots the hosts at random, while each mount writes files. */
class RandomRun {
  private readonly paused = new Set<number>();

  constructor(private readonly hosts: TwinHosts, private readonly slots: number) {}

  async run(): Promise<void> {
    const { world } = this.hosts;
    for (let step = 0; step < STEPS; step++) {
      await this.step(1 + world.below(2));
      const scaleMs = [5, 300, 6000, 12_000, 30_000, 60_000][world.below(6)] ?? 0;
      await world.clock.advance(world.below(scaleMs * 10) / 10);
    }

    for (const nr of this.paused) this.hosts.resume(nr);
    await world.clock.advance(3000);
  }

  private async step(nr: number): Promise<void> {
    const { hosts, hosts: { world } } = this;
    const other = 3 - nr;
    if (this.paused.delete(nr)) {
      if (world.below(2) === 0) this.disturbReads(nr);
      hosts.resume(nr);
      return;
    }
    if (this.isIdle(nr)) {
      this.start(nr);
      await world.clock.advance(world.below(30) / 10);
      if (world.below(2) === 0) this.start(other);
      return;
    }

    const fault = world.below(5);
    if (fault === 0) await hosts.kill(nr);
    else if (fault === 1) await hosts.reboot(nr);
    else if (fault > 2) this.pause(nr);
    this.start(other);
  }

  /** The reads that show a resuming host its replacement are slow, and some fail. */
  private disturbReads(nr: number): void {
    const { world, volume: { meta } } = this.hosts;
    const endMs = world.nowMs + world.below(6000);
    const resuming = new Set<unknown>(world.host(nr).processes);
    const readFor = meta.readFor.bind(meta);

    meta.readFor = async (user, offset, buf) => {
      if (world.nowMs < endMs && resuming.has(user) && !isStored('meta', offset)) {
        await world.clock.sleep(world.below(2000));
        if (world.below(2) === 0) throw errnoError('EIO', 'the path is down');
      }
      return readFor(user, offset, buf);
    };
  }

  private pause(nr: number): void {
    this.paused.add(nr);
    this.hosts.pause(nr);
  }

  private isIdle(nr: number): boolean {
    return this.hosts.world.host(nr).processes.size === 0 && !this.paused.has(nr);
  }

  private start(nr: number): void {
    if (this.isIdle(nr)) void this.serve(nr, this.hosts.world.below(this.slots));
  }

  private async serve(nr: number, slotNr: number | null): Promise<void> {
    const { hosts, hosts: { world } } = this;
    world.note(`host ${nr} mounts with slot ${slotNr ?? '-'}`);
    const mount = await hosts.mount(nr, { slotNr }).catch((e: unknown) => {
      world.note(`host ${nr} is refused: ${asScoutfsError(e).message}`);
      if (asScoutfsError(e).errno === 'EBUSY') hosts.counts.refusals += 1;
    });
    if (mount === undefined) return;
    if (slotNr !== null && world.below(4) === 0) void this.serve(nr, null);

    try {
      while (world.below(40) !== 0) {
        await hosts.writeFile(mount, world.below(3) !== 0);
        await mount.process.env.clock.sleep(world.below(3000));
      }
      await mount.unmount();
      world.note(`host ${nr} has unmounted`);
    } catch (e) {
      const { message } = asScoutfsError(e);
      if (mount.broken === null) hosts.violated(`host ${nr}: ${message}`);
      world.note(`host ${nr} has stopped: ${mount.broken?.message ?? message}`);
      mount.crash();
    }
  }
}

/** Every second seed has the sync log, and every fifth a second slot. */
export async function runSeed(seed: number): Promise<TwinHosts> {
  const slots = seed % 5 === 0 ? 2 : 1;
  const hosts = await TwinHosts.make(seed, { slots, syncLog: seed % 2 === 0 });
  await new RandomRun(hosts, slots).run();
  await hosts.finish();
  return hosts;
}
