/**
 * Measures what it costs that another mount has a file open: appends, and SQLite in WAL mode.
 *
 * FIRST and SECOND are one directory of a volume, through two mounts of any release. Each case
 * runs with the file closed on the second mount, open there, and written through both in turn.
 * The table has the median time per operation over the rounds, after one round of warm-up.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { optionsOf, refuse } from '../options.js';
import { columns } from '../output.js';
import { median } from '../values.js';

const USAGE = 'node dist/bench/cluster/shared_files.js --first DIR --second DIR [--rounds 9]';
const opts = optionsOf(USAGE, {
  first: { type: 'string' },
  second: { type: 'string' },
  rounds: { type: 'string', default: '9' },
});
const first = opts.first ?? refuse(USAGE);
const second = opts.second ?? refuse(USAGE);

const CASE_MS = 200;
const RECORD = Buffer.alloc(128, 'x');
const USES = ['closed', 'open', 'in turn'] as const;

interface Writer extends Disposable {
  write(): void;
}

function appender(path: string): Writer {
  const fd = fs.openSync(path, 'a');
  return {
    write: () => { fs.writeSync(fd, RECORD); },
    [Symbol.dispose]: () => { fs.closeSync(fd); },
  };
}

function database(path: string, synchronous: string): Writer {
  const db = new DatabaseSync(path);
  db.exec(`pragma journal_mode=WAL; pragma synchronous=${synchronous}`);
  db.exec('create table if not exists rows (value)');
  const insert = db.prepare('insert into rows values (?)');
  return {
    write: () => { insert.run(RECORD); },
    [Symbol.dispose]: () => { db.close(); },
  };
}

const CASES: Record<string, (path: string) => Writer> = {
  '128-byte append': appender,
  'SQLite transaction, synchronous=NORMAL': (path) => database(path, 'NORMAL'),
  'SQLite transaction, synchronous=FULL': (path) => database(path, 'FULL'),
};

/** @returns microseconds per operation */
function measure(open: (path: string) => Writer, use: (typeof USES)[number]): number {
  const name = crypto.randomUUID();
  using here = open(join(first, name));
  using there = use === 'closed' ? null : open(join(second, name));
  const writers = there !== null && use === 'in turn' ? [here, there] : [here];

  const startMs = performance.now();
  let count = 0;
  while (performance.now() < startMs + CASE_MS) writers[count++ % writers.length]?.write();
  return (performance.now() - startMs) * 1000 / count;
}

const rows = Object.entries(CASES).map(([what, open]) => {
  const rounds = Array.from({ length: Number(opts.rounds) + 1 },
    () => USES.map((use) => measure(open, use))).slice(1);
  return [what, ...USES.map((_, at) => median(rounds.map((us) => us[at] ?? NaN)).toFixed(0))];
});
process.stdout.write(`${columns([['us, on the second mount', ...USES], ...rows])}\n`);
