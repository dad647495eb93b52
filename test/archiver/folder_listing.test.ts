/** A folder target lists from a start key without reading the directory, and misses no object. */
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import type { TargetIo } from '../../host/env/archive_io.js';
import { realTargetIo } from '../../host/env/archive_io.js';
import { realClock } from '../../host/env/clock.js';
import { watchDirectory } from '../../host/env/os/directory_watch.js';
import { tempDir } from '../lib/shared.js';
import { targetOf, toArray } from './conformance.js';

const QUEUE_EVENTS_MAX = 100_000;

/** A target with the objects n/1, n/5 and n/6, each of one byte. */
class Folder {
  readonly root: string;
  readonly target;
  /** How often n/ was read. */
  reads = 0;
  nowMs = 0;

  constructor(t: Test, changes: Partial<TargetIo> = {}) {
    const { dir, remove } = tempDir('listing');
    this.root = dir;
    this.write('n/1', 'n/5', 'n/6');
    const opendir: TargetIo['files']['opendir'] = (path, options) => {
      if (String(path).endsWith('/n/')) this.reads++;
      return fs.promises.opendir(path, options);
    };
    this.target = targetOf(`{folder: ${dir}}`, {
      io: { ...realTargetIo, files: { ...fs.promises, opendir }, ...changes },
      clock: { ...realClock, monotonicMs: () => this.nowMs },
    });
    t.teardown(() => {
      this.target.close();
      remove();
    });
  }

  path(key: string): string {
    return join(this.root, key);
  }

  write(...keys: string[]): void {
    for (const key of keys) {
      fs.mkdirSync(join(this.path(key), '..'), { recursive: true });
      fs.writeFileSync(this.path(key), 'x');
    }
  }

  async list(after = 'n/4'): Promise<string> {
    const entries = await toArray(this.target.list('n/', after));
    return entries.map(({ key, size }) => `${key}:${size}`).sort().join(' ');
  }
}

async function skipWithoutWatch(): Promise<false | string> {
  const { dir, remove } = tempDir('listing');
  const watch = await watchDirectory(dir);
  watch?.close();
  remove();
  return watch === null && 'the temporary directory cannot be watched';
}
const skip = await skipWithoutWatch();

void t.test('changes by any writer are listed without another read', { skip }, async (t) => {
  const f = new Folder(t);
  t.equal(await f.list(), 'n/5:1 n/6:1');
  await f.target.put('n/7', [Buffer.from('own')]);
  f.write('n/2', 'n/8', 'outside');
  fs.renameSync(f.path('outside'), f.path('n/90'));
  fs.linkSync(f.path('n/1'), f.path('n/91'));
  fs.rmSync(f.path('n/5'));
  fs.truncateSync(f.path('n/6'));
  t.strictSame(await Promise.all([f.list(), f.list('n/8')]),
    ['n/6:0 n/7:3 n/8:1 n/90:1 n/91:1', 'n/90:1 n/91:1']);
  t.equal(f.reads, 1);
  t.match(await f.list('n/0'), /^n\/1:1 n\/2:1 n\/6/, 'an earlier start key needs a read');
  await f.list();
  t.equal(f.reads, 2);
  f.nowMs += 600_000;
  await f.list();
  t.equal(f.reads, 3, 'the names expire');
});

void t.test('a replaced directory is read again', async (t) => {
  const f = new Folder(t);
  await f.list();
  fs.renameSync(f.path('n'), f.path('away'));
  t.equal(await f.list(), '');
  f.write('n/7');
  t.equal(await f.list(), 'n/7:1');
  fs.renameSync(f.path('n'), f.path('gone'));
  f.write('n/8');
  t.equal(await f.list(), 'n/8:1');
  // The new directory can get the inode number of the removed one.
  fs.rmSync(f.path('n'), { recursive: true });
  f.write('n/9');
  t.equal(await f.list(), 'n/9:1');
});

void t.test('objects in subdirectories are listed', async (t) => {
  const f = new Folder(t);
  await f.list();
  for (const key of ['n/7/a', 'n/7/b']) {
    f.write(key);
    t.match(await f.list(), `${key}:1`);
  }
});

const queueEvents = Number(fs.readFileSync('/proc/sys/fs/inotify/max_queued_events', 'utf8'));
void t.test('an overflow of the event queue loses no object', {
  skip: queueEvents > QUEUE_EVENTS_MAX && 'the inotify queue is too long',
}, async (t) => {
  const f = new Folder(t);
  await f.list();
  for (let i = 0; i <= queueEvents / 2; i++) {
    fs.renameSync(f.path('n/1'), f.path('n/2'));
    fs.renameSync(f.path('n/2'), f.path('n/1'));
  }
  f.write('n/7');
  t.equal(await f.list(), 'n/5:1 n/6:1 n/7:1');
});

void t.test('a file system that is not local is read for every listing', async (t) => {
  t.equal(await watchDirectory('/proc'), null);
  const f = new Folder(t, { watchDirectory: () => Promise.resolve(null) });
  await f.list();
  f.write('n/7');
  t.strictSame([await f.list(), f.reads], ['n/5:1 n/6:1 n/7:1', 2]);
});
