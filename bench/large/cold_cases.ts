/** The workloads of `cold.ts`. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import { forEachLimit } from '../../host/util/async.js';
import type { Handle } from '../../test/lib/handles.js';
import { handMade, handleOf, openHandle } from '../../test/lib/handles.js';
import { mergeAll } from './random.js';
import type { Site } from './site.js';
import { FILE_BYTES, GIB } from './site.js';

export const PER_DIR = 100;
/** Node's thread pool has four threads. */
const PARALLEL_CALLS = 4;
/** With few, nearly every call acquires a lock, as on a volume of far more than 10^7 files. */
const IDLE_LOCKS = { few: 128, usual: 10_000 };
const O_PATH = 0o10000000;
const ZEROS = Buffer.alloc(FILE_BYTES);

export interface Tree {
  dir: string;
  file: (nr: number) => string;
  /** Only scoutfs has one. */
  site?: Site;
}

/** @returns the number of calls or files */
type Work = () => number | Promise<number>;

export interface Case {
  name: string;
  /** @param files the numbers of unused files @returns null if the case does not apply */
  prepare: (tree: Tree, files: number[]) => Work | null;
}

function verifySize({ size }: fs.Stats): void {
  assert.equal(size, FILE_BYTES);
}

function each<T>(items: readonly T[], call: (item: T, nr: number) => void): () => number {
  return () => {
    items.forEach(call);
    return items.length;
  };
}

function stat({ file }: Tree, files: number[]): () => number {
  return each(files.map(file), (path) => { verifySize(fs.statSync(path)); });
}

function statWithoutLock(tree: Tree, files: number[]): Work | null {
  if (tree.site === undefined) return null;

  const option = join(tree.site.control, 'mount_options/lock_idle_count');
  const half = Math.floor(files.length / 2);
  fs.writeFileSync(option, String(IDLE_LOCKS.few));
  // These calls release the locks of the other cases, with all their inodes.
  stat(tree, files.slice(0, half))();

  const work = stat(tree, files.slice(half));
  return () => {
    const calls = work();
    fs.writeFileSync(option, String(IDLE_LOCKS.usual));
    return calls;
  };
}

function statInParallel({ file }: Tree, files: number[]): Work {
  return async () => {
    await forEachLimit(files, PARALLEL_CALLS, (nr) => fs.promises.stat(file(nr)).then(verifySize));
    return files.length;
  };
}

function statByHandle({ dir, file, site }: Tree, files: number[]): Work {
  // A lookup would fill the daemon's cache.
  const handles: Handle[] =
    files.map((nr) => (site ? handMade(site.layout.file0 + nr, 8) : handleOf(file(nr))));
  return () => {
    const mountFd = fs.openSync(dir, 'r');
    for (const handle of handles) {
      const fd = openHandle(mountFd, handle, O_PATH);
      verifySize(fs.fstatSync(fd));
      fs.closeSync(fd);
    }
    fs.closeSync(mountFd);
    return handles.length;
  };
}

function read({ file }: Tree, files: number[]): Work {
  return each(files.map(file), (path) => { assert.ok(fs.readFileSync(path).equals(ZEROS)); });
}

function list({ file }: Tree, files: number[]): Work {
  const dirs = files.filter((_, i) => i % PER_DIR === 0).map((nr) => dirname(file(nr)));
  return () => {
    const paths = dirs.flatMap((dir) => fs.readdirSync(dir).map((name) => join(dir, name)));
    for (const path of paths) verifySize(fs.statSync(path));
    return paths.length;
  };
}

function change({ dir, file }: Tree, files: number[]): Work {
  const work = each(files.map(file), (path, nr) => {
    if (nr % 2 === 0) fs.chmodSync(path, 0o600);
    else fs.unlinkSync(path);
  });
  return () => {
    const calls = work();
    execFileSync('sync', ['-f', dir]);
    return calls;
  };
}

function merge({ site }: Tree, files: number[]): Work | null {
  return site === undefined ? null : () => mergeAll(site).then(() => files.length);
}

/** Runs a program that prints a line for each inode, on the top directory of the first file. */
function walk(program: string, ...args: string[]): Case['prepare'] {
  return ({ file }, [first = 0]) => () => {
    const top = dirname(dirname(file(first)));
    const lines = execFileSync(program, [top, ...args], { maxBuffer: GIB }).toString().split('\n');
    // `change` has removed a few.
    assert.ok(lines.length > 0.9 * PER_DIR * fs.readdirSync(top).length, `${program} has gaps`);
    return lines.length;
  };
}

export const CASES: readonly Case[] = [
  { name: 'stat', prepare: stat },
  { name: 'stat by file handle', prepare: statByHandle },
  { name: `stat, ${PARALLEL_CALLS} at a time`, prepare: statInParallel },
  { name: 'open and read', prepare: read },
  { name: 'listing with stat', prepare: list },
  { name: 'chmod or unlink', prepare: change },
  { name: 'merge of those', prepare: merge },
  { name: 'stat, lock not cached', prepare: statWithoutLock },
  { name: 'find', prepare: walk('find') },
  { name: 'du', prepare: walk('du', '-a') },
];
