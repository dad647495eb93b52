/**
 * Which handles of a real mount get the daemon's readahead (decision 64). `fs/read_ahead` has the
 * other cases.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { Rig, commit, skipWithoutFuse } from '../lib/mounted.js';
import * as c from '../lib/syscalls.js';

const BLOCK = 4096;
const MIB_BLOCKS = 256;
const READS_PER_MIB_MAX = 16;
const lacksCounts = !fs.existsSync('/proc/self/io') && 'the kernel has no I/O accounting';

/** The daemon reads image files in other threads than its main one. */
function deviceReads(pid: number): number {
  const countOf = (path: string): number =>
    Number(/syscr: (\d+)/.exec(fs.readFileSync(path, 'utf8'))?.[1]);
  const threads = fs.readdirSync(`/proc/${pid}/task`).filter((tid) => Number(tid) !== pid);
  return threads.reduce((sum, tid) => sum + countOf(`/proc/${pid}/task/${tid}/io`), 0);
}

t.test('device reads per MiB', { skip: skipWithoutFuse() || lacksCounts }, async (t) => {
  const rig = new Rig('read-ahead');
  t.teardown(() => { rig.end(); });
  await rig.mkfs();
  rig.mount();

  const path = join(rig.mnt, 'f');
  const bytes = Buffer.alloc(8 * MIB_BLOCKS * BLOCK);
  for (let at = 0; at < bytes.length; at += BLOCK) bytes.writeUInt32LE(at, at);
  fs.writeFileSync(path, bytes);
  commit(rig.mnt);

  const scan = (flags: number, mib: number): number => {
    const fd = c.ok(c.open(path, flags));
    const buf = Buffer.alloc(BLOCK);
    const before = deviceReads(rig.daemonPid);
    for (let at = 0; at < mib * MIB_BLOCKS * BLOCK; at += BLOCK) {
      c.ok(c.pread(fd, buf, BLOCK, at));
      if (!buf.equals(bytes.subarray(at, at + BLOCK))) t.fail(`wrong data at ${at}`);
    }
    const reads = deviceReads(rig.daemonPid) - before;
    c.close(fd);
    return reads / mib;
  };

  const reads = scan(c.O.RDWR, 8);
  t.ok(reads <= READS_PER_MIB_MAX, `O_RDWR: ${reads}`);
  t.ok(scan(c.O.RDWR | c.O.DIRECT, 1) >= MIB_BLOCKS, 'O_DIRECT reads each block');

  rig.umount();
  rig.mount('page_cache=0');
  t.ok(scan(c.O.RDWR, 1) >= MIB_BLOCKS, 'and so does page_cache=0');
  rig.umount();
});
