/**
 * Progress of long operations on standard error: the amount with its unit, the rate and the
 * estimated time left. A terminal gets a status line, with a bar if there is room.
 *
 *   copying: 50%, 1.2 GiB of 2.4 GiB, 80.0 MiB/s, 16 s left [########--------]
 *   checking: 51% of 98304 metadata blocks, 4100 blocks/s, 12 s left
 *   1203000 names checked, 60000 names/s
 */
import type { Clock } from '../env/clock.js';
import { realClock } from '../env/clock.js';
import { ageText, bytesText } from '../util/text.js';
import type { Terminal } from './status_line.js';
import { clearStatusLine, showStatusLine, usableColumns } from './status_line.js';

const REDRAW_MS = 200;
const LOG_MS = 60_000;
/** The rate is not meaningful before this time. */
const PACE_LEAST_MS = 1000;
const BAR_COLUMNS = 16;
/** The unit that is printed as KiB, MiB and so on. */
const BYTES = 'bytes';

type Stopwatch = Pick<Clock, 'monotonicMs'>;

export interface Progress {
  /** Progress of step `what`, in metadata blocks unless another unit, such as `bytes`, is given. */
  update(what: string, done: number, total: number, unit?: string): void;
  /** Shows a status line. */
  print(line: string): void;
  /** Progress when the total is unknown. `what` starts with the unit: `names checked`. */
  count(what: string, done: number): void;
  /** Erases the line. A later update shows it again. */
  stop(): void;
}

const nothing = (): undefined => undefined;
const SILENT: Progress = { update: nothing, print: nothing, count: nothing, stop: nothing };

/** Rounds up, so that unfinished work never has 0 s left. */
const timeLeft = (ms: number): string => ageText(Math.ceil(ms / 1000) * 1000);

class Display implements Progress {
  private step = { name: '', startMs: 0, startDone: 0, done: 0 };
  private dueMs: number;

  constructor(private readonly clock: Stopwatch, private readonly stream: Terminal) {
    this.dueMs = clock.monotonicMs() + LOG_MS;
  }

  update(what: string, done: number, total: number, unit = 'metadata blocks'): void {
    if (!this.advance(`${what} ${unit}`, done)) return;
    const share = Math.min(1, done / Math.max(1, total));
    const amount = unit === BYTES ? `, ${bytesText(done)} of ${bytesText(total)}`
      : ` of ${total} ${unit}`;
    const line = `${what}: ${Math.floor(share * 100)}%${amount}${
      this.paceText(unit.slice(unit.lastIndexOf(' ') + 1), total - done)}`;
    const bar = ` [${'#'.repeat(Math.floor(share * BAR_COLUMNS)).padEnd(BAR_COLUMNS, '-')}]`;
    const hasRoom = this.stream.isTTY && line.length + bar.length <= usableColumns(this.stream);
    this.print(hasRoom ? line + bar : line);
  }

  count(what: string, done: number): void {
    if (!this.advance(what, done)) return;
    const [unit = ''] = what.split(' ');
    const amount = unit === BYTES ? bytesText(done) + what.slice(unit.length) : `${done} ${what}`;
    this.print(amount + this.paceText(unit, 0));
  }

  print(line: string): void {
    if (this.stream.isTTY) showStatusLine(this.stream, line);
    else this.stream.write(`${line}\n`);
  }

  stop(): void {
    clearStatusLine();
  }

  /** @returns whether a line is due */
  private advance(name: string, done: number): boolean {
    const [nowMs, { isTTY }] = [this.clock.monotonicMs(), this.stream];
    if (name !== this.step.name && isTTY) this.dueMs = nowMs;
    // Each step has its own rate, and a count that starts again is another pass.
    if (name !== this.step.name || done < this.step.done / 2) {
      this.step = { name, startMs: nowMs, startDone: done, done };
    }
    this.step.done = done;
    if (nowMs < this.dueMs) return false;
    this.dueMs = nowMs + (isTTY ? REDRAW_MS : LOG_MS);
    return true;
  }

  /** `, 4100 blocks/s, 2 s left`; empty until the rate is known. */
  private paceText(unit: string, left: number): string {
    const { startMs, startDone, done } = this.step;
    const elapsedMs = this.clock.monotonicMs() - startMs;
    if (elapsedMs < PACE_LEAST_MS || done <= startDone) return '';
    const perSec = (done - startDone) * 1000 / elapsedMs;
    const rate = unit === BYTES ? bytesText(perSec)
      : `${perSec.toFixed(perSec < 10 ? 1 : 0)} ${unit}`;
    return `, ${rate}/s${left > 0 ? `, ${timeLeft(left * 1000 / perSec)} left` : ''}`;
  }
}

/** Progress on a terminal only. @param wanted false disables the display */
export function startProgress(wanted: boolean, clock: Stopwatch = realClock,
  stream: Terminal = process.stderr): Progress {
  return wanted && stream.isTTY ? new Display(clock, stream) : SILENT;
}

/** For the tools that can take hours: without `--json`, a log gets a line per minute too. */
export function toolProgress(io: { json: boolean; env: { clock: Stopwatch } }, isQuiet = false,
  stream: Terminal = process.stderr): Progress {
  return isQuiet || (io.json && !stream.isTTY) ? SILENT : new Display(io.env.clock, stream);
}
