/**
 * Waits for an unmount to finish, and reports what it is waiting for.
 *
 *   umount(2) ──> the kernel releases it ──> the daemon commits, leaves the cluster and exits
 *
 * Each step can block on a device, the leader or other members. The daemon lists the cause in
 * `debug/pending`, and serves its control tree until it exits. The user gets a message after three
 * seconds; on a terminal it is updated continuously. One timeout covers all steps.
 */
import type { Clock } from '../../env/clock.js';
import { readControl } from '../../env/os/control_access.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { controlDirOf } from '../../env/os/rundir.js';
import { realSystem } from '../../env/os/system_files.js';
import { ScoutfsError } from '../../observe/errors.js';
import type { PendingKind } from '../../observe/pending.js';
import { parsePending } from '../../observe/pending.js';
import { bytesText } from '../../util/text.js';
import type { Progress } from '../progress.js';
import { startProgress } from '../progress.js';
import { pidPath } from '../../env/os/proc.js';

const POLL_MS = 20;
/** Longer waits are reported to the user. */
const REPORT_AFTER_MS = 3000;
const QUERY_EVERY_MS = 500;
const QUERY_LIMIT_MS = 1000;

const LEAVES_LAST = 'the last quorum members leave together, after all other mounts: unmount ' +
  'those too, or mount another member';

/**
 * The kinds of wait and their messages; '' if the user cannot act on it. Root causes come before
 * the waits that they cause.
 */
const CAUSES: readonly [kind: PendingKind, print: (text: string) => string][] = [
  ['device', (text) => `a device: ${text}`],
  ['commit', (text) => text],
  ['member', (text) => text],
  ['server', (text) => text],
  ['fence', (text) => `a dead mount has to be fenced: ${text}`],
  ['recovery', (text) => `the leader is waiting for another mount: ${text}`],
  ['farewell', () => LEAVES_LAST],
  ['request', (text) => text === 'FAREWELL' ? LEAVES_LAST : ''],
  ['lock', () => 'another mount holds a lock: see scoutfs cluster'],
];

/** What a mount is waiting for; '' if it is merely busy. */
export function causeOf(pending: string): string {
  const lines = parsePending(pending);
  return CAUSES.flatMap(([kind, print]) => lines.filter((l) => l.kind === kind)
    .map((l) => print(l.text))).find((text) => text !== '') ?? '';
}

/** Bytes that a process has written to devices; 0 if unavailable. */
function writtenBytes(pid: number): number {
  return Number(/^write_bytes: (\d+)$/m.exec(realSystem.read(pidPath(pid, 'io')))?.[1] ?? 0);
}

/** `, 83.00MB written, 12.00MB/s` */
function writtenText(bytes: number, ms: number): string {
  return bytes <= 0 ? '' : `, ${bytesText(bytes)} written, ${bytesText(bytes / ms * 1000)}/s`;
}

export interface WaitOptions {
  /** the mount point's real path */
  dir: string;
  /** for all steps together; null for no limit */
  timeoutMs: number | null;
  /** Reports progress to the user. */
  print(line: string): void;
}

export class UnmountWait {
  private readonly beganMs: number;
  private readonly writtenBefore: number;
  private progress: Progress | null = null;
  private queriedMs = -Infinity;
  private cause = '';
  /** Bytes that the daemon still has to write, and the peak of that value. */
  private leftBytes = 0;
  private mostBytes = 0;
  private reported = false;

  constructor(private readonly clock: Clock, private readonly m: MountInfo,
    private readonly o: WaitOptions) {
    this.beganMs = clock.monotonicMs();
    this.writtenBefore = writtenBytes(m.pid);
  }

  /** Waits for `work`. @throws ETIMEDOUT after `cancel` was called */
  async during<T>(work: Promise<T>, doing: () => string, cancel: () => void): Promise<T> {
    let isOver = false;
    const over = work.then(() => { isOver = true; }, () => { isOver = true; });
    try {
      await this.until(() => isOver, doing, over);
    } catch (e) {
      cancel();
      throw e;
    }
    return work;
  }

  /**
   * Waits until `isSo` is true. `doing` describes the wait unless the daemon reports a cause.
   * @throws ETIMEDOUT
   */
  async until(isSo: () => boolean, doing: () => string, wakeup?: Promise<void>): Promise<void> {
    try {
      while (!isSo()) {
        await Promise.race([this.clock.sleep(POLL_MS), ...wakeup === undefined ? [] : [wakeup]]);
        this.report(doing);
      }
    } finally {
      this.progress?.stop();
      this.progress = null;
    }
  }

  private report(doing: () => string): void {
    const { o: { dir, timeoutMs }, clock } = this;
    const waitedMs = clock.monotonicMs() - this.beganMs;
    const why = (): string => this.cause === '' ? doing() : this.cause;
    if (timeoutMs !== null && waitedMs >= timeoutMs) {
      throw new ScoutfsError('ETIMEDOUT', 'ETIMEDOUT', {
        message: `${dir}: not finished after ${Math.round(timeoutMs / 1000)} s: ${why()}`,
      });
    }
    if (waitedMs < REPORT_AFTER_MS) return;
    this.queryDaemon();
    if (process.stderr.isTTY) {
      this.progress ??= startProgress(true);
      if (this.leftBytes > 0) {
        this.progress.update('writing', this.mostBytes - this.leftBytes, this.mostBytes, 'bytes');
        return;
      }
      const written = writtenText(writtenBytes(this.m.pid) - this.writtenBefore, waitedMs);
      this.progress.print(`${dir}: ${Math.floor(waitedMs / 1000)} s${written}: ${why()}`);
    } else if (!this.reported && waitedMs >= REPORT_AFTER_MS + QUERY_LIMIT_MS) {
      this.reported = true;
      this.o.print(`${dir}: waiting: ${why()}`);
    }
  }

  /** Polls the daemon periodically without waiting for the response. */
  private queryDaemon(): void {
    const nowMs = this.clock.monotonicMs();
    if (nowMs - this.queriedMs < QUERY_EVERY_MS) return;
    this.queriedMs = Infinity;
    void readControl(controlDirOf(this.m.ident), ['debug/pending', 'debug/unwritten'],
      QUERY_LIMIT_MS)
      .then((files) => {
        this.cause = causeOf(files?.get('debug/pending') ?? '');
        this.leftBytes = Number(files?.get('debug/unwritten') ?? 0);
        this.mostBytes = Math.max(this.mostBytes, this.leftBytes);
        this.queriedMs = this.clock.monotonicMs();
      });
  }
}
