/**
 * The cluster demo: N mounts of one volume on this host, until Ctrl-C. Each has a quorum slot with
 * its own address in 127.0.0.0/8.
 *
 * It stays in the foreground because it has several mounts to clean up. No mount or process remains
 * when it exits, whatever the user did meanwhile. A node that cannot unmount (there may be no
 * quorum left to accept its farewell) is aborted after a timeout or a second Ctrl-C. The demo also
 * exits when all nodes have been unmounted.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Clock } from '../env/clock.js';
import { unmountFuse } from '../env/fuse/mount.js';
import { stopAgents } from '../env/os/archive_agents.js';
import type { MountInfo } from '../env/os/rundir.js';
import { controlDirOf, detachControl, listMounts } from '../env/os/rundir.js';
import { sendSignal } from '../env/os/signal.js';
import { addrText } from '../disk/quorum_slots.js';
import type { SlotConfig } from '../disk/quorum_slots.js';
import { errnoError } from '../observe/errors.js';
import { shellWord } from '../util/text.js';
import type { CommandIo } from './command.js';
import { agentsOf, startDemoArchive } from './demo_archive.js';
import { waitForExit } from './mounting/daemon.js';
import { mountVolume } from './mounting/mount_volume.js';

export const NODES_MAX = 15;
const LOCALHOST = 0x7f000001;
/** Many daemons share this machine; a demo needs no large caches. */
const OPTIONS = 'core_memory_mb=64';
const POLL_MS = 200;
/** Time limits for a clean unmount (commit and farewell), and for exiting after an abort. */
const LEAVE_LIMIT_MS = 30_000;
const FORCE_LIMIT_MS = 5000;
/** The terminal and npm both deliver Ctrl-C, so signals this close together count as one. */
const SAME_SIGNAL_MS = 1000;

interface DemoNode {
  nr: number;
  dir: string;
  address: string;
}

/** One slot per node: 127.0.0.1, 127.0.0.2, ... at the same port. */
export function demoSlots(nodes: number, port: number): SlotConfig[] {
  return Array.from({ length: nodes }, (_, nr) => ({ nr, addr: LOCALHOST + nr, port }));
}

class DemoCluster {
  private interrupts = 0;
  private interruptedMs = 0;
  private readonly nodes: DemoNode[];

  constructor(private readonly io: CommandIo, private readonly baseDir: string,
    slots: readonly SlotConfig[], private readonly withArchive: boolean) {
    this.nodes = slots.map((s) =>
      ({ nr: s.nr, dir: join(baseDir, `node${s.nr}`), address: `${addrText(s.addr)}:${s.port}` }));
  }

  async run(): Promise<void> {
    const [other] = this.alive();
    if (other !== undefined) {
      throw errnoError('EBUSY', `${other.mountPoint}: already mounted (process ${
        other.pid}): another demo is running in this directory`);
    }
    const signals = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const;
    const stop = (): void => { this.interrupt(); };
    // Each daemon that starts listens for signals as well.
    process.setMaxListeners(2 * NODES_MAX);
    for (const s of signals) process.on(s, stop);
    try {
      await this.start();
      this.printIntro(await this.startArchive());
      while (this.interrupts === 0 && this.alive().length > 0) await this.clock.sleep(POLL_MS);
    } finally {
      await this.end();
      for (const s of signals) process.off(s, stop);
    }
  }

  private get clock(): Clock {
    return this.io.env.clock;
  }

  private interrupt(): void {
    const nowMs = this.clock.monotonicMs();
    if (this.interrupts > 0 && nowMs - this.interruptedMs < SAME_SIGNAL_MS) return;
    this.interrupts += 1;
    this.interruptedMs = nowMs;
  }

  /** Mounts in parallel, because each mount waits for a majority. @throws the first failure */
  private async start(): Promise<void> {
    const started = await Promise.allSettled(this.nodes.map((n) => this.mount(n)));
    for (const s of started) if (s.status === 'rejected' && this.interrupts === 0) throw s.reason;
  }

  private async mount(n: DemoNode): Promise<void> {
    fs.mkdirSync(n.dir, { recursive: true });
    await mountVolume(this.clock, {
      dataDevice: join(this.baseDir, 'data.img'), dir: n.dir,
      options: `metadev_path=${join(this.baseDir, 'meta.img')},quorum_slot_nr=${n.nr},${OPTIONS}`,
      foreground: false, logPath: join(this.baseDir, `node${n.nr}.log`), logLevel: 'info',
    });
  }

  /** The latest mount record of each node, including dead ones. */
  private records(): MountInfo[] {
    return listMounts().filter((m) => this.nodes.some((n) => n.dir === m.mountPoint));
  }

  private alive(): MountInfo[] {
    return this.records().filter((m) => m.alive);
  }

  private async startArchive(): Promise<string> {
    if (this.interrupts > 0) return '';
    const alive = this.alive();
    const mounts = this.nodes.flatMap((n) => alive.filter((m) => m.mountPoint === n.dir));
    return startDemoArchive(this.io, this.baseDir, mounts, this.withArchive);
  }

  private printIntro(archive: string): void {
    if (this.interrupts > 0) return;
    const mounts = this.alive();
    const pidOf = (n: DemoNode): number => mounts.find((m) => m.mountPoint === n.dir)?.pid ?? 0;
    const [first, second] = this.nodes;
    const last = this.nodes.at(-1);
    if (first === undefined || last === undefined) return;
    const lines = this.nodes.map((n) =>
      `    ${n.dir}   slot ${n.nr} at ${n.address}, process ${pidOf(n)}`);
    this.io.out(`
${this.nodes.length} nodes have mounted one volume:

${lines.join('\n')}

Try in another terminal, as root:

    npx scoutfs cluster                            # members, leader, waits
    npx scoutfs dashboard                          # the same and more on a web page
    echo hello > ${shellWord(first.dir)}/file; cat ${shellWord((second ?? first).dir)}/file
    kill -9 ${pidOf(last)}                                  # node ${last.nr} dies; others continue
    tail -f ${shellWord(this.baseDir)}/node*.log

${archive}Ctrl-C unmounts all of them. The volume stays in ${this.baseDir}.
`);
    this.io.result({
      folder: this.baseDir,
      nodes: this.nodes.map((n) => ({
        slot: n.nr, address: n.address, dir: n.dir, pid: pidOf(n),
        ident: mounts.find((m) => m.mountPoint === n.dir)?.ident ?? null,
      })),
    });
  }

  /** Unmounts all nodes and cleans up. */
  private async end(): Promise<void> {
    const mounts = this.records();
    const alive = mounts.filter((m) => m.alive);
    if (alive.length > 0) this.io.out(`unmounting ${alive.length} nodes`);
    const before = this.interrupts;
    // Not awaited yet: an agent on a hung mount can exit only after the mount is aborted.
    const agents = stopAgents(this.clock, mounts.flatMap(agentsOf));
    await Promise.all(alive.map(async (m) => {
      // Unmount lazily, so that a process's working directory cannot keep the mount busy.
      await unmountFuse(m.mountPoint, true).catch(() => undefined);
      if (!await this.hasLeft(m, before)) await this.force(m);
    }));
    await agents;
    for (const m of mounts) await detachControl(controlDirOf(m.ident));
    // Include dead nodes: a fenced node leaves only its dead mount behind.
    for (const n of this.nodes) await unmountFuse(n.dir, true).catch(() => undefined);
  }

  /** Waits for a node to exit. Returns false after the time limit or another Ctrl-C. */
  private async hasLeft(m: MountInfo, before: number): Promise<boolean> {
    for (let waitedMs = 0; waitedMs < LEAVE_LIMIT_MS && this.interrupts <= Math.max(1, before);
      waitedMs += POLL_MS) {
      if (await waitForExit(this.clock, m, 0).then(() => true, () => false)) return true;
      await this.clock.sleep(POLL_MS);
    }
    return false;
  }

  private async force(m: MountInfo): Promise<void> {
    this.io.out(`${m.mountPoint}: cannot unmount cleanly; aborting (the next start recovers)`);
    sendSignal(m.pid, 'SIGUSR1');
    await waitForExit(this.clock, m, FORCE_LIMIT_MS).catch(async () => {
      sendSignal(m.pid, 'SIGKILL');
      await waitForExit(this.clock, m, FORCE_LIMIT_MS);
    });
  }
}

/** Runs until interrupted. `baseDir` must already contain a volume with these `slots`. */
export async function runDemoCluster(io: CommandIo, baseDir: string,
  slots: readonly SlotConfig[], withArchive: boolean): Promise<void> {
  await new DemoCluster(io, baseDir, slots, withArchive).run();
}
