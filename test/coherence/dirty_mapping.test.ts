/**
 * A mount that returns a lock writes the dirty pages of a mapping in large requests, not one by one.
 */
import { readFileSync, statSync, writeFileSync } from 'node:fs';
import * as c from '../lib/syscalls.js';
import type { Case } from './kit.js';
import { putFile, runShape } from './kit.js';

const BYTES = 96 * 2 ** 20;
const PAGES = BYTES / 4096;

/** The daemon reads each request with one system call. */
function readCalls(x: Case): number {
  const io = readFileSync(`/proc/${x.cluster.node(0).pid}/io`, 'utf8');
  return Number(/^syscr: (\d+)/m.exec(io)?.[1]);
}

runShape('dirty-mapping', { members: 1, clients: 1 }, {
  'a stat beside a dirty mapping'(x) {
    putFile(x.p(0, 'notes'), '');
    writeFileSync(x.p(0, 'array'), Buffer.alloc(BYTES));
    const fd = c.ok(c.open(x.p(0, 'array'), c.O.RDWR));
    const at = c.mmap(fd, BYTES, c.PROT.READ | c.PROT.WRITE, c.MAP.SHARED);
    if (typeof at === 'string') throw new Error(`mmap: ${at}`);

    const data = Buffer.alloc(BYTES, 2);
    c.poke(at, data);
    const before = readCalls(x);
    statSync(x.p(1, 'notes'));
    const calls = readCalls(x) - before;
    x.t.ok(calls < PAGES / 4, `${PAGES} pages took ${calls} calls`);
    x.t.ok(readFileSync(x.p(1, 'array')).equals(data));
    c.munmap(at, BYTES);
    c.close(fd);
  },
});
