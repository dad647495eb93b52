/**
 * Prints the modelled rates of the archive manager on LTO-9 (model.ts), and exits with 1 if a
 * target is missed. Below the default size, fixed costs distort the rates.
 */
import { optionsOf, refuse } from '../options.js';
import { columns } from '../output.js';
import type { Setup } from './model.js';
import type { Result } from './workloads.js';
import {
  CARTRIDGES, readDirectory, readFile, recallDuringWrites, restoreDirectory, stageDirectory, verify,
  write,
} from './workloads.js';

const USAGE = `node dist/bench/tape/index.js [--only NAME,...] [--trace] [--gib 250] [--pipe 600]
  --only    the workloads; a relative target is judged only if its reference runs too
  --trace   print every motion of the drives
  --gib     the size of the workloads write* and sample*; 940 is 1 TB
  --pipe    MB/s between the agent and each process of the tape program`;

const opts = optionsOf(USAGE, {
  only: { type: 'string' },
  trace: { type: 'boolean', default: false },
  gib: { type: 'string', default: '250' },
  pipe: { type: 'string', default: '600' },
});
const gib = Number(opts.gib);
const base: Setup = { pipeMbPerSec: Number(opts.pipe) };
/** The read workloads use it too, because it builds their archives in less CPU time. */
const sampled: Setup = { ...base, isSampled: true };
const SIZES_GIB = { recall: 160, verify: 90, cat: 94 };
const results = new Map<string, Result>();

type Judge = (result: Result) => { text: string; isMet: boolean } | undefined;
type Row = [name: string, run: () => Promise<Result>, judge?: Judge];

const rate = (min: number): Judge => (r) => ({ text: `>= ${min} MB/s`, isMet: r.mbPerSec >= min });
const oneLoadEach: Judge = (r) =>
  ({ text: `<= ${CARTRIDGES} loads`, isMet: r.counters.loads <= CARTRIDGES });
const readOnce: Judge = ({ readsPerContainer = Infinity }) =>
  ({ text: '<= 1.4 reads', isMet: readsPerContainer <= 1.4 });
const relativeTo = (name: string, min: number): Judge => (r) => {
  const ratio = r.mbPerSec / (results.get(name)?.mbPerSec ?? NaN);
  return Number.isNaN(ratio) ? undefined
    : { text: `${ratio.toFixed(2)} >= ${min} x ${name}`, isMet: ratio >= min };
};

function writeRows(name: string, setup: Setup, mbPerSec: number): Row[] {
  const onTwoHosts = (suffix: string, more: Partial<Setup>): Row => [`${name}-${suffix}`,
    () => write({ ...setup, ...more }, gib, ['a', 'b']), relativeTo(name, 0.9)];
  return [
    [name, () => write(setup, gib), rate(mbPerSec)],
    onTwoHosts('shared', { hasLocalSpools: true }),
    onTwoHosts('remote', { hosts: [['a']] }),
    [`${name}-2-drives`, () => write({ ...setup, drives: 2 }, gib), relativeTo(name, 1.8)],
  ];
}

const ROWS: Row[] = [
  ...writeRows('write', base, 160),
  ...writeRows('sample', sampled, 320),
  ['recall', () => recallDuringWrites(base, SIZES_GIB.recall)],
  ['recall-2-drives', () => recallDuringWrites({ ...base, drives: 2 }, SIZES_GIB.recall)],
  ['restore', () => restoreDirectory(sampled), oneLoadEach],
  ['stage', () => stageDirectory(sampled), oneLoadEach],
  ['verify', () => verify(sampled, SIZES_GIB.verify), oneLoadEach],
  ['tar', () => readDirectory(sampled), readOnce],
  ['cat', () => readFile(sampled, SIZES_GIB.cat), readOnce],
  ['cat-remote', () => readFile({ ...sampled, hosts: [['a']] }, SIZES_GIB.cat, 'b'), readOnce],
];

function detailOf({ recallSec, daysPerPb, readsPerContainer }: Result): string {
  if (recallSec !== undefined) return `recall in ${recallSec.toFixed(0)} s`;
  if (daysPerPb !== undefined) return `${daysPerPb.toFixed(0)} days per PB`;
  return readsPerContainer === undefined ? '' : `${readsPerContainer.toFixed(2)} reads`;
}

function traceOf(name: string, { trace, startMs }: Result): string {
  return columns([[name, 'start s', 'duration s', 'drive', 'cartridge'], ...trace.map((e) =>
    [e.kind, ((e.atMs - startMs) / 1000).toFixed(1), e.seconds.toFixed(1), String(e.drive),
      e.cartridge])]);
}

function printRow(name: string, cells: string[], notes: string[]): void {
  const line = [name.padEnd(16), ...cells.map((cell) => cell.padStart(9)), ...notes];
  process.stdout.write(`${line.filter((part) => part !== '').join('  ')}\n`);
}

const names = ROWS.map(([name]) => name);
const only = opts.only?.split(',') ?? names;
if (only.some((name) => !names.includes(name))) refuse(`--only takes ${names.join(', ')}`);
if (gib === 0 || base.pipeMbPerSec === 0) refuse('--gib and --pipe must be at least 1');

printRow('workload', ['MB/s', 'seconds', 'loads', 'reversals', 'flushes'], []);
for (const [name, run, judge] of ROWS.filter(([each]) => only.includes(each))) {
  const result = await run();
  const [{ loads, reversals, flushes }, verdict] = [result.counters, judge?.(result)];
  results.set(name, result);
  if (opts.trace) process.stdout.write(`${traceOf(name, result)}\n\n`);
  for (const warning of new Set(result.warnings)) process.stderr.write(`${name}: ${warning}\n`);
  if (verdict?.isMet === false) process.exitCode = 1;
  printRow(name,
    [result.mbPerSec, result.elapsedSec, loads, reversals, flushes].map((n) => n.toFixed(0)),
    [detailOf(result), verdict ? `${verdict.isMet ? 'met' : 'MISSED'}: ${verdict.text}` : '']);
}
