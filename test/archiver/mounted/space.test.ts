/**
 * Writers wait for space on real mounts, and get no ENOSPC while another mount holds free blocks.
 * `never_full.test.ts` has the long run, and `archiver/space.test.ts` the time limits.
 */
import { execFile, spawn } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import t from 'tap';
import { Background } from '../../lib/background.js';
import type { ClusterNode } from '../../lib/clustermounts.js';
import { ClusterMounts } from '../../lib/clustermounts.js';
import { skipWithoutFuse } from '../../lib/mounted.js';
import { until } from '../../lib/until.js';

const MIB = 1 << 20;
const TIMEOUT_MS = 600_000;
const options = { skip: skipWithoutFuse(), timeout: TIMEOUT_MS };
t.setTimeout(2 * TIMEOUT_MS);

const run = promisify(execFile);
const control = (node: ClusterNode, name: string): string =>
  fs.readFileSync(node.control(name), 'utf8');
const MMAP_STORE = `import mmap, os, sys
fd = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT); os.ftruncate(fd, 65536)
m = mmap.mmap(fd, 65536); m[:] = b'm' * 65536; m.flush()`;

void t.test('an allocation waits for free blocks that another mount holds', options, async (tt) => {
  const cluster = await ClusterMounts.make('space-share',
    { members: 1, clients: 1, dataBytes: 256 * MIB });
  tt.teardown(() => cluster.end());
  const [a, b] = [cluster.node(0), cluster.node(1)];
  await a.mount();
  await b.mount();
  await Promise.all(cluster.nodes.map((node) =>
    run('fallocate', ['-l', '20M', join(node.mnt, `first${node.nr}`)])));
  tt.pass('simultaneous first allocations');
  const file = await fs.promises.open(join(a.mnt, 'large'), 'w');
  await run('sync', [a.mnt]);
  b.stop();
  const allocated = run('fallocate', ['-l', '212M', `/proc/${process.pid}/fd/${file.fd}`]);
  await Promise.race([allocated, sleep(2000)]).finally(() => { b.resume(); });
  await tt.resolves(allocated, 'nearly all that is free, while the other mount is paused');
  await file.close();
  await tt.rejects(run('fallocate', ['-l', '8M', join(b.mnt, 'more')]), /No space left/);
  for (const node of [b, a]) await cluster.must('umount', node.mnt);
  tt.strictSame(await cluster.check(), []);
});

void t.test('a mount without an agent waits for the agent of another', options, async (tt) => {
  const cluster = await ClusterMounts.make('space-waits',
    { members: 1, clients: 1, dataBytes: 32 * MIB });
  const [a, b] = [cluster.node(0), cluster.node(1)];
  const started: Background[] = [];
  tt.teardown(async () => {
    for (const { child } of started) child.kill('SIGKILL');
    await cluster.end();
  });
  await a.mount();
  await b.mount();
  const policy = join(cluster.dir, 'policy');
  fs.writeFileSync(policy, `targets: {near: {folder: ${join(cluster.dir, 'near')}}}\n`);
  await cluster.must('archive', 'init', '-p', a.mnt, policy);
  const agent = a.start(['archive', 'run', '-p', a.mnt]);
  started.push(agent);
  await until(() => agent.err.includes('targets near'), 'the agent');
  const data = randomBytes(8 * MIB);
  const source = join(cluster.dir, 'source');
  fs.writeFileSync(source, data);
  // cp uses copy_file_range where it can.
  for (let nr = 0; nr < 5; nr++) await run('cp', [source, join(b.mnt, `copy${nr}`)]);
  tt.match(agent.err, /waiting for space/);
  await tt.resolves(run('fallocate', ['-l', '16M', join(b.mnt, 'allocated')]), 'fallocate');
  await run('rm', [join(b.mnt, 'allocated')]);
  const restored = join(b.mnt, 'restored');
  await fs.promises.writeFile(join(b.mnt, 'ballast'), Buffer.alloc(24 * MIB, 1));
  const restore = b.start(['archive', 'restore', join(b.mnt, 'copy0'), '--to', restored]);
  tt.equal(await restore.ended, 0, `restore ${restore.err}`);
  tt.ok((await fs.promises.readFile(join(a.mnt, 'restored'))).equals(data));

  // The promise of a paused agent stays valid for 20 s at least.
  agent.child.kill('SIGSTOP');
  const writer =
    new Background(spawn('dd', ['if=/dev/zero', `of=${join(b.mnt, 'waits')}`, 'bs=1M']));
  started.push(writer);
  await until(() => /^space secs_since [1-9]/m.test(control(b, 'debug/pending')), 'the wait');
  const status = b.start(['cluster']);
  const doctor = b.start(['doctor', '-v']);
  tt.match(control(b, 'debug/metrics'), /"scoutfs_space_waiters":1,/);
  tt.ok((await fs.promises.stat(join(a.mnt, 'waits'))).size > 0, 'the writer holds no lock');
  await Promise.all([status.ended, doctor.ended]);
  tt.match(status.out, /space .*requests 1/);
  tt.match(doctor.out, /writers have waited \d+ s for space/);
  writer.child.kill('SIGKILL');
  tt.equal(await writer.ended, null, 'it can be killed');
  await until(() => !control(b, 'debug/pending').includes('space'), 'the end of the wait');

  const stored = run('python3', ['-c', MMAP_STORE, join(b.mnt, 'mapped')]);
  await until(() => control(b, 'debug/pending').includes('space'), 'the wait of a page fault');
  agent.child.kill('SIGCONT');
  await stored;
  tt.equal(await fs.promises.readFile(join(b.mnt, 'mapped'), 'latin1'), 'm'.repeat(65536));

  await tt.rejects(run('dd', ['if=/dev/zero', `of=${join(a.mnt, 'huge')}`, 'bs=1M']),
    /No space left/, 'a file that is larger than the device');
  tt.ok((await fs.promises.readFile(join(a.mnt, 'copy1'))).equals(data), 'a reader gets space');
  agent.child.kill('SIGTERM');
  tt.equal(await agent.ended, 0, agent.err);
  for (const node of [b, a]) await cluster.must('umount', node.mnt);
  tt.strictSame(await cluster.check(), []);
});
