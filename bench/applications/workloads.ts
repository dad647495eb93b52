/**
 * The applications of the benchmark in index.ts, as bash scripts that run in an empty directory.
 *
 * A workload's data and its number of operations both grow with `scale`, so the cost per operation
 * should stay the same. Every workload reads its data back, and a script fails on wrong data.
 *
 * At size 1:
 *   sqlite  20,000 rows of 1 kB, loaded 1,000 per transaction, and 1,000 scattered updates, 100 per
 *           transaction, with a rollback journal
 *   git     2,000 files of 0.5 to 30 kB, one of them modified
 *   image   the same files in a sparse ext4 image of 128 MiB, and 2,048 direct writes by fio
 *
 * Scans and reads begin with the database or image evicted from the page cache.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { sh } from '../../test/lib/mounted.js';

const ROWS = 20_000;
const ROWS_PER_LOAD = 1000;
const UPDATES = 1000;
const UPDATES_PER_COMMIT = 100;
const FILES = 2000;
const FILES_PER_DIR = 50;
const FILE_BYTES = [500, 2000, 3000, 6000, 9000, 14_000, 30_000];
const STATUS_RUNS = 3;
const IMAGE_MIB = 128;
const IMAGE_WRITES = 2048;
/** A prime that divides no row count, so its multiples visit distinct rows. */
const STRIDE = 7919;

export interface Step {
  script: string;
  /** Absent for preparations and checks, which are not measured. */
  measured?: { name: string; ops: number };
}

export interface Workload {
  steps: Step[];
  /** Runs last, also after a failure. */
  cleanup?: string;
}

function measured(name: string, ops: number, script: string): Step {
  return { script, measured: { name, ops } };
}

function evict(file: string): Step {
  return { script: `sync ${file}; dd if=${file} iflag=nocache count=0 status=none` };
}

/** Writes a git repository of small files, and a tar file of them. @returns the repository */
function sourceTree(scratch: string, files: number): string {
  const tree = join(scratch, `tree-${files}`);
  if (fs.existsSync(tree)) return tree;

  for (let i = 0; i < files; i++) {
    const dirNr = Math.floor(i / FILES_PER_DIR);
    const dir = join(tree, `dir-${dirNr % 10}`, `part-${dirNr}`);
    fs.mkdirSync(dir, { recursive: true });
    fs.writeFileSync(join(dir, `file-${i}`),
      Buffer.alloc(FILE_BYTES[i % FILE_BYTES.length] ?? 0, `file ${i}\n`));
  }

  sh(`set -e; tar cf '${tree}.tar' dir-*; git init -q; git add .
    git -c user.name=bench -c user.email=bench@localhost -c gc.auto=0 commit -qm tree
    git repack -qad`, tree);
  return tree;
}

/** Rows of 1 kB, with SQLite's defaults: a rollback journal and synchronous commits. */
function sqlite(scale: number): Workload {
  const [rows, updates] = [ROWS * scale, UPDATES * scale];
  const body = (version: string): string => `printf('%01000d', id * 2 + ${version})`;
  const batches = (total: number, size: number, statement: string): string =>
    `for ((i = 0; i < ${total}; i += ${size})); do
      echo "WITH n(id) AS (SELECT value FROM generate_series($i, $i + ${size - 1})) ${statement};"
    done | sqlite3 -bail db`;
  const expect = (query: string, result: string): string =>
    `test "$(sqlite3 db "${query}")" = '${result}'`;
  const scan = `SELECT count(*), sum(version) FROM t WHERE body = ${body('version')}`;

  return {
    steps: [
      { script: 'sqlite3 db "CREATE TABLE t(id INTEGER PRIMARY KEY, version, body)"' },
      measured('SQLite load (row)', rows,
        batches(rows, ROWS_PER_LOAD, `INSERT INTO t SELECT id, 0, ${body('0')} FROM n`)),
      evict('db'),
      measured('SQLite scan (row)', rows, expect(scan, `${rows}|0`)),
      measured('SQLite update (row)', updates, batches(updates, UPDATES_PER_COMMIT,
        `UPDATE t SET version = 1, body = ${body('1')}
          WHERE id IN (SELECT id * ${STRIDE} % ${rows} FROM n)`)),
      evict('db'),
      { script: expect(scan, `${rows}|${updates}`) },
      { script: expect('PRAGMA integrity_check', 'ok') },
    ],
  };
}

function git(scale: number, scratch: string): Workload {
  const files = FILES * scale;
  const tree = sourceTree(scratch, files);
  const changed = 'dir-0/part-0/file-0';
  const status = `test "$(git status --porcelain)" = ' M ${changed}'`;

  return {
    steps: [
      measured('git clone (file)', files, `git clone -q --no-hardlinks '${tree}' .`),
      { script: `diff -r -x .git '${tree}' .` },
      // git reads the files that are as new as its index, until it has written a newer index.
      { script: `echo >>${changed}; sleep 1; ${status}` },
      measured('git status (file)', files * STATUS_RUNS,
        `for i in {1..${STATUS_RUNS}}; do ${status}; done`),
    ],
  };
}

/** A sparse image, with the defaults of mkfs.ext4 and of `mount -o loop`. */
function image(scale: number, scratch: string): Workload {
  const [files, writes] = [FILES * scale, IMAGE_WRITES * scale];
  const tree = sourceTree(scratch, files);
  const mounted = (script: string): string => `mount -o loop image mnt; ${script}; umount mnt`;
  const fio = `fio --name=random --filename=mnt/random --size=${writes * 4}k --rw=randwrite \\
    --direct=1 --verify=crc32c --verify_state_save=0`;

  return {
    steps: [
      // The defaults for small images differ, and inode tables would be zeroed in the background.
      { script: `mkdir mnt; truncate -s ${IMAGE_MIB * scale}M image
        mkfs.ext4 -q -T default -E lazy_itable_init=0 image` },
      measured('image: tar x (file)', files, mounted(`tar xf '${tree}.tar' -C mnt`)),
      evict('image'),
      measured('image: read (file)', files, mounted(`tar df '${tree}.tar' -C mnt`)),
      measured('image: random write (4 KiB)', writes, mounted(`${fio} --do_verify=0`)),
      evict('image'),
      measured('image: random read (4 KiB)', writes, mounted(`${fio} --verify_only`)),
      { script: 'e2fsck -fn image' },
    ],
    cleanup: '! mountpoint -q mnt || umount mnt',
  };
}

export const WORKLOADS = new Map<string, (scale: number, scratch: string) => Workload>([
  ['sqlite', sqlite], ['git', git], ['image', image],
]);
