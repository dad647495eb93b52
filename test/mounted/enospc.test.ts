/**
 * Repeatedly fills and empties a volume: metadata with large xattrs, and data with writes and
 * fallocate.
 *
 * On the full volume, an operation that fails returns ENOSPC and has no effect. Operations that
 * need no space (removal, truncation, unmounting, overwriting) still work. After each round, every
 * block that was free is free again. `check` runs on the full and on the emptied volume.
 *
 * One round by default, 10 in scripts/nightly and on a larger device. Spec: trans.md 9, alloc.md
 * 7, 8; data.md 2, 5; acceptance.md 6 (enospc).
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { getSystemErrorName } from 'node:util';
import t from 'tap';
import { Rig, nightly, sh, skipWithoutFuse, sleepMs } from '../lib/mounted.js';
import { setXattr } from '../lib/posix.js';
import { until } from '../lib/until.js';
import { isFreeAgain, letMergesRun, used } from '../lib/usage.js';

const skip = skipWithoutFuse();
const GIB = 1024 ** 3;
const MIB = 1024 ** 2;
const META_ROUNDS = nightly() ? 10 : 1;
const DATA_ROUNDS = nightly() ? 10 : 1;
/** About 5 GiB are reserved for the server and one client (alloc.md 8); the rest is filled. */
const META_BYTES = nightly() ? 6.25 * GIB : 5.375 * GIB;
/** Without reuse, as on block devices, far fewer files fill the metadata device. */
const META_OPTIONS = `orphan_scan_delay_ms=500,meta_reuse=${nightly() ? 1 : 0}`;
const DATA_BYTES = nightly() ? GIB : 192 * MIB;
const XATTR_BYTES = 60_000;
const XATTRS_PER_FILE = 8;
const ENOSPC = 28;
/** acceptance.md 6: creation works again this long after a removal. */
const BACK_MAX_MS = 120_000;
const POLL_MS = 100;
const STEADY_LOOKS = 5;
/** What is still allowed after so many fillings is not explained by a late merge. */
const FILLINGS_MAX = 4;
/** Fewer files than these would fill nothing. */
const FILES_MIN = 20;

function code(fn: () => void): string {
  try {
    fn();
    return 'ok';
  } catch (e) {
    return (e as NodeJS.ErrnoException).code ?? String(e);
  }
}

/** Fills the device until it stays full: log merges keep freeing blocks. @returns files */
function fillMeta(dir: string, value: Buffer, first: number): number {
  let nr = fillOnce(dir, value, first);
  for (let looks = 0; looks < STEADY_LOOKS; looks++) {
    sleepMs(POLL_MS);
    const more = fillOnce(dir, value, nr);
    if (more > nr) looks = 0;
    nr = more;
  }
  return nr;
}

/** Creates files with large xattrs until nothing more goes. @returns how many there are */
function fillOnce(dir: string, value: Buffer, first: number): number {
  for (let i = first; ; i++) {
    const path = join(dir, `f${i}`);
    if (code(() => { fs.writeFileSync(path, ''); }) !== 'ok') return i;
    for (let x = 0; x < XATTRS_PER_FILE; x++) {
      const errno = setXattr(path, `user.x${x}`, value);
      if (errno === ENOSPC) return i + 1;
      if (errno !== 0) throw new Error(`setxattr ${path}: errno ${errno}`);
    }
  }
}

/** Tries everything that takes metadata, under names of this filling. @returns the outcomes */
function tryToAllocate(dir: string, value: Buffer, filling: number): [string, string][] {
  const old = join(dir, `f${filling}`);
  const calls: Record<string, (path: string) => void> = {
    create: (path) => { fs.writeFileSync(path, ''); },
    mkdir: (path) => { fs.mkdirSync(path); },
    symlink: (path) => { fs.symlinkSync('target', path); },
    link: (path) => { fs.linkSync(old, path); },
    rename: (path) => { fs.renameSync(old, path); },
  };
  const outcomes = Object.entries(calls).map(([name, call]): [string, string] =>
    [name, code(() => { call(join(dir, `${name}${filling}`)); })]);
  const errno = setXattr(join(dir, 'f0'), `user.new${filling}`, value);
  return [...outcomes, ['setxattr', errno === 0 ? 'ok' : getSystemErrorName(-errno)]];
}

/**
 * Fills the volume and tries to take more. A slow merge gives blocks back after any pause
 * (trans.md 9): then these are filled, too. @returns the last outcomes, and the names before them
 */
function fillAndTry(dir: string, value: Buffer):
{ nr: number; names: string[]; outcomes: [string, string][] } {
  for (let filling = 1, nr = 0; ; filling++) {
    nr = fillMeta(dir, value, nr);
    const names = fs.readdirSync(dir).sort();
    const outcomes = tryToAllocate(dir, value, filling);
    const unrefused = outcomes.filter(([, got]) => got !== 'ENOSPC');
    const cameBack = unrefused.length > 0 && unrefused.every(([, got]) => got === 'ok');
    if (!cameBack || filling === FILLINGS_MAX) return { nr, names, outcomes };
  }
}

/** Waits until a file can be created. @returns how long that took */
async function waitForSpace(path: string): Promise<number> {
  const startMs = performance.now();
  await until(() => code(() => { fs.writeFileSync(path, ''); }) === 'ok', 'free space',
    BACK_MAX_MS);
  return performance.now() - startMs;
}

void t.test('a full metadata device', { skip, timeout: 3_000_000 }, async (tt) => {
  const rig = new Rig('enospc-meta');
  tt.teardown(() => { rig.end(); });
  await rig.mkfs(META_BYTES, 2 * GIB);
  rig.mount();
  rig.umount();
  const empty = used(rig);
  const value = Buffer.alloc(XATTR_BYTES, 'v');
  for (let round = 1; round <= META_ROUNDS; round++) {
    const p = (...parts: string[]): string => join(rig.mnt, ...parts);
    rig.mount(META_OPTIONS);
    fs.mkdirSync(p('full'));
    fs.writeFileSync(p('data'), Buffer.alloc(5 * 4096, 'd'));
    const { nr, names, outcomes } = fillAndTry(p('full'), value);
    tt.ok(nr > FILES_MIN, `round ${round}: ${nr} files fill it`);
    for (const [name, got] of outcomes) tt.equal(got, 'ENOSPC', name);
    tt.strictSame(fs.readdirSync(p('full')).sort(), names, 'nothing half made is left');
    tt.equal(code(() => { fs.truncateSync(p('data'), 100); }), 'ok', 'truncate');
    tt.equal(code(() => { fs.chmodSync(p('data'), 0o600); }), 'ok', 'chmod');
    tt.equal(code(() => { fs.unlinkSync(p('full', 'f0')); }), 'ok', 'unlink');
    rig.umount();
    tt.strictSame(rig.check(), [], 'the full volume is consistent');

    rig.mount(META_OPTIONS);
    fs.rmSync(p('full'), { recursive: true });
    fs.unlinkSync(p('data'));
    const backMs = await waitForSpace(p('again'));
    fs.unlinkSync(p('again'));
    rig.umount();
    const left = letMergesRun(rig, empty);
    tt.comment(`round ${round}: space was back after ${Math.round(backMs)} ms; used metadata ` +
      `blocks: new ${empty.meta}, emptied ${left.meta} with ${left.logTrees} log trees`);
    tt.strictSame(rig.check(), [], 'the emptied volume is consistent');
    tt.ok(isFreeAgain(empty, left), 'metadata blocks are free again');
    tt.strictSame([left.data, left.freeData, left.inodes],
      [empty.data, empty.freeData, empty.inodes], 'data blocks and inodes as in the beginning');
  }
});

/** Writes until the device is full; the last write may be short. @returns bytes written */
function fillFile(path: string, chunk: Buffer): { bytes: number; error: string } {
  const fd = fs.openSync(path, 'a');
  let bytes = 0;
  try {
    for (;;) bytes += fs.writeSync(fd, chunk);
  } catch (e) {
    return { bytes, error: (e as NodeJS.ErrnoException).code ?? String(e) };
  } finally {
    fs.closeSync(fd);
  }
}

void t.test('a full data device', { skip, timeout: 3_000_000 }, async (tt) => {
  const rig = new Rig('enospc-data');
  tt.teardown(() => { rig.end(); });
  await rig.mkfs(6 * GIB, DATA_BYTES);
  rig.mount();
  rig.umount();
  const empty = used(rig);
  // not a multiple of a block, so that the last write ends in the middle of its buffer
  const chunk = Buffer.alloc(MIB - 333);
  for (let i = 0; i < chunk.length; i++) chunk[i] = i % 251;
  for (let round = 1; round <= DATA_ROUNDS; round++) {
    const p = (...parts: string[]): string => join(rig.mnt, ...parts);
    rig.mount('orphan_scan_delay_ms=500');
    const sizes: number[] = [];
    for (let i = 0; i < 3; i++) {
      const { bytes, error } = fillFile(p(`f${i}`), chunk);
      tt.equal(error, 'ENOSPC', `round ${round}: file ${i} ends with ENOSPC`);
      tt.equal(fs.statSync(p(`f${i}`)).size, bytes, 'its size is what was written');
      sizes.push(bytes);
      sh(`sync ${rig.mnt}`);
    }
    tt.ok((sizes[0] ?? 0) > DATA_BYTES / 2, 'the first file filled the device');
    const fd = fs.openSync(p('f0'), 'r');
    const back = Buffer.alloc(chunk.length);
    let same = true;
    for (let at = 0; at < (sizes[0] ?? 0); at += chunk.length) {
      const n = fs.readSync(fd, back, 0, back.length, at);
      same &&= back.subarray(0, n).equals(chunk.subarray(0, n));
    }
    fs.closeSync(fd);
    tt.ok(same, 'everything that was written reads back, the partial write too');
    tt.match(sh(`fallocate -l 64M ${p('more')} 2>&1 || true`), /No space left/, 'fallocate');
    tt.equal(code(() => {
      const over = fs.openSync(p('f0'), 'r+');
      fs.writeSync(over, chunk, 0, 8192, 4096);
      fs.closeSync(over);
    }), 'ok', 'writing over written blocks needs no space');
    rig.umount();
    tt.strictSame(rig.check(), [], 'the full volume is consistent');
    const full = used(rig);
    tt.ok(full.freeData < empty.freeData / 10, `${full.freeData} data blocks were left`);

    rig.mount('orphan_scan_delay_ms=500');
    tt.equal(code(() => { fs.truncateSync(p('f0'), MIB); }), 'ok', 'truncate');
    for (const name of fs.readdirSync(rig.mnt)) fs.rmSync(p(name));
    // without a pause: an allocation waits for pending deletions
    for (let i = 0; i < 2; i++) {
      const again = fillFile(p('again'), chunk);
      tt.equal(again.error, 'ENOSPC', 'the freed space could be written again');
      tt.ok(again.bytes > DATA_BYTES / 2, `${again.bytes} bytes of it`);
      fs.unlinkSync(p('again'));
    }
    sh(`fallocate -l ${DATA_BYTES / 2} ${p('again')}`);
    tt.equal(fs.statSync(p('again')).size, DATA_BYTES / 2, 'or reserved');
    fs.unlinkSync(p('again'));
    rig.umount();
    tt.strictSame(rig.check(), [], 'the emptied volume is consistent');
    const left = used(rig);
    tt.strictSame([left.data, left.freeData, left.inodes],
      [empty.data, empty.freeData, empty.inodes], 'every data block is free again');
  }
});
