/**
 * A request that waits for offline data never holds anything that staging needs (fuse.md 5.8).
 *
 * Every kind of waiter meets every kind of stager on two real mounts, under other load.
 * The programs are in `test/lib/offline_waits.py`. Everything runs twice: with this kernel's
 * features, and with the fallbacks for Linux 6.1. CI tests the fallbacks on a sample of waiters.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import t from 'tap';
import { FUSE_MINOR_VARIABLE } from '../../host/env/fuse/older_kernel.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { nightly, skipWithoutFuse } from '../lib/mounted.js';
import { python } from '../lib/python.js';

const WAITERS = ['read', 'old_descriptor', 'mmap', 'mmap_private', 'mmap_store', 'sendfile',
  'splice', 'copy_file_range', 'execve', 'write', 'write_rdwr', 'append', 'truncate', 'fallocate'];
/** For the fallbacks: one read, page fault, copy in the kernel, execve, write and size change. */
const SAMPLE = ['old_descriptor', 'mmap_store', 'sendfile', 'execve', 'write_rdwr', 'truncate'];
const HOW = { skip: skipWithoutFuse(), timeout: 3_600_000 };
/** The protocol version of Linux 6.1. */
const OLD_MINOR = '37';

async function start(name: string, clients: number, minor: string | undefined):
Promise<ClusterMounts> {
  const before = process.env[FUSE_MINOR_VARIABLE];
  if (minor !== undefined) process.env[FUSE_MINOR_VARIABLE] = minor;
  try {
    return await ClusterMounts.start(name, { members: 1, clients });
  } finally {
    if (before === undefined) Reflect.deleteProperty(process.env, FUSE_MINOR_VARIABLE);
    else process.env[FUSE_MINOR_VARIABLE] = before;
  }
}

for (const minor of [undefined, OLD_MINOR]) {
  t.test(minor === undefined ? 'this kernel' : 'fallbacks for Linux 6.1', HOW, async (t) => {
    const cluster = await start('offline-waits', 1, minor);
    t.teardown(() => cluster.end());
    const [here, there] = [cluster.node(1), cluster.node(0)];
    const run = async (name: string, ...args: string[]): Promise<void> => {
      const result = await python('offline_waits.py', name, here.mnt, there.mnt, ...args);
      // After a deadlock, every later case would wait for its time limit.
      if (!t.equal(result, '', [name, ...args].join(' '))) throw new Error('case failed');
    };
    const waiters = minor === undefined || nightly() ? WAITERS : SAMPLE;
    for (const waiter of waiters) await run('matrix', waiter);
    for (const size of ['5000', '70000']) await run('resized', size);
    for (const kind of ['stop', 'handled', 'stop_then_term']) await run('signals', kind);
    for (const name of ['renamed', 'partly', 'unused', 'retained']) await run(name);
    await cluster.umountAll();
    t.strictSame(await cluster.check(), []);
    t.strictSame(cluster.loggedErrors(), []);
  });
}

t.test('a delayed buffered write is not undone by a mapping', HOW, async (t) => {
  const cluster = await start('slow-writer', 2, OLD_MINOR);
  t.teardown(() => cluster.end());
  const [here, there, third] = [cluster.node(0), cluster.node(1), cluster.node(2)];
  // Each mount allocates inodes from its own lock groups: the stopped one holds no lock of the file.
  fs.mkdirSync(third.p('own'));
  fs.mkdirSync(here.p('shared'));
  t.equal(await python('slow_writer.py', here.p('shared'), there.p('shared'), third.p('own'),
    String(third.pid)), '');

  const opened = (): number[] => here.show('opened_inodes').trim().split('\n')
    .map((line) => Number(line.split(' ')[1]));
  const [read, written, quiet] = ['read', 'written', 'quiet'].map((name) => {
    fs.writeFileSync(here.p(name), name);
    return fs.statSync(here.p(name)).ino;
  });
  t.equal(spawnSync('cat', [here.p('read')]).status, 0);
  fs.appendFileSync(here.p('written'), '!');
  fs.closeSync(fs.openSync(here.p('quiet'), fs.constants.O_RDONLY | fs.constants.O_NOATIME));
  t.strictSame(opened().filter((ino) => [read, written, quiet].includes(ino)), [read],
    'opened_inodes lists only files that were read without O_NOATIME');
  await cluster.umountAll();
  t.strictSame(await cluster.check(), []);
});
