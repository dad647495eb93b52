/**
 * A demo that stays in the foreground and cleans up its mounts: a cluster until Ctrl-C, and any
 * demo without root until its shell exits, because only that shell's namespace has the mounts.
 *
 * No mount, daemon or agent remains when it exits, whatever the user did meanwhile. A node that
 * cannot unmount (there may be no quorum left to accept its farewell) is aborted after a timeout or
 * a second Ctrl-C. Without a shell, the demo also exits when all nodes have been unmounted.
 */
import { isatty } from 'node:tty';
import type { Clock } from '../env/clock.js';
import { unmountFuse } from '../env/fuse/mount.js';
import { stopAgents } from '../env/os/archive_agents.js';
import type { MountInfo } from '../env/os/rundir.js';
import { controlDirOf, detachControl, listMounts } from '../env/os/rundir.js';
import { sendSignal } from '../env/os/signal.js';
import { hasEnteredUserNamespace, startShell } from '../env/os/user_namespace.js';
import { errnoError } from '../observe/errors.js';
import { counted } from '../util/text.js';
import type { CommandIo } from './command.js';
import { agentsOf } from './demo_archive.js';
import { waitForExit } from './mounting/daemon.js';

const SIGNALS = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const;
const POLL_MS = 200;
/** Time limits for a clean unmount (commit and farewell), and for exiting after an abort. */
const LEAVE_LIMIT_MS = 30_000;
const FORCE_LIMIT_MS = 5000;
/** The terminal and npm both deliver Ctrl-C, so signals this close together count as one. */
const SAME_SIGNAL_MS = 1000;

const SHELL_TEXT = `You are now in a shell, as root of a user namespace. Only this shell
sees the volume. Type "exit" to unmount it; your files stay in the images.
`;
const NO_TERMINAL_TEXT = 'There is no terminal, so the demo runs the shell commands on standard '
  + 'input and then unmounts. Start it in a terminal for an interactive shell.';

export class DemoSession {
  private interrupts = 0;
  private interruptedMs = 0;

  constructor(private readonly io: CommandIo, private readonly mountPoints: readonly string[]) {}

  get isInterrupted(): boolean {
    return this.interrupts > 0;
  }

  /** @param start mounts and prints the introduction @returns the exit status */
  async run(start: () => Promise<void>): Promise<number> {
    const others = this.alive();
    const [other] = others;
    if (other !== undefined) {
      throw errnoError('EBUSY', `${other.mountPoint}: already mounted (process ${other.pid}): `
        + 'another demo is running in this directory; exit it, or run '
        + `'kill ${others.map((m) => m.pid).join(' ')}'`);
    }

    const stop = (): void => { this.interrupt(); };
    for (const s of SIGNALS) process.on(s, stop);
    // A write to a closed terminal or pipe exits at once. The daemons then unmount by themselves.
    process.once('exit', () => {
      const pids = this.alive().flatMap((m) => [...agentsOf(m), m.pid]);
      for (const pid of pids) sendSignal(pid, 'SIGTERM');
    });

    try {
      await start();
      if (hasEnteredUserNamespace()) return await this.runShell();

      await this.waitWhile(() => this.alive().length > 0);
      return 0;
    } finally {
      await this.end();
      for (const s of SIGNALS) process.off(s, stop);
    }
  }

  alive(): MountInfo[] {
    return this.records().filter((m) => m.alive);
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

  private async waitWhile(isRunning: () => boolean): Promise<void> {
    while (!this.isInterrupted && isRunning()) await this.clock.sleep(POLL_MS);
  }

  /** @returns a script's exit status; an interactive shell's is only that of its last command */
  private async runShell(): Promise<number> {
    if (this.isInterrupted) return 1;

    const isTerminal = isatty(0);
    this.io.err(isTerminal ? SHELL_TEXT : NO_TERMINAL_TEXT);
    const shell = startShell(isTerminal);
    shell.on('error', (e) => { this.io.err(`cannot start $SHELL: ${e.message}`); });
    if (shell.pid === undefined) return 1;

    await this.waitWhile(() => shell.exitCode === null && shell.signalCode === null);
    shell.kill('SIGHUP');
    shell.unref();
    return isTerminal ? 0 : shell.exitCode ?? 1;
  }

  /** The latest mount record of each node, including dead ones. */
  private records(): MountInfo[] {
    return listMounts().filter((m) => this.mountPoints.includes(m.mountPoint));
  }

  /** Unmounts all nodes and cleans up. */
  private async end(): Promise<void> {
    const mounts = this.records();
    const alive = mounts.filter((m) => m.alive);
    if (alive.length > 0) this.io.out(`unmounting ${counted(alive.length, 'node')}`);
    const before = this.interrupts;
    // Not awaited yet: an agent on a hung mount can exit only after the mount is aborted.
    const agents = stopAgents(this.clock, mounts.flatMap(agentsOf));
    await Promise.all(alive.map(async (m) => {
      // Unmount lazily, so that a process's working directory cannot keep the mount busy.
      const unmounted = unmountFuse(m.mountPoint, true).catch(() => undefined);
      if (!await this.hasLeft(m, before)) await this.force(m);
      // Only now, because it waits for the commit of a node that may hang.
      await unmounted;
    }));
    await agents;
    for (const m of mounts) await detachControl(controlDirOf(m.ident));
    // Include dead nodes: a fenced node leaves only its dead mount behind.
    for (const dir of this.mountPoints) await unmountFuse(dir, true).catch(() => undefined);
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
