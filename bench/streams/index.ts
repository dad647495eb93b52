/**
 * Measures streams of file data with fio, on ext4 and on scoutfs with and without request readers.
 * All are on loop devices in TMPDIR. Each figure is the median of interleaved rounds, after a
 * warm-up.
 *
 * The main thread's CPU time limits a mount on any hardware. Its unit is one memcpy of the same
 * bytes, which makes hosts comparable.
 */
import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import type { Subject } from '../macro/subjects.js';
import { Ext4Subject, ScoutfsSubject, commandsOf } from '../macro/subjects.js';
import { optionsOf, refuse } from '../options.js';
import { fail } from '../output.js';
import { median } from '../values.js';
import type { Row } from './rows.js';
import { TABLES } from './rows.js';

const opts = optionsOf(`usage: node dist/bench/streams/index.js [OPTION...]
Needs root, fio and mkfs.ext4.
  --only LIST    of the tables cpu, fio and latency
  --rounds N     rounds (3)
  --readers N    request_readers of the second mount (4)
  --build DIR    add the scoutfs of another built source tree`, {
  only: { type: 'string', default: [...TABLES.keys()].join() }, build: { type: 'string' },
  rounds: { type: 'string', default: '3' }, readers: { type: 'string', default: '4' },
});

function printLine(cells: readonly string[]): void {
  process.stdout.write(`| ${cells.join(' | ')} |\n`);
}

function subjectsOf(): Subject[] {
  const commands = commandsOf();
  const mount = commands.mount.map((word) =>
    word.replace('metadev_path', `request_readers=${opts.readers},$&`));

  const subjects = [new Ext4Subject(), new ScoutfsSubject(commands),
    new ScoutfsSubject({ ...commands, mount }, 'readers')];
  if (opts.build !== undefined) {
    subjects.push(new ScoutfsSubject(commandsOf(resolve(opts.build, 'dist')), 'other'));
  }
  return subjects;
}

async function measure(row: Row, dirs: readonly string[]): Promise<void> {
  const columns = dirs.map((dir) => ({ dir, rounds: [] as number[][] }));
  for (let round = 0; round <= Number(opts.rounds); round++) {
    for (const { dir, rounds } of columns) rounds.push(await row.run(dir));
  }

  const cells = columns.map(({ rounds: [warmUp = [], ...rounds] }) => {
    const medians = warmUp.map((_, i) => median(rounds.map((figures) => figures[i] ?? NaN)));
    return medians.map((value) => Number(value.toPrecision(3))).join(' / ');
  });
  printLine([row.name, ...cells]);
}

async function main(): Promise<void> {
  const tables = opts.only.split(',')
    .map((name) => TABLES.get(name) ?? refuse(`--only: there is no table ${name}`));
  const scratch = fs.mkdtempSync(join(tmpdir(), 'scoutfs-bench-'));
  process.env['SCOUTFS_RUN_DIR'] = join(scratch, 'run');

  const started: Subject[] = [];
  try {
    for (const subject of subjectsOf()) {
      fs.mkdirSync(join(scratch, subject.name));
      started.push(subject);
      await subject.start(join(scratch, subject.name), scratch);
    }

    const names = started.map((subject) => subject.name);
    for (const { title, rows } of tables) {
      printLine([title, ...names]);
      printLine(['---', ...names.map(() => '---')]);
      for (const row of rows) await measure(row, names.map((name) => join(scratch, name)));
      process.stdout.write('\n');
    }
  } finally {
    for (const subject of started) await subject.stop();
    fs.rmSync(scratch, { recursive: true, force: true });
  }
}

if (Number(opts.rounds) < 1) refuse('--rounds must be at least 1');
if (process.getuid?.() !== 0) refuse('needs root to mount');
await main().catch(fail);
