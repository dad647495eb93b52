/**
 * The offline tools on large volumes, shown with small limits: tables are measured by what they
 * charge to the budget and leave on the heap, and dumps by their reads.
 */
import { execFileSync } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import t from 'tap';
import { toolProgress } from '../../host/cli/progress.js';
import { BLOCK_LG_SIZE, ROOT_INO, XATTR_TOTL_ZONE } from '../../host/core/format.js';
import { readOnlyDevice } from '../../host/disk/read_only.js';
import { openDevice } from '../../host/env/device.js';
import { realRandom } from '../../host/env/random.js';
import { DataMap } from '../../host/tools/check/data_map.js';
import { DirTree } from '../../host/tools/check/dir.js';
import { makeKey, newKey, num } from '../../host/tools/check/keys.js';
import { Ledger, partitionBitsFor } from '../../host/tools/check/ledger.js';
import { MemoryBudget } from '../../host/tools/check/memory.js';
import { Reporter } from '../../host/tools/check/report.js';
import { Blobs } from '../../host/tools/check/table.js';
import { TotalTable } from '../../host/tools/check/totl.js';
import { MAGIC_BYTES, RECORD_BYTES } from '../../host/tools/dump/records.js';
import { dumpVolume } from '../../host/tools/dump/save.js';
import type { DumpHead } from '../../host/tools/dump/head.js';
import { Spool } from '../../host/tools/dump/spool.js';
import { Samples } from '../../host/tools/repair/data_samples.js';
import { RootFinder } from '../../host/tools/repair/roots.js';
import { Found, Scanner } from '../../host/tools/repair/scan.js';
import { BlockOut } from '../../host/tools/rewrite/out.js';
import { freeMeta } from '../../host/tools/rewrite/space.js';
import { VolumeEditor, viewOf } from '../lib/damage.js';
import { MemDevice } from '../lib/memdevice.js';
import { OverlayDevice } from '../lib/overlay.js';
import { skipWithoutZstd, tempDir, unpackFixture } from '../lib/shared.js';

const N = 100_000;
const CHUNK_BLOCKS = 32768;
/** For partly filled pages. */
const SLACK_BYTES = 1 << 19;
const NO_DEVICE = new MemDevice('none', 0);

setFlagsFromString('--expose-gc');
const gc = runInNewContext('gc') as () => void;

/** Builds a table of N entries within a budget. @throws unless it lies outside the heap */
function within<T>(entryBytes: number, build: (memory: MemoryBudget) => T): T {
  gc();
  const before = process.memoryUsage().heapUsed;
  const table = build(new MemoryBudget(N * entryBytes + SLACK_BYTES));
  gc();
  const heapBytes = (process.memoryUsage().heapUsed - before) / N;
  if (heapBytes > 16) throw new Error(`${heapBytes} bytes of heap per entry`);
  return table;
}

t.test('a directory takes 17 bytes', async (t) => {
  const report = new Reporter(10);
  const odd = new Map([[10, 11], [11, 10], [20, 2 * N], [21, 2 * N], [N, ROOT_INO]]);
  within(17, (memory) => {
    const dirs = new DirTree({ memory, report });
    for (let ino = 2; ino <= N; ino++) dirs.add(ino, odd.get(ino) ?? ino + 1);
    return dirs;
  }).finish();
  t.strictSame(report.findings.map((f) => f.ino), [10, 2 * N], 'one cycle, one missing parent');
});

t.test('a directory that is out of order makes no other one detached', async (t) => {
  const report = new Reporter(10);
  const dirs = new DirTree({ memory: new MemoryBudget(), report });
  dirs.add(2, 3);
  for (const ino of [N, 3]) dirs.add(ino, ROOT_INO);
  dirs.finish();
  t.strictSame([report.findings, report.notes.length], [[], 1]);
});

t.test('a total takes 51 bytes, and 8 for sorting', async (t) => {
  const key = newKey();
  const totals = within(59, (memory) => {
    const table = new TotalTable(memory);
    for (let i = 0; i < N + 5; i++) {
      table.add(makeKey(key, XATTR_TOTL_ZONE, 7, 0, i * 7919 % N), 0, 3n, i < N ? 1n : -1n);
    }
    return table;
  });
  const ids = Array.from(totals.items(), (item) => num(viewOf(item.key), 8));
  t.equal(ids.length, N - 5);
  t.ok(ids.every((id, i) => id > (ids[i - 1] ?? -1)), 'in key order');
});

t.test('a scanned block takes 64 bytes', async (t) => {
  const [bytes, order] = [new Uint8Array(128), Uint16Array.of(48)];
  const view = viewOf(bytes);
  class Leaf extends Found {
    override verify(): boolean { return true; }
  }
  const scanner = new Scanner(NO_DEVICE, 0n);
  scanner.blocks = function* () {
    for (let blkno = 2; blkno < N; blkno++) {
      view.setUint32(24, blkno, true);
      yield new Leaf({ blkno, seqLo: blkno, seqHi: 0 }, bytes, view, order);
    }
  };
  t.equal(within(64, (memory) => new RootFinder(scanner, N, memory)).lastBlkno, N - 1);
});

t.test('a chunk with few extents takes far less than a bitmap', async (t) => {
  const samples = within(48, (memory) => {
    const map = new DataMap(N * CHUNK_BLOCKS, memory);
    for (let i = 0; i < 3 * N; i++) map.mark(64 + i * 10_000, 10);
    return new Samples(NO_DEVICE, map, [0, Infinity], undefined);
  });
  t.strictSame([samples.blocks, samples.blockAt(1_234_567)], [30 * N, 64 + 123_456 * 10_000 + 7]);
});

t.test('chunks are a set in every form, from empty to full', async (t) => {
  const total = 3 * CHUNK_BLOCKS;
  const [map, model] = [new DataMap(total, new MemoryBudget()), new Uint8Array(total)];
  model.fill(1, 0, 64);
  let [seed, errors] = [1, 0];
  const random = (n: number): number => (seed = seed * 48271 % 0x7fffffff) % n;
  for (let i = 1; i <= 4096; i++) {
    const start = 64 + random(total - 64);
    const len = Math.min(total - start, 1 + random(i < 3000 ? 40 : 3000));
    const hit = model.subarray(start, start + len).indexOf(1);
    if (map.hasAny(start, len) !== (hit !== -1)) errors++;
    if (map.mark(start, len) !== (hit === -1 ? -1 : start + hit)) errors++;
    model.fill(1, start, start + len);
    if ((i & (i - 1)) !== 0) continue;
    const shown = Buffer.alloc(total, 1);
    for (const [first, n] of map.unmarked()) shown.fill(0, first, first + n);
    if (!shown.equals(model)) errors++;
  }
  t.equal(errors, 0);
});

t.test('names survive page boundaries', async (t) => {
  const blobs = new Blobs(new MemoryBudget(), 'names');
  const names = Array.from({ length: 3000 }, (_, i) => Buffer.alloc(i % 256, i));
  t.ok(names.map((name) => blobs.add(name)).every((at, i) => names[i]?.equals(blobs.get(at))));
});

t.test('mismatches do not overflow the list, however full their partitions', async (t) => {
  const memory = new MemoryBudget(2 ** 30);
  const [ledger, v] = [new Ledger(memory, 6, 2), newKey()];
  const feed = (): void => {
    for (let i = 0; i < 9000; i++) {
      ledger.put('index/inode', 1, i, v, 0, 8, v, -1);
      ledger.put('index/inode', -1, i + 1, v, 0, 8, v, -1);
    }
  };
  feed();
  ledger.startCollecting();
  feed();
  t.strictSame([ledger.truncated, ledger.mismatches().map((m) => m.owner)], [false, [0, 9000]]);
  t.strictSame([100, 1e6].map((blocks) => partitionBitsFor(blocks, memory)), [12, 20]);
});

t.test('the unused reserve does not grow with fragmented free metadata', async (t) => {
  for (const extents of [500, 1100, 10_000]) {
    const out = new BlockOut(1n, realRandom, { write: () => Promise.resolve() },
      { isUsable: (blkno) => blkno % 2 === 1 || blkno > 2 * extents, headerSeq: () => 1n });
    for (let i = 0; i < extents; i++) out.take();
    const { serverMetaAvail: [list] } = await freeMeta(out, 3 * extents + 2000);
    t.ok(list !== undefined && list.totalNr <= 1024 + 12, `${extents} extents`);
  }
});

t.test('a dump reads each block once', { skip: skipWithoutZstd() }, async (t) => {
  const { dir, remove } = tempDir('scoutfs-scale');
  const image = await openDevice(unpackFixture('wire-two-nodes', dir).meta, { readOnly: true });
  t.teardown(() => image.close().then(remove));
  const v = new VolumeEditor(new OverlayDevice(image), new OverlayDevice(NO_DEVICE));
  const dump = async (roomBytes: number, skipsCheck = false, name = 'spool'):
  Promise<{ head: DumpHead; reads: number; records: Buffer }> => {
    let reads = 0;
    const meta = readOnlyDevice('meta', image.sizeBytes, (offset, buf) => {
      if (buf.length === BLOCK_LG_SIZE) reads++;
      v.meta.readSync(offset, buf);
    });
    const [pieces, spool] = [[] as Uint8Array[], new Spool(join(dir, name), roomBytes, 3)];
    const { head } = await dumpVolume(meta, { spool, write: async (b) => { pieces.push(b); } },
      { program: 'test', random: realRandom, isCrashed: true, skipsCheck });
    spool.close();
    const file = Buffer.concat(pieces).subarray(MAGIC_BYTES);
    return { head, reads, records: file.subarray(RECORD_BYTES + file.readUInt32LE(24)) };
  };
  const [twice, once, unchecked] = [await dump(0), await dump(1e9), await dump(1e9, true)];
  const { blocks } = twice.head;
  t.strictSame([twice.reads, once.reads, unchecked.reads], [2 * blocks, blocks, blocks]);
  t.strictSame(unchecked.head, { ...twice.head, checked: false });
  for (const { records } of [once, unchecked, await dump(2000), await dump(1e9, false, 'no/dir')]) {
    t.ok(records.equals(twice.records), 'the same blocks');
  }
  t.throws(() => readFileSync(join(dir, 'spool')), { code: 'ENOENT' });
  v.editBlock(v.blocks(v.sb().fsRoot, 0)[0] ?? 0, (b) => { b.setUint8(16, ~b.getUint8(16)); });
  t.match((await dump(1e9, true)).head, { findingsNr: 1, findings: [/^CHK_BLOCK_SEQ/] },
    'a lost write is noticed without the check');
});

t.test('the heap limit is raised within the process', async (t) => {
  const { dir, remove } = tempDir('scoutfs-heap');
  t.teardown(remove);
  const script = join(dir, 'main.mjs');
  writeFileSync(script, `import v8 from 'node:v8';
    import { raiseHeapLimit } from '${import.meta.resolve('../../host/env/os/heap_limit.js')}';
    raiseHeapLimit(2 ** 34, ['a b']);
    console.log(v8.getHeapStatistics().heap_size_limit >= 2 ** 34, process.ppid, process.argv[2]);`);
  t.equal(execFileSync(process.execPath, [script], { env: {}, encoding: 'utf8' }),
    `true ${process.pid} a b\n`);
});

t.test('a log gets the remaining time once a minute', async (t) => {
  let sec = 0;
  const lines: string[] = [];
  const all = [[false, false], [true, false], [false, true]].map(([json = false, isQuiet]) =>
    toolProgress({ json, env: { clock: { monotonicMs: () => sec * 1000 } } }, isQuiet,
      { isTTY: false, columns: 0, write: (line) => lines.push(line) }));
  for (; sec < 100; sec++) for (const progress of all) progress.update('checking', sec * 10, 1000);
  t.strictSame(lines, ['checking: 60% of 1000 metadata blocks, 10 blocks/s, 40 s left\n']);
});
