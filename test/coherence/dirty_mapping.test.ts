/**
 * A mount that returns a lock writes the dirty pages of a mapping about as fast as msync(2) does.
 */
import { readFileSync, statSync, writeFileSync } from 'node:fs';
import * as c from '../lib/syscalls.js';
import { putFile, runShape } from './kit.js';

const BYTES = 96 * 2 ** 20;
const MS_SYNC = 4;
/** For the start of a process, and a commit. */
const SLACK_MS = 1000;

function elapsedMs(call: () => unknown): number {
  const startMs = performance.now();
  call();
  return performance.now() - startMs;
}

runShape('dirty-mapping', { members: 1, clients: 1 }, {
  'a stat beside a dirty mapping'(x) {
    putFile(x.p(0, 'notes'), '');
    writeFileSync(x.p(0, 'array'), Buffer.alloc(BYTES));
    const fd = c.ok(c.open(x.p(0, 'array'), c.O.RDWR));
    const at = c.mmap(fd, BYTES, c.PROT.READ | c.PROT.WRITE, c.MAP.SHARED);
    if (typeof at === 'string') throw new Error(`mmap: ${at}`);
    c.poke(at, Buffer.alloc(BYTES, 1));
    const syncMs = elapsedMs(() => c.ok(c.msync(at, BYTES, MS_SYNC)));

    const data = Buffer.alloc(BYTES, 2);
    c.poke(at, data);
    const statMs = elapsedMs(() => statSync(x.p(1, 'notes')));
    x.t.ok(statMs < 3 * syncMs + SLACK_MS, `stat took ${statMs} ms, and msync ${syncMs} ms`);
    x.t.ok(readFileSync(x.p(1, 'array')).equals(data));
    c.munmap(at, BYTES);
    c.close(fd);
  },
});
