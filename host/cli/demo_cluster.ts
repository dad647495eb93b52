/**
 * The cluster demo: N mounts of one volume on this host. Each has a quorum slot with its own
 * address in 127.0.0.0/8.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { canMountLoop } from '../env/fuse/loop_device.js';
import { hasEnteredUserNamespace } from '../env/os/user_namespace.js';
import { addrText } from '../disk/quorum_slots.js';
import type { SlotConfig } from '../disk/quorum_slots.js';
import { shellWord } from '../util/text.js';
import { joinElement } from '../mount/options.js';
import type { CommandIo } from './command.js';
import { startDemoArchive } from './demo_archive.js';
import { programCommand } from './demo_command.js';
import { demoKeyOption } from './demo_key.js';
import { DemoSession } from './demo_session.js';
import { mountVolume } from './mounting/mount_volume.js';

export const NODES_MAX = 15;
const LOCALHOST = 0x7f000001;
/** Many daemons share this machine; a demo needs no large caches. */
const OPTIONS = 'core_memory_mb=64';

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
  private readonly session: DemoSession;
  private readonly nodes: DemoNode[];

  constructor(private readonly io: CommandIo, private readonly baseDir: string,
    slots: readonly SlotConfig[], private readonly withArchive: boolean) {
    this.nodes = slots.map((s) =>
      ({ nr: s.nr, dir: join(baseDir, `node${s.nr}`), address: `${addrText(s.addr)}:${s.port}` }));
    this.session = new DemoSession(io, this.nodes.map((n) => n.dir));
  }

  run(): Promise<number> {
    // Each daemon that starts listens for signals.
    process.setMaxListeners(2 * NODES_MAX);
    return this.session.run(async () => {
      await this.start();
      this.printIntro(await this.startArchive());
    });
  }

  /** Mounts in parallel, because each mount waits for a majority. @throws the first failure */
  private async start(): Promise<void> {
    const syncOption = await canMountLoop() ? 'syncfs' : 'nosyncfs';
    const shared = [await demoKeyOption(this.io, this.baseDir), syncOption, OPTIONS];
    const started = await Promise.allSettled(this.nodes.map((n) => this.mount(n, shared)));
    if (this.session.isInterrupted) return;

    for (const s of started) if (s.status === 'rejected') throw s.reason;
  }

  private async mount(n: DemoNode, shared: readonly string[]): Promise<void> {
    fs.mkdirSync(n.dir, { recursive: true });
    await mountVolume(this.io.env.clock, {
      dataDevice: join(this.baseDir, 'data.img'), dir: n.dir,
      options: [joinElement('metadev_path', join(this.baseDir, 'meta.img')),
        `quorum_slot_nr=${n.nr}`, ...shared].join(),
      foreground: false, logPath: join(this.baseDir, `node${n.nr}.log`), logLevel: 'info',
    });
  }

  private async startArchive(): Promise<string> {
    if (this.session.isInterrupted) return '';
    const alive = this.session.alive();
    const mounts = this.nodes.flatMap((n) => alive.filter((m) => m.mountPoint === n.dir));
    return startDemoArchive(this.io, this.baseDir, mounts, this.withArchive);
  }

  private printIntro(archive: string): void {
    if (this.session.isInterrupted) return;
    const mounts = this.session.alive();
    const pidOf = (n: DemoNode): number => mounts.find((m) => m.mountPoint === n.dir)?.pid ?? 0;
    const [first, second] = this.nodes;
    const last = this.nodes.at(-1);
    if (first === undefined || last === undefined) return;
    const lines = this.nodes.map((n) =>
      `    ${n.dir}   slot ${n.nr} at ${n.address}, process ${pidOf(n)}`);
    const scoutfs = programCommand();
    const hasShell = hasEnteredUserNamespace();
    this.io.out(`
${this.nodes.length} nodes have mounted one volume:

${lines.join('\n')}

Try${hasShell ? '' : ' in another terminal, as root'}:

    ${scoutfs} cluster                            # members, leader, waits
    ${scoutfs} dashboard                          # the same and more on a web page
    echo hello > ${shellWord(first.dir)}/file; cat ${shellWord((second ?? first).dir)}/file
    kill -9 ${pidOf(last)}                                  # node ${last.nr} dies; others continue
    tail -f ${shellWord(this.baseDir)}/node*.log

${archive}${hasShell ? '' : 'Ctrl-C unmounts all of them. '}The volume stays in ${this.baseDir}.
`);
    this.io.result({
      folder: this.baseDir,
      nodes: this.nodes.map((n) => ({
        slot: n.nr, address: n.address, dir: n.dir, pid: pidOf(n),
        ident: mounts.find((m) => m.mountPoint === n.dir)?.ident ?? null,
      })),
    });
  }
}

/** `baseDir` must already contain a volume with these `slots`. @returns the exit status */
export function runDemoCluster(io: CommandIo, baseDir: string,
  slots: readonly SlotConfig[], withArchive: boolean): Promise<number> {
  return new DemoCluster(io, baseDir, slots, withArchive).run();
}
