/**
 * Compares fsync on ext4, and on scoutfs with the sync log off, on, and with file data. All are on
 * loop devices in TMPDIR. Each figure is the median of interleaved rounds, after a warm-up.
 *
 * Invariant: an SMB round counts only if all files are intact and, on scoutfs, the mount has
 * counted at least one fsync per file.
 *
 * For SMB, `smbclient` extracts a tar file over the loopback interface, to a Samba share with `sync
 * always = yes`.
 */
import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { join, relative } from 'node:path';
import { fileURLToPath } from 'node:url';
import type { Histogram } from '../../host/observe/op_times.js';
import type { Subject } from '../macro/subjects.js';
import { Ext4Subject, ScoutfsSubject, commandsOf, sh } from '../macro/subjects.js';
import { durationMs } from '../measure.js';
import { optionsOf, refuse } from '../options.js';
import { fail } from '../output.js';
import { median } from '../values.js';
import type { Samba } from './samba.js';
import { startSamba } from './samba.js';

const opts = optionsOf(`usage: node dist/bench/fsync/index.js [OPTION...]
Needs root, cc, mkfs.ext4, smbd and smbclient.
  --rounds N   rounds (3)
  --ms N       duration of each local workload (700)
  --files N    files in the tar archive (200)
  --no-smb     omit tar x over SMB`, {
  rounds: { type: 'string', default: '3' }, ms: { type: 'string', default: '700' },
  files: { type: 'string', default: '200' }, 'no-smb': { type: 'boolean' },
});
const FILES_PER_DIR = 25;
/** Each fits into one SMB write, and so causes one fsync. */
const FILE_BYTES = [500, 2000, 3000, 6000, 9000, 14_000, 30_000, 60_000];
const RUN_DIR = 'run';

interface Metrics {
  scoutfs_operation_duration_seconds?: { fsync?: Histogram };
}

interface Workload {
  name: string;
  /** @returns operations per second */
  run(dir: string, subject: Subject): number;
}

function localWorkloads(scratch: string): Workload[] {
  const program = join(scratch, 'load');
  const source = fileURLToPath(new URL('../../../bench/fsync/load.c', import.meta.url));
  sh('cc', '-O2', '-pthread', '-o', program, source);
  const load = (kind: string, threads: number) => (dir: string): number =>
    Number(sh('env', '-C', dir, program, kind, `${threads}`, opts.ms));
  return [
    { name: 'Create, write 4 KiB, fsync', run: load('create', 1) },
    { name: 'The same, 8 threads', run: load('create', 8) },
    { name: 'Overwrite 4 KiB, fdatasync', run: load('overwrite', 1) },
  ];
}

/** The fsyncs that the benchmark's mounts have served. */
function fsyncCount(scratch: string): number {
  return fs.readdirSync(join(scratch, RUN_DIR)).filter((name) => name.startsWith('f.'))
    .map((ident) => fs.readFileSync(join(scratch, RUN_DIR, ident, 'debug', 'metrics'), 'utf8'))
    .map((text) => (JSON.parse(text) as Metrics).scoutfs_operation_duration_seconds?.fsync)
    .flatMap((histogram) => histogram?.buckets ?? []).reduce((sum, count) => sum + count, 0);
}

function smbWorkload(scratch: string, samba: Samba): Workload {
  const [tree, archive] = [join(scratch, 'tree'), join(scratch, 'tree.tar')];
  const files = Number(opts.files);
  for (let i = 0; i < files; i++) {
    const dir = join(tree, `dir${Math.floor(i / FILES_PER_DIR)}`);
    fs.mkdirSync(dir, { recursive: true });
    fs.writeFileSync(join(dir, `file${i}`),
      Buffer.alloc(FILE_BYTES[i % FILE_BYTES.length] ?? 0, `${i} `));
  }
  sh('tar', '-C', tree, '-cf', archive, ...fs.readdirSync(tree));
  return { name: '`tar x` over SMB, files', run(dir, subject) {
    const before = fsyncCount(scratch);
    const elapsedMs = durationMs(() => { samba.client(relative(scratch, dir), '-Tx', archive); });
    const fsyncs = fsyncCount(scratch) - before;
    if (subject instanceof ScoutfsSubject && fsyncs < files) {
      throw new Error(`Samba called fsync only ${fsyncs} times for ${files} files`);
    }
    sh('diff', '-r', tree, dir);
    return files * 1000 / elapsedMs;
  } };
}

function measure(scratch: string, subjects: Subject[], workloads: Workload[]): void {
  const round = (workload: Workload): number[] => subjects.map((subject) => {
    const root = join(scratch, subject.name);
    const rate = workload.run(fs.mkdtempSync(join(root, 'round')), subject);
    // Otherwise this round's commit would run during that of the next subject.
    sh('sync', root);
    return rate;
  });
  process.stdout.write('| Per second | ext4 | Log off | Log on | With data | Off / ext4 | ' +
    'On / ext4 | With data / ext4 |\n|---|---|---|---|---|---|---|---|\n');
  for (const workload of workloads) {
    round(workload);
    const rounds = Array.from({ length: Number(opts.rounds) }, () => round(workload));
    const rates = subjects.map((_, i) => median(rounds.map((r) => r[i] ?? NaN)).toFixed(0));
    const ratios = subjects.map((_, i) =>
      median(rounds.map((r) => (r[i] ?? NaN) / (r[0] ?? NaN))).toFixed(2)).slice(1);
    process.stdout.write(`| ${[workload.name, ...rates, ...ratios].join(' | ')} |\n`);
  }
}

async function main(): Promise<void> {
  const usesSmb = opts['no-smb'] !== true;
  if (usesSmb) for (const program of ['smbd', 'smbclient']) sh(program, '--version');
  const scratch = fs.mkdtempSync(join(tmpdir(), 'scoutfs-bench-'));
  process.env['SCOUTFS_RUN_DIR'] = join(scratch, RUN_DIR);
  const commands = commandsOf();
  const mkfs = [...commands.mkfs, '--sync-log'];
  const mount = commands.mount.map((word) => word.replace('metadev_path', 'sync_log_data=1,$&'));
  const subjects = [new Ext4Subject(), new ScoutfsSubject(commands, 'off'),
    new ScoutfsSubject({ ...commands, mkfs }, 'on'),
    new ScoutfsSubject({ ...commands, mkfs, mount }, 'data')];
  const started: { stop(): Promise<void> }[] = [];
  try {
    const workloads = localWorkloads(scratch);
    for (const subject of subjects) {
      fs.mkdirSync(join(scratch, subject.name));
      started.push(subject);
      await subject.start(join(scratch, subject.name), scratch);
    }
    if (usesSmb) {
      const samba = await startSamba(scratch);
      started.push(samba);
      workloads.push(smbWorkload(scratch, samba));
    }
    measure(scratch, subjects, workloads);
  } finally {
    for (const each of started.reverse()) await each.stop();
    fs.rmSync(scratch, { recursive: true, force: true });
  }
}

for (const name of ['rounds', 'ms', 'files'] as const) {
  if (Number(opts[name]) < 1) refuse(`--${name} must be at least 1`);
}
if (process.getuid?.() !== 0) refuse('needs root to mount');
await main().catch(fail);
