/**
 * A mount that returns a lock writes the dirty pages of a mapping in large requests, not one by one.
 * The process that it starts for this does not make an unmount fail.
 */
import { existsSync, mkdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import * as c from '../lib/syscalls.js';
import { until } from '../lib/until.js';
import type { Case } from './kit.js';
import { putFile, runShape } from './kit.js';

const BYTES = 96 * 2 ** 20;
const PAGES = BYTES / 4096;

/** The daemon reads each request with one system call. */
function readCalls(x: Case): number {
  const io = readFileSync(`/proc/${x.cluster.node(0).pid}/io`, 'utf8');
  return Number(/^syscr: (\d+)/m.exec(io)?.[1]);
}

/** A sync(1) that has the mount open for as long as a commit on a slow device could take. */
const SLOW_SYNC = `#!/bin/sh
exec 3<"$2"
touch "$0.started"
sleep 2 3<&-
`;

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

  async 'an unmount right after such a stat'(x) {
    const [node, bin] = [x.cluster.node(1), join(x.cluster.dir, 'bin')];
    mkdirSync(bin);
    writeFileSync(join(bin, 'sync'), SLOW_SYNC, { mode: 0o755 });
    await node.umount();
    const env = { PATH: `${bin}:${process.env['PATH'] ?? ''}` };
    await node.start(node.mountArgs(), { env }).ended;

    const data = Buffer.alloc(4 * 2 ** 20, 2);
    writeFileSync(x.p(1, 'array'), Buffer.alloc(data.length));
    const fd = c.ok(c.open(x.p(1, 'array'), c.O.RDWR));
    const at = c.mmap(fd, data.length, c.PROT.READ | c.PROT.WRITE, c.MAP.SHARED);
    if (typeof at === 'string') throw new Error(`mmap: ${at}`);

    c.poke(at, data);
    statSync(x.p(0, 'array'));
    c.munmap(at, data.length);
    c.close(fd);
    await until(() => existsSync(join(bin, 'sync.started')), 'sync(1) has started');
    x.t.match(await node.scoutfs('umount', node.mnt), { status: 0, err: /^$/ });
  },
});
