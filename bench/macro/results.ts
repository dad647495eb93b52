/**
 * Macro benchmark results as medians: the tables, and the file that later runs are compared with.
 *
 * Absolute speeds are unreliable on a busy machine. The ratio to the baseline, which ran in the
 * same rounds, is more stable, so two runs are compared by their ratios.
 */
import { columns as alignColumns } from '../output.js';

export const BASE = 'memfs';

/** One phase of one round, as the generators print it. */
export interface Phase {
  phase: string;
  ops: number;
  sec: number;
  p50us: number;
  p99us: number;
}

/** Results of one subject and process count: phase name to one entry per round. */
export type Rounds = Map<string, Phase[]>;

export interface Medians {
  opsPerSec: number;
  p50us: number;
}

/** All subjects with one number of processes; phases in the order in which they ran. */
export interface Run {
  procs: number;
  rounds: number;
  subjects: { name: string; phases: Record<string, Medians> }[];
}

/** What `--save` writes and `--against` reads. */
export interface Saved {
  format: 1;
  /** ISO 8601 */
  at: string;
  machine: string;
  command: string;
  runs: Run[];
}

function median(numbers: readonly number[]): number {
  const sorted = [...numbers].sort((a, b) => a - b);
  return sorted[Math.floor((sorted.length - 1) / 2)] ?? NaN;
}

export function runOf(procs: number, rounds: number, results: Map<string, Rounds>): Run {
  const subjects = [...results].map(([name, phases]) => ({
    name, phases: Object.fromEntries([...phases].map(([phase, all]) => [phase, {
      opsPerSec: median(all.map((p) => p.ops / p.sec)), p50us: median(all.map((p) => p.p50us)),
    }])),
  }));
  return { procs, rounds, subjects };
}

/** The baseline of a run's ratios: memfs, or the first subject if memfs did not run. */
export function baseOf({ subjects }: Run): string {
  return subjects.some((s) => s.name === BASE) ? BASE : subjects[0]?.name ?? BASE;
}

export function phasesOf(run: Run): string[] {
  return [...new Set(run.subjects.flatMap((s) => Object.keys(s.phases)))];
}

export function medians(run: Run | undefined, subject: string, phase: string): Medians | undefined {
  return run?.subjects.find((s) => s.name === subject)?.phases[phase];
}

/** Operations per second relative to another subject; NaN when one did not run. */
export function ratio(run: Run | undefined, subject: string, phase: string, to: string): number {
  const mine = medians(run, subject, phase)?.opsPerSec ?? NaN;
  return mine / (medians(run, to, phase)?.opsPerSec ?? NaN);
}

/** Speedup over an earlier run, with both normalized to this run's baseline. */
export function change(run: Run, before: Run | undefined, subject: string, phase: string): number {
  const base = baseOf(run);
  return ratio(run, subject, phase, base) / ratio(before, subject, phase, base);
}

export function quotient(n: number): string {
  return Number.isFinite(n) ? n.toFixed(2) : '-';
}

export function short(n: number): string {
  if (!Number.isFinite(n)) return '-';
  if (n >= 10_000) return `${(n / 1000).toFixed(0)} k`;
  return n >= 1000 ? `${(n / 1000).toFixed(1)} k` : n.toFixed(0);
}

/** The columns of one subject: heading and the text for a phase. */
function columns(run: Run, name: string, before: Run | undefined):
[string, (phase: string) => string][] {
  const of = (phase: string): Medians | undefined => medians(run, name, phase);
  const own: [string, (phase: string) => string][] = [
    [`${name} ops/s`, (p) => short(of(p)?.opsPerSec ?? NaN)],
    ['p50 us', (p) => of(p)?.p50us.toFixed(1) ?? '-'],
  ];
  const base = baseOf(run);
  if (name === base) return own;
  own.splice(1, 0, [`/${base}`, (p) => quotient(ratio(run, name, p, base))]);
  own.push([`/${base}`, (p) =>
    quotient((of(p)?.p50us ?? NaN) / (medians(run, base, p)?.p50us ?? NaN))]);
  if (before !== undefined) own.push(['now/then', (p) => quotient(change(run, before, name, p))]);
  return own;
}

export function table(run: Run, before?: Run): string {
  const all = run.subjects.flatMap((s) => columns(run, s.name, before));
  const rows = [['phase', ...all.map(([heading]) => heading)],
    ...phasesOf(run).map((phase) => [phase, ...all.map(([, text]) => text(phase))])];
  return [`${run.procs} process${run.procs === 1 ? '' : 'es'}, medians of ${run.rounds} rounds:`,
    alignColumns(rows)].join('\n');
}

/** @throws a one-line error if the file is invalid */
export function parseSaved(text: string, path: string): Saved {
  let saved: Partial<Saved> | null;
  try {
    saved = JSON.parse(text) as Partial<Saved> | null;
  } catch {
    throw new Error(`${path}: not JSON`);
  }
  if (saved?.format !== 1 || !Array.isArray(saved.runs)) {
    throw new Error(`${path}: not a file written by --save`);
  }
  return saved as Saved;
}
