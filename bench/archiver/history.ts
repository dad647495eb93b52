/**
 * Benchmark of `archive mount` beside `restic mount` with the same files. It needs root.
 *
 * Each row starts a new mount with an empty cache, and counts from the start of its process. The
 * bytes that are read are compared with the originals. scoutfs has the history of
 * `history_archive.ts`, while restic has one snapshot, and does not take part in the row `large`.
 * The file of the row `copy` is archived from a real volume.
 */
import { spawn, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { readFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { text } from 'node:stream/consumers';
import { optionsOf, refuse } from '../options.js';
import { median } from '../values.js';
import {
  FILE_BYTES, STORED_FILES, contentsOf, pathOf, range, writeArchive,
} from './history_archive.js';
import type { Subject, Usage } from './history_mounts.js';
import {
  Bucket, measureMount, resticBackup, resticSubject, scoutfsArchive, scoutfsSubject, writePolicy,
} from './history_mounts.js';
import { MIB, Site, failOnSignal, finished } from './tools.js';

const ROWS = ['first', 'find', 'small', 'large', 'copy'];
const SMALL_FILES = 1000;
const MEMORY_MIB_MAX = 512;
const COPY_SPEED_MIN = 0.5;

const options = optionsOf(`node dist/bench/archiver/history.js [OPTION...]
  --only ROW,...   of ${ROWS.join(', ')} (all)
  --files N        in the rows first, find and small (100000)
  --large N        files in the row large (10000000)
  --parts N        catalogue parts after the base (4320)
  --mib N          size of the file in the row copy (1024)
  --rounds N       of the row copy (3)
  --keep DIR       keep the generated archives there, and reuse them`, {
  only: { type: 'string', default: ROWS.join(',') },
  files: { type: 'string', default: '100000' },
  large: { type: 'string', default: '10000000' },
  parts: { type: 'string', default: '4320' },
  mib: { type: 'string', default: '1024' },
  rounds: { type: 'string', default: '3' },
  keep: { type: 'string' },
});

type Limits = Partial<Omit<Usage, 'ms'>>;
type Work = (tree: string) => Promise<void>;

const rows = options.only.split(',');
const hasRestic = spawnSync('restic', ['version']).status === 0;

function print(row: string, subject: string, usage: Usage, verdict = ''): void {
  const { requests, fetchedMib, peakMib, ms } = usage;
  const cells = [row, subject, requests, fetchedMib.toFixed(1),
    Number.isNaN(peakMib) ? '' : peakMib.toFixed(0), (ms / 1000).toFixed(1), verdict];
  console.log(`| ${cells.join(' | ')} |`);
}

function verdictOf(usage: Usage, limits: Limits): string {
  const units = { requests: 'requests', fetchedMib: 'MiB fetched', peakMib: 'MiB of memory' };
  return (Object.entries(limits) as [keyof Limits, number][])
    .map(([key, limit]) => `${limit} ${units[key]}: ${usage[key] <= limit ? 'met' : 'MISSED'}`)
    .join('; ');
}

/** Creates a directory, unless `--keep` has it from an earlier run. */
async function generated(dir: string, name: string, write: (path: string) => Promise<void>):
Promise<string> {
  const path = join(options.keep ?? dir, name);
  if (fs.existsSync(path)) return path;

  const partial = `${path}.partial`;
  fs.rmSync(partial, { recursive: true, force: true });
  fs.mkdirSync(partial, { recursive: true });
  await write(partial);
  fs.renameSync(partial, path);
  return path;
}

async function archiveBucket(dir: string, files: number): Promise<Bucket> {
  const parts = Number(options.parts);
  return Bucket.of(
    await generated(dir, `${files}-${parts}`, (path) => writeArchive(path, files, parts)));
}

async function resticBucket(dir: string, files: number): Promise<Bucket> {
  return Bucket.of(await generated(dir, `${files}-restic`, async (repository) => {
    const source = join(dir, 'files');
    for (const nr of range(0, files)) {
      const path = join(source, pathOf(nr));
      fs.mkdirSync(dirname(path), { recursive: true });
      fs.writeFileSync(path, contentsOf(nr));
    }
    await resticBackup(source, repository);
  }));
}

/** Reads neighbouring files from the middle of those that have data, one after the other. */
function reading(files: number, count: number): Work {
  const first = Math.floor((Math.min(files, STORED_FILES) - count) / 2);
  return async (tree) => {
    for (const nr of range(first, first + count)) {
      const path = join(tree, pathOf(nr));
      if (!(await readFile(path)).equals(contentsOf(nr))) throw new Error(`${path}: wrong bytes`);
    }
  };
}

function finding(files: number): Work {
  const expected = range(0, files).map((nr) => `${pathOf(nr)} ${FILE_BYTES}`).sort().join('\n');
  return async (tree) => {
    const find = spawn('find', [`${tree}/`, '-type', 'f', '-printf', '%P %s\\n']);
    const [output] = await Promise.all([text(find.stdout), finished(find, 'find')]);
    if (output.trimEnd().split('\n').sort().join('\n') !== expected) {
      throw new Error(`${tree}: find lists other files or sizes`);
    }
  };
}

async function compare(dir: string, row: string, subjects: readonly Subject[], work: Work,
  limits: Limits): Promise<void> {
  for (const [i, subject] of subjects.entries()) {
    const usage = await measureMount(subject, dir, work);
    print(row, subject.name, usage, i === 0 ? verdictOf(usage, limits) : '');
  }
}

async function smallFileRows(dir: string, files: number): Promise<void> {
  using ours = await archiveBucket(dir, files);
  using theirs = hasRestic ? await resticBucket(dir, files) : null;
  const subjects = [scoutfsSubject(writePolicy(dir, 'near', ours), ours),
    ...theirs === null ? [] : [resticSubject(theirs)]];

  if (rows.includes('first')) {
    await compare(dir, `First byte of ${files} files`, subjects, reading(files, 1),
      { requests: 100, fetchedMib: 4 });
  }
  if (rows.includes('find')) {
    await compare(dir, `find of ${files} files`, subjects, finding(files),
      { requests: 300, peakMib: MEMORY_MIB_MAX });
  }
  if (rows.includes('small')) {
    await compare(dir, `Read ${SMALL_FILES} small files`, subjects, reading(files, SMALL_FILES),
      { requests: 100 });
  }
}

async function largeRow(dir: string, files: number): Promise<void> {
  using ours = await archiveBucket(dir, files);
  await compare(dir, `First byte of ${files} files`,
    [scoutfsSubject(writePolicy(dir, 'near', ours), ours)], reading(files, 1),
    { requests: 300, peakMib: MEMORY_MIB_MAX });
}

/** Writes the file `source/file`, its archive `target`, and its repository `restic`. */
async function writeLargeFile(dir: string, mib: number): Promise<void> {
  const site = new Site();
  try {
    await site.create(mib * MIB);
    site.writeLargeFile(site.path('file'), mib);
    await site.archive('run', '--once');
    fs.cpSync(site.path('file'), join(dir, 'source', 'file'));
    fs.cpSync(join(site.rig.dir, 'target'), join(dir, 'target'), { recursive: true });
  } finally {
    await site.end();
  }
  if (hasRestic) await resticBackup(join(dir, 'source'), join(dir, 'restic'));
}

async function copyRow(dir: string, mib: number): Promise<void> {
  const stored = await generated(dir, `${mib}-mib`, (path) => writeLargeFile(path, mib));
  using ours = await Bucket.of(join(stored, 'target'));
  using theirs = hasRestic ? await Bucket.of(join(stored, 'restic')) : null;
  const [policy, copy] = [writePolicy(dir, 't', ours), join(dir, 'copy')];
  const run = (program: string, ...args: string[]): Promise<void> =>
    finished(spawn(program, args), program);

  // `restore` ends with syncfs(2), so the copies do too.
  const copyFrom = (subject: Subject) => (): Promise<Usage> =>
    measureMount(subject, dir, async (tree) => {
      await run('cp', join(tree, 'file'), copy);
      await run('sync', '--file-system', copy);
    });
  const restore = (): Promise<Usage> => ours.measure(() => finished(
    scoutfsArchive('restore', '--policy', policy, '--to', copy, '/file'), 'archive restore'));
  const contenders = [
    { name: 'archive mount', measure: copyFrom(scoutfsSubject(policy, ours)) },
    { name: 'archive restore', measure: restore },
    ...theirs === null ? [] : [{ name: 'restic mount', measure: copyFrom(resticSubject(theirs)) }],
  ].map((each) => ({ ...each, usages: [] as Usage[] }));

  for (let round = 0; round < Number(options.rounds); round++) {
    for (const { measure, usages } of round % 2 === 0 ? contenders : contenders.toReversed()) {
      await run('sync', '--file-system', dir);
      usages.push(await measure());
      await run('cmp', join(stored, 'source', 'file'), copy);
      fs.rmSync(copy);
    }
  }

  const medians = contenders.map(({ usages }) => median(usages.map(({ ms }) => ms)));
  const [mountMs = NaN, restoreMs = NaN] = medians;
  const speed = restoreMs / mountMs;
  const verdict = `${COPY_SPEED_MIN} of the speed of restore: ${
    speed >= COPY_SPEED_MIN ? 'met' : 'MISSED'} with ${speed.toFixed(2)}`;
  for (const [i, { name, usages }] of contenders.entries()) {
    const usage = usages.find(({ ms }) => ms === medians[i]) as Usage;
    print(`Copy ${mib} MiB`, name, usage, i === 0 ? verdict : '');
  }
}

const unknown = rows.find((row) => !ROWS.includes(row));
if (unknown !== undefined) refuse(`--only: there is no row ${JSON.stringify(unknown)}`);
if (Number(options.files) < SMALL_FILES) refuse(`--files must be at least ${SMALL_FILES}`);
if (Number(options.rounds) < 1) refuse('--rounds must be at least 1');

failOnSignal();
if (!hasRestic) console.log('restic is not installed, so it is left out.\n');
console.log('| Row | Reader | Requests | MiB fetched | Peak RSS in MiB | Seconds | Target |');
console.log(`${'|---'.repeat(7)}|`);

const dir = fs.realpathSync(fs.mkdtempSync(join(tmpdir(), 'scoutfs-bench-')));
try {
  if (['first', 'find', 'small'].some((row) => rows.includes(row))) {
    await smallFileRows(dir, Number(options.files));
  }
  if (rows.includes('large')) await largeRow(dir, Number(options.large));
  if (rows.includes('copy')) await copyRow(dir, Number(options.mib));
} finally {
  fs.rmSync(dir, { recursive: true });
}
