/**
 * The volume fuzzer: for each seed it corrupts a volume, then reads, mounts and modifies it.
 *
 *   node dist/test/fuzz/volumes.js --seed 123 --verbose     one case, traced step by step
 *   node dist/test/fuzz/volumes.js --from 1 --count 20000   many
 *
 * Multiple cases run in a child process. A supervisor kills it when a case times out or exceeds the
 * memory limit, records the seed, and continues with the next. Exits with 1 if any case failed.
 */
import { fileURLToPath } from 'node:url';
import { parseArgs } from 'node:util';
import { makeBases } from './bases.js';
import { runCase } from './case.js';
import type { CaseResult } from './case.js';
import { collectUnhandled, supervise, notifySupervisor } from './supervisor.js';
import type { CaseEvent } from './supervisor.js';

const PROGRESS_CASES = 100;

/** The result of a case, as the child process reports it. */
interface Outcome {
  result: Omit<CaseResult, 'outcome' | 'log'>;
  findings: number;
  mounted: boolean;
  forced: boolean;
  ops: number;
  errors: [string, number][];
}

export interface Totals {
  cases: number;
  mounted: number;
  /** Mounts that only their end by force has ended. */
  forced: number;
  withFindings: number;
  ops: number;
  maxMs: number;
  maxRssBytes: number;
  errors: Map<string, number>;
  failures: { seed: number; what: string }[];
}

/** Runs cases in a process of their own. `trace` gets a line for each failure and for progress. */
export async function fuzzVolumes(from: number, count: number, trace: (line: string) => void,
  seconds = Infinity): Promise<Totals> {
  const t: Totals = {
    cases: 0, mounted: 0, forced: 0, withFindings: 0, ops: 0, maxMs: 0, maxRssBytes: 0, errors: new Map(),
    failures: [],
  };
  const failed = (seed: number, what: string): void => {
    t.failures.push({ seed, what });
    trace(`FAIL seed ${seed}: ${what}\n  node dist/test/fuzz/volumes.js --seed ${seed} --verbose`);
  };
  t.maxRssBytes = await supervise<Outcome>({
    script: fileURLToPath(import.meta.url), from, count, seconds, failed,
    ended: (seed, o) => {
      add(t, o);
      if (o.result.failure !== null) failed(seed, describe(o.result));
      if (t.cases % PROGRESS_CASES === 0) trace(totalsText(t));
    },
  });
  return t;
}

function add(t: Totals, m: Outcome): void {
  t.cases += 1;
  t.mounted += m.mounted ? 1 : 0;
  t.forced += m.forced ? 1 : 0;
  t.withFindings += m.findings > 0 ? 1 : 0;
  t.ops += m.ops;
  t.maxMs = Math.max(t.maxMs, m.result.tookMs);
  for (const [errno, n] of m.errors) t.errors.set(errno, (t.errors.get(errno) ?? 0) + n);
}

function describe(r: Pick<CaseResult, 'base' | 'damage' | 'failure'>): string {
  return `volume ${r.base}\n    ${r.damage.join('\n    ')}\n  ${r.failure ?? ''}`;
}

export function totalsText(t: Totals): string {
  const errors = [...t.errors].map(([errno, n]) => `${errno} ${n}`).join(', ');
  return `${t.cases} volumes, ${t.failures.length} failures; check found damage in ${
    t.withFindings}, ${t.mounted} were mounted, ${t.forced} ended by force, ${t.ops} operations (${errors}); slowest ${
    Math.round(t.maxMs)} ms, most memory ${Math.round(t.maxRssBytes / 1048576)} MiB`;
}

/** Runs the cases of one process and reports each. */
async function work(from: number, count: number, notify: (m: CaseEvent<Outcome>) => Promise<void>,
  trace?: (line: string) => void): Promise<void> {
  const bases = await makeBases();
  const unhandled = collectUnhandled();
  for (let seed = from; seed < from + count; seed++) {
    await notify({ type: 'begin', seed });
    unhandled.length = 0;
    const r = await runCase(bases, seed, {
      nowMs: () => performance.now(), ...(trace === undefined ? {} : { trace }),
    });
    await new Promise((resolve) => { setImmediate(resolve); });
    const { outcome, ...result } = r;
    if (unhandled[0] !== undefined) result.failure ??= `unhandled error: ${unhandled[0]}`;
    await notify({ type: 'end', seed, result: {
      result, findings: outcome.findings, mounted: outcome.mounted, forced: outcome.forced,
      ops: outcome.ops, errors: [...outcome.errors],
    } });
  }
}

async function main(): Promise<void> {
  const { values: v } = parseArgs({ options: {
    seed: { type: 'string' }, verbose: { type: 'boolean' }, worker: { type: 'boolean' },
    from: { type: 'string', default: '1' }, count: { type: 'string', default: '1000' },
    seconds: { type: 'string' },
  } });
  const trace = (line: string): void => { process.stdout.write(`${line}\n`); };
  if (v.worker === true) {
    process.on('disconnect', () => { process.exit(1); });
    await work(Number(v.from), Number(v.count), notifySupervisor);
    process.exit(0);
  }
  if (v.seed !== undefined) {
    const failed: number[] = [];
    await work(Number(v.seed), 1, (m) => {
      if (m.type === 'end') {
        const { result } = m.result;
        if (result.failure !== null) failed.push(m.seed);
        trace(result.failure === null ? 'ok' : `FAIL ${describe(result)}`);
      }
      return Promise.resolve();
    }, v.verbose === true ? trace : undefined);
    process.exit(failed.length);
  }
  const t = await fuzzVolumes(Number(v.from), Number(v.count), trace,
    v.seconds === undefined ? Infinity : Number(v.seconds));
  trace(totalsText(t));
  process.exit(t.failures.length === 0 ? 0 : 1);
}

if (process.argv[1] === fileURLToPath(import.meta.url)) await main();
