/**
 * Progress display on standard error for long operations on a terminal: percentage, rate and
 * estimated time left.
 *
 *   checking ████████░░░░░░░░ 51% of 98304 metadata blocks, 41000/s, 2 s left
 *   1203000 found, 60000/s
 */
import type { Clock } from '../env/clock.js';
import { realClock } from '../env/clock.js';
import { ageText, printable } from '../util/text.js';

/** Maximum refresh rate. */
const PROGRESS_PER_SECOND = 5;
/** The rate is not meaningful before this time. */
const PACE_LEAST_MS = 1000;
const ENDING = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const;

export interface Progress {
  /** Progress of step `what`, in metadata blocks unless another unit is given. */
  update(what: string, done: number, total: number, unit?: string): void;
  /** Shows a status line. */
  print(line: string): void;
  /** Progress when the total is unknown. */
  count(what: string, done: number): void;
  stop(): void;
}

/** Rounds up, so that unfinished work never has 0 s left. */
const timeLeft = (ms: number): string => ageText(Math.ceil(ms / 1000) * 1000);

/** `, 41000/s, 2 s left`; empty until the rate is known. `total` is 0 if unknown. */
export function paceText(done: number, total: number, elapsedMs: number): string {
  if (elapsedMs < PACE_LEAST_MS || done === 0) return '';
  const perMs = done / elapsedMs;
  const rate = perMs * 1000;
  const left = total > done ? `, ${timeLeft((total - done) / perMs)} left` : '';
  return `, ${rate < 10 ? rate.toFixed(1) : Math.round(rate)}/s${left}`;
}

/** @param wanted false disables the display */
export async function startProgress(wanted: boolean, clock: Clock = realClock): Promise<Progress> {
  const nothing = (): undefined => undefined;
  if (!wanted) return { update: nothing, print: nothing, count: nothing, stop: nothing };
  const { default: { Format, SingleBar } } = await import('cli-progress');
  let [text, what, startMs] = ['', '', clock.monotonicMs()];
  const bar = new SingleBar({
    format: (options, params) => text.replace('{bar}', () =>
      Format.BarFormat(params.progress, options)),
    stream: process.stderr, fps: PROGRESS_PER_SECOND, clearOnComplete: true, hideCursor: true,
  });
  const stop = (): void => {
    for (const signal of ENDING) process.off(signal, end);
    bar.stop();
  };
  // Restore the cursor and line wrapping before the signal terminates the process.
  const end = (signal: NodeJS.Signals): void => {
    stop();
    process.kill(process.pid, signal);
  };
  for (const signal of ENDING) process.on(signal, end);
  bar.start(0, 0);
  /** Time spent in the current step. Each step has its own rate. */
  const elapsedMs = (now: string): number => {
    const nowMs = clock.monotonicMs();
    if (now !== what) startMs = nowMs;
    what = now;
    return nowMs - startMs;
  };
  return {
    update: (now, done, total, unit = 'metadata blocks') => {
      const pace = paceText(done, total, elapsedMs(now));
      const percent = total === 0 ? 0 : Math.floor(done / total * 100);
      text = `${now} {bar} ${percent}% of ${total} ${unit}${pace}`;
      bar.setTotal(total);
      bar.update(done);
    },
    print: (line) => { text = printable(line).slice(0, process.stderr.columns - 1); },
    count: (now, done) => {
      text = `${done} ${now}${paceText(done, 0, elapsedMs(now))}`;
      bar.update(done);
    },
    stop,
  };
}
