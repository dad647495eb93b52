/**
 * Waiting for a mount to go, so that whoever waits knows what for.
 *
 *   umount(2) ──> the kernel lets it go ──> the daemon commits, says farewell and ends
 *
 * Each part can take as long as something else does: a device, a leader, the other members. The
 * daemon knows what, and says so in `debug/pending` of its control tree, which it serves to its
 * end. People get a line after three seconds; on a terminal it goes on telling. One limit holds
 * for all parts.
 */
import type { Clock } from '../../env/clock.js';
import { readControl } from '../../env/os/control_access.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { controlDirOf } from '../../env/os/rundir.js';
import { realSystem } from '../../env/os/system_files.js';
import { sizeText } from '../../disk/sizes.js';
import { ScoutfsError } from '../../observe/errors.js';
import type { PendingKind } from '../../observe/pending.js';
import { parsePending } from '../../observe/pending.js';
import type { Progress } from '../progress.js';
import { startProgress } from '../progress.js';
import { pidPath } from '../../env/os/proc.js';

const POLL_MS = 20;
/** Whoever waits longer is told what for. */
const PATIENCE_MS = 3000;
const LOOK_EVERY_MS = 500;
const LOOK_LIMIT_MS = 1000;
const MIB = 1024 * 1024;

const LEAVES_LAST = 'the last quorum members leave together, after all other mounts: unmount ' +
  'these too';

/**
 * What a mount may wait for, and how a person is told; '' for what nobody can do anything about.
 * What makes others wait comes before them.
 */
const CAUSES: readonly [kind: PendingKind, say: (text: string) => string][] = [
  ['device', (text) => `a device: ${text}`],
  ['commit', (text) => text],
  ['member', (text) => text],
  ['server', (text) => text],
  ['fence', (text) => `a dead mount has to be fenced: ${text}`],
  ['recovery', (text) => `the leader waits for another mount: ${text}`],
  ['farewell', () => LEAVES_LAST],
  ['request', (text) => text === 'FAREWELL' ? LEAVES_LAST : ''],
  ['lock', () => 'another mount has a lock: scoutfs cluster'],
];

/** What a mount waits for; '' when it is only busy. */
export function causeOf(pending: string): string {
  const lines = parsePending(pending);
  return CAUSES.flatMap(([kind, say]) => lines.filter((l) => l.kind === kind)
    .map((l) => say(l.text))).find((text) => text !== '') ?? '';
}

/** Bytes that a process has had written to devices; 0 when that cannot be seen. */
function writtenBytes(pid: number): number {
  return Number(/^write_bytes: (\d+)$/m.exec(realSystem.read(pidPath(pid, 'io')))?.[1] ?? 0);
}

/** `, 83.00MB written, 12.00MB/s` */
function writtenText(bytes: number, ms: number): string {
  return bytes <= 0 ? '' : `, ${sizeText(bytes)} written, ${sizeText(bytes / ms * 1000)}/s`;
}

export interface WaitOptions {
  /** the mount point's real path */
  dir: string;
  /** for all that is waited for; null: as long as it takes */
  timeoutMs: number | null;
  /** Something that a person should know. */
  say(line: string): void;
}

export class UnmountWait {
  private readonly beganMs: number;
  private readonly writtenBefore: number;
  private progress: Progress | null = null;
  private lookedMs = -Infinity;
  private cause = '';
  /** What the daemon still has to bring to the devices, and the most that it was. */
  private leftBytes = 0;
  private mostBytes = 0;
  private told = false;

  constructor(private readonly clock: Clock, private readonly m: MountInfo,
    private readonly o: WaitOptions) {
    this.beganMs = clock.monotonicMs();
    this.writtenBefore = writtenBytes(m.pid);
  }

  /** Waits for `work`. @throws ETIMEDOUT after `giveUp` was called */
  async during<T>(work: Promise<T>, doing: string, giveUp: () => void): Promise<T> {
    let isOver = false;
    const over = work.then(() => { isOver = true; }, () => { isOver = true; });
    try {
      await this.until(() => isOver, () => doing, over);
    } catch (e) {
      giveUp();
      throw e;
    }
    return work;
  }

  /**
   * Waits until something is so. `doing`: what is waited for, unless the daemon knows better
   * @throws ETIMEDOUT
   */
  async until(isSo: () => boolean, doing: () => string, news?: Promise<void>): Promise<void> {
    try {
      while (!isSo()) {
        await Promise.race([this.clock.sleep(POLL_MS), ...news === undefined ? [] : [news]]);
        await this.tell(doing);
      }
    } finally {
      this.progress?.stop();
      this.progress = null;
    }
  }

  private async tell(doing: () => string): Promise<void> {
    const { o: { dir, timeoutMs }, clock } = this;
    const waitedMs = clock.monotonicMs() - this.beganMs;
    const why = (): string => this.cause === '' ? doing() : this.cause;
    if (timeoutMs !== null && waitedMs >= timeoutMs) {
      throw new ScoutfsError('ETIMEDOUT', 'ETIMEDOUT', {
        message: `${dir}: not finished after ${Math.round(timeoutMs / 1000)} s: ${why()}`,
      });
    }
    if (waitedMs < PATIENCE_MS) return;
    this.look();
    if (process.stderr.isTTY) {
      this.progress ??= await startProgress(true);
      if (this.leftBytes > 0) {
        const done = Math.floor((this.mostBytes - this.leftBytes) / MIB);
        this.progress.update(`${dir}: writing`, done, Math.ceil(this.mostBytes / MIB), 'MB');
        return;
      }
      const written = writtenText(writtenBytes(this.m.pid) - this.writtenBefore, waitedMs);
      this.progress.say(`${dir}: ${Math.floor(waitedMs / 1000)} s${written}: ${why()}`);
    } else if (!this.told && waitedMs >= PATIENCE_MS + LOOK_LIMIT_MS) {
      this.told = true;
      this.o.say(`${dir}: waiting: ${why()}`);
    }
  }

  /** Asks the daemon now and then, and waits for no answer. */
  private look(): void {
    const nowMs = this.clock.monotonicMs();
    if (nowMs - this.lookedMs < LOOK_EVERY_MS) return;
    this.lookedMs = Infinity;
    void readControl(controlDirOf(this.m.ident), ['debug/pending', 'debug/unwritten'],
      LOOK_LIMIT_MS)
      .then((files) => {
        this.cause = causeOf(files?.get('debug/pending') ?? '');
        this.leftBytes = Number(files?.get('debug/unwritten') ?? 0);
        this.mostBytes = Math.max(this.mostBytes, this.leftBytes);
        this.lookedMs = this.clock.monotonicMs();
      });
  }
}
