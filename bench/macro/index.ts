/**
 * The macro benchmark. It compares scoutfs with ext4, with in-memory file systems on our FUSE
 * channel and on libfuse, and with other cluster file systems if they are installed.
 *
 * All subjects are mounted at once and measured in turn, in reverse order every other round.
 * Background load and the previous subject's writeback thus affect all of them equally. The table
 * shows medians over the rounds. `memfs` measures the cost of the transport; operations per second
 * and median latency are each followed by their ratio to it. On a busy machine, latency is the more
 * stable figure. `replay` is the floor for one process's fsync (replay.c), and `--durable` runs only
 * the phases that wait for the device: fsync, seqwrite and directwrite.
 *
 * A build is scoutfs from another source tree (DIR, or its `dist`), for before-and-after
 * comparisons. `--save` writes the medians, `--against` compares a run with saved medians, and
 * `--html` writes them as a web page. The placeholders META, DATA, DIR and PORT in WORDS are
 * substituted. Needs root.
 */
import { execFileSync, spawn } from 'node:child_process';
import * as fs from 'node:fs';
import { cpus, release, tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { optionsOf, refuse } from '../options.js';
import { fail, log } from '../output.js';
import { GlusterSubject, MooseSubject } from './clustered.js';
import { page } from './page.js';
import { Tree } from './programs.js';
import { parseSaved, runOf, table } from './results.js';
import type { Phase, Rounds, Run, Saved } from './results.js';
import {
  Ext4Subject, LibfuseSubject, MemSubject, ReplaySubject, ScoutfsSubject, Unavailable, commandsOf,
} from './subjects.js';
import type { Subject } from './subjects.js';

const here = fileURLToPath(new URL('.', import.meta.url));
/** A round of one subject that takes longer is stuck. */
const ROUND_TIMEOUT_MS = 300_000;
/** Uncounted warm-up rounds: real mounts run for months, and JIT compilation takes seconds. */
const WARM_UP_ROUNDS = 2;
/** As in the generators. */
const FILES_PER_FSYNC = 20;

const USAGE = `npm run bench:macro -- [--rounds 3] [--files 2000] [--seq-mib 64] [--procs 1,8]
  [--only libfuse,memfs,ext4,replay,scoutfs,moosefs,glusterfs] [--durable]
  [--json] [--ts-generator] [--build NAME=DIR ...]
  [--save FILE] [--against FILE] [--html FILE]
  [--scoutfs-mkfs 'WORDS'] [--scoutfs-mount 'WORDS'] [--scoutfs-umount 'WORDS']`;

const opts = optionsOf(USAGE, {
  rounds: { type: 'string', default: '3' },
  files: { type: 'string', default: '2000' },
  'seq-mib': { type: 'string', default: '64' },
  procs: { type: 'string', default: '1,8' },
  only: { type: 'string', default: 'libfuse,memfs,ext4,replay,scoutfs,moosefs,glusterfs' },
  durable: { type: 'boolean', default: false },
  json: { type: 'boolean', default: false },
  build: { type: 'string', multiple: true, default: [] },
  save: { type: 'string' },
  against: { type: 'string' },
  html: { type: 'string' },
  'ts-generator': { type: 'boolean', default: false },
  'scoutfs-mkfs': { type: 'string' },
  'scoutfs-mount': { type: 'string' },
  'scoutfs-umount': { type: 'string' },
});

/** The load generator's command: the C program if a compiler is available. */
function generator(scratch: string): string[] {
  const binary = join(scratch, 'generator');
  const source = join(here, '../../../bench/macro/generator.c');
  if (!opts['ts-generator']) {
    try {
      execFileSync('cc', ['-O2', '-o', binary, source, '-pthread'], { stdio: 'pipe' });
      return [binary];
    } catch {
      log('generator: no C compiler, using Node (its own cost is in the numbers)');
    }
  }
  return [process.execPath, join(here, 'generator.js')];
}

/** The command for one round of a subject. */
function roundOf(subject: Subject, generate: string[], dir: string, procs: number): string[] {
  // each process gets its share, so that runs take about as long with any number of them
  const share = (total: string): string => String(Math.max(1, Math.floor(Number(total) / procs)));
  return subject.command?.(Math.floor(Number(opts.files) / FILES_PER_FSYNC) + 1) ??
    [...generate, dir, String(procs), share(opts.files), share(opts['seq-mib']),
      ...opts.durable ? ['durable'] : []];
}

function load([program = '', ...args]: string[]): Promise<Phase[]> {
  return new Promise((done, failed) => {
    const child = spawn(program, args, { stdio: ['ignore', 'pipe', 'pipe'],
      timeout: ROUND_TIMEOUT_MS, killSignal: 'SIGKILL' });
    let out = '';
    let err = '';
    child.stdout.on('data', (b: Buffer) => { out += b.toString(); });
    child.stderr.on('data', (b: Buffer) => { err += b.toString(); });
    child.once('error', failed);
    child.once('close', (code) => {
      if (code === 0) done(out.trim().split('\n').map((l) => JSON.parse(l) as Phase));
      else failed(new Error(err.trim().split('\n').at(-1) ?? `generator: ${String(code)}`));
    });
  });
}

async function measure(procs: number, command: string[], tree: Tree,
  mounted: [Subject, string][]): Promise<Map<string, Rounds>> {
  const results = new Map<string, Rounds>(mounted.map(([s]) => [s.name, new Map()]));
  for (let round = -WARM_UP_ROUNDS; round < Number(opts.rounds); round++) {
    for (const [subject, dir] of round % 2 === 0 ? mounted : mounted.toReversed()) {
      const rounds = results.get(subject.name);
      try {
        const phases = await load(roundOf(subject, command, dir, procs));
        if (procs === 1 && !opts.durable && subject.command === undefined) {
          phases.push(...await tree.round(dir));
        }
        if (round < 0) continue;
        for (const p of phases) {
          rounds?.set(p.phase, [...(rounds.get(p.phase) ?? []), p]);
        }
      } catch (e) {
        const why = e instanceof Error ? e.message : String(e);
        log(`${subject.name}: round ${round} failed: ${why}`);
        // the medians cover fewer rounds than the table states
        process.exitCode = 1;
      }
    }
  }
  return results;
}

function buildOf(text: string): Subject {
  const [, name = '', dir = ''] = /^([^=/]+)=(.+)$/.exec(text) ??
    refuse(`--build takes NAME=DIR, not ${JSON.stringify(text)}`);
  const dist = join(dir, 'dist');
  return new ScoutfsSubject(commandsOf(fs.existsSync(dist) ? dist : dir), name);
}

function chosen(): Subject[] {
  const own = commandsOf();
  const words = (text: string | undefined, or: readonly string[]): readonly string[] =>
    text === undefined ? or : text.split(/\s+/);
  const scoutfs = new ScoutfsSubject({
    mkfs: words(opts['scoutfs-mkfs'], own.mkfs), mount: words(opts['scoutfs-mount'], own.mount),
    umount: words(opts['scoutfs-umount'], own.umount),
  });
  const all: Subject[] = [new LibfuseSubject(), new MemSubject(), new Ext4Subject(),
    new ReplaySubject(), scoutfs, new MooseSubject(), new GlusterSubject()];
  const builds = opts.build.map(buildOf);
  const known = [...all, ...builds].map((s) => s.name);
  const twice = known.find((name, i) => known.indexOf(name) < i);
  if (twice !== undefined) refuse(`--build: the name ${twice} is taken, choose another`);
  const names = opts.only.split(',');
  const unknown = names.find((name) => name !== '' && !known.includes(name));
  if (unknown !== undefined) refuse(`--only: ${unknown} is not one of ${known.join(', ')}`);
  return [...all.filter((s) => names.includes(s.name)), ...builds];
}

/** The results in the format of `--save`. */
function savedOf(runs: Run[]): Saved {
  return {
    format: 1, at: new Date().toISOString(), runs,
    machine: `${cpus().length} × ${cpus()[0]?.model ?? 'unknown CPU'}, Linux ${release()}, ` +
      `Node ${process.versions.node}`,
    command: ['npm run bench:macro --', ...process.argv.slice(2)].join(' '),
  };
}

/** Writes the files requested by `--save` and `--html`. */
function keep(runs: Run[], before: Saved | undefined): void {
  const saved = savedOf(runs);
  if (opts.save !== undefined) {
    fs.writeFileSync(opts.save, `${JSON.stringify(saved, null, 1)}\n`);
  }
  if (opts.html !== undefined) fs.writeFileSync(opts.html, page(saved, before));
}

async function main(subjects: Subject[]): Promise<void> {
  const before = opts.against === undefined ? undefined
    : parseSaved(fs.readFileSync(opts.against, 'utf8'), opts.against);
  const runs: Run[] = [];
  const scratch = fs.mkdtempSync(join(tmpdir(), 'scoutfs-bench-'));
  const mounted: [Subject, string][] = [];
  try {
    const command = generator(scratch);
    const tree = new Tree(scratch);
    for (const subject of subjects) {
      const dir = join(scratch, subject.name);
      fs.mkdirSync(dir);
      try {
        await subject.start(dir, scratch);
        mounted.push([subject, dir]);
      } catch (e) {
        await subject.stop();
        if (!(e instanceof Unavailable)) throw e;
        log(`${subject.name}: skipped: ${e.message}`);
      }
    }
    for (const procs of opts.procs.split(',').map(Number)) {
      const results = await measure(procs, command, tree,
        mounted.filter(([s]) => procs === 1 || s.command === undefined));
      const run = runOf(procs, Number(opts.rounds), results);
      runs.push(run);
      process.stdout.write(opts.json
        ? `${JSON.stringify({ procs, results: [...results].map(([name, r]) =>
          ({ name, phases: Object.fromEntries(r) })) })}\n`
        : `${table(run, before?.runs.find((r) => r.procs === procs))}\n\n`);
    }
    keep(runs, before);
  } finally {
    for (const [subject] of mounted) await subject.stop();
    fs.rmSync(scratch, { recursive: true, force: true });
  }
}

for (const path of [opts.save, opts.html]) {
  if (path !== undefined && !fs.existsSync(dirname(path))) refuse(`${path}: no such directory`);
}
const wanted = chosen();
if (process.getuid?.() === 0) await main(wanted).catch(fail);
else fail('needs root to mount');
