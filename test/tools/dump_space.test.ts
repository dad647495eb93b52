/**
 * `dump-metadata --keep` removes a dump early only if that is needed and helps. The file system's
 * space is simulated, and by default statfs shows none, as with blocks that are reserved for root.
 */
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { join } from 'node:path';
import t from 'tap';
import type { Test } from 'tap';
import type { Env } from '../../host/env/env.js';
import { realEnv } from '../../host/env/env.js';
import { realRandom } from '../../host/env/random.js';
import { withDumpIn } from '../../host/tools/dump/file.js';
import { removeForSpace, suspendEarlyRemoval } from '../../host/tools/dump/rotation.js';
import type { DumpSink } from '../../host/tools/dump/writer.js';
import { tempDir } from '../lib/shared.js';

const OLD_BYTES = 1000;
const DAYS = [1, 2, 3, 4, 5];
const DUMP = Buffer.from(realRandom.bytes(1800));
const nameOf = (day: number): string => `abc-2026010${day}T000000Z.dump`;
const noSpace = Object.assign(new Error('no space'), { code: 'ENOSPC', errno: -28 });

/**
 * @param freeDelayMs until the space of a removed file is free
 * @param isWriteback as on NFS: a write that does not fit is lost, and the next sync fails
 * @param hasSpool a spool takes all free space of a quota, which statfs does not show
 * @returns the days of the dumps that are left; the new one is 9
 */
async function daysAfter(t: Test,
  { freeBytes = 100, freeDelayMs = 0, isWriteback = false, hasSpool = false }): Promise<number[]> {
  const { dir, remove } = tempDir('scoutfs-dump-space');
  t.teardown(remove);
  for (const day of DAYS) fs.writeFileSync(join(dir, nameOf(day)), Buffer.alloc(OLD_BYTES));
  let [nowMs, isLost] = [0, false];
  let spool: DumpSink['spool'];
  const freedAtMs: number[] = [];
  const { write, fdatasync, statfsSync } = fs;
  Object.assign(fs, {
    statfsSync: () => ({ bavail: hasSpool ? 1000 : 0, blocks: 1000, frsize: 4096 }),
    write(...[fd, bytes, at, len, offset, done]:
    [number, Buffer, number, number, number | null, (e: Error | null, n: number) => void]) {
      const roomBytes = (spool?.sizeBytes ?? 0) > 0 ? 0
        : freeBytes + OLD_BYTES * freedAtMs.filter((ms) => ms <= nowMs).length;
      const n = fs.writeSync(fd, bytes, at, Math.min(len, roomBytes - at), offset);
      isLost = n < len;
      done(n === 0 && !isWriteback ? noSpace : null, isWriteback ? len : n);
    },
    fdatasync(_fd: number, done: (e: Error | null) => void) { done(isLost ? noSpace : null); },
  });
  syncBuiltinESMExports();
  const env = { random: realRandom, clock: { sleep: async (ms: number) => { nowMs += ms; } } };
  const dump = (sink: DumpSink): Promise<void> => {
    ({ spool } = sink);
    // The first 2,048 blocks stay in memory.
    for (let blkno = 0; hasSpool && blkno <= 2048; blkno++) spool?.add(blkno, Buffer.alloc(16));
    if (hasSpool) t.ok(spool?.sizeBytes, 'the spool is on disk');
    return sink.write(DUMP);
  };
  await withDumpIn(env as Env, dir, dump, () => nameOf(9), dir, (bytes) => {
    freedAtMs.push(nowMs + freeDelayMs);
    return removeForSpace(dir, nameOf(9), bytes);
  }).then(() => t.ok(fs.readFileSync(join(dir, nameOf(9))).equals(DUMP), 'the dump is intact'),
    (e: unknown) => t.has(e, { errno: 'ENOSPC' }));
  Object.assign(fs, { write, fdatasync, statfsSync });
  syncBuiltinESMExports();
  return [...DAYS, 9].filter((day) => fs.existsSync(join(dir, nameOf(day))));
}

t.test('early removal of dumps', async (t) => {
  t.strictSame(await daysAfter(t, { freeBytes: 1800 }), [...DAYS, 9], 'every write succeeds');
  t.strictSame(await daysAfter(t, {}), [3, 4, 5, 9], 'as many as are needed');
  t.strictSame(await daysAfter(t, { freeDelayMs: 10_000 }), [3, 4, 5, 9], 'space is freed late');
  t.strictSame(await daysAfter(t, { isWriteback: true }), [3, 4, 5, 9], 'errors arrive late');
  t.strictSame(await daysAfter(t, { freeDelayMs: Infinity }), [2, 3, 4, 5], 'a snapshot');
  t.strictSame(await daysAfter(t, { freeBytes: 1800, hasSpool: true }), [...DAYS, 9],
    'the spool goes before any dump');
});

t.test('a dump of several batches', async (t) => {
  const { dir, remove } = tempDir('scoutfs-dump-space');
  t.teardown(remove);
  const pieces = [1, 2, 3].map((n) => Buffer.alloc((8 << 20) + n, n));
  await withDumpIn(realEnv, dir, async (sink) => {
    for (const piece of pieces) await sink.write(piece);
  }, () => 'dump');
  t.ok(fs.readFileSync(join(dir, 'dump')).equals(Buffer.concat(pieces)));
});

t.test('the error names the marker file that has prevented a removal', async (t) => {
  const { dir, remove } = tempDir('scoutfs-dump-space');
  t.teardown(remove);
  suspendEarlyRemoval(dir, nameOf(8));
  fs.writeFileSync(join(dir, nameOf(1)), DUMP);
  t.equal(removeForSpace(dir, nameOf(9), 0), null, 'the only dump stays in any case');
  fs.writeFileSync(join(dir, nameOf(2)), DUMP);
  t.throws(() => removeForSpace(dir, nameOf(9), 0),
    { errno: 'ENOSPC', message: /\.abc\.no-early-removal/ });
  t.equal(fs.readdirSync(dir).length, 3);
});

t.test('a dump with another hard link stays', async (t) => {
  const { dir, remove } = tempDir('scoutfs-dump-space');
  t.teardown(remove);
  for (const day of [1, 2, 3]) fs.writeFileSync(join(dir, nameOf(day)), DUMP);
  fs.linkSync(join(dir, nameOf(1)), join(dir, 'link'));
  t.strictSame([0, 1].map(() => removeForSpace(dir, nameOf(9), 0)), [DUMP.length, null]);
  t.strictSame(fs.readdirSync(dir).sort(), [nameOf(1), nameOf(3), 'link']);
});
