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
import { skipWithoutFuse } from '../../lib/mounted.js';
import type { Node } from '../../lib/nodes.js';
import { Background, eventually, makeNodes } from '../../lib/nodes.js';

const MIB = 1 << 20;
const TIMEOUT_MS = 600_000;
const options = { skip: skipWithoutFuse(), timeout: TIMEOUT_MS };
t.setTimeout(2 * TIMEOUT_MS);

const run = promisify(execFile);
const control = (node: Node, name: string): string =>
  fs.readFileSync(join(node.control, name), 'utf8');
const MMAP_STORE = `import mmap, os, sys
fd = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT); os.ftruncate(fd, 65536)
m = mmap.mmap(fd, 65536); m[:] = b'm' * 65536; m.flush()`;

void t.test('free blocks of other mounts are waited for', options, async (tt) => {
  const { rig, nodes, end } = await makeNodes('space-share', 2, { slots: 1, dataBytes: 256 * MIB });
  tt.teardown(end);
  const [a, b] = nodes as [Node, Node];
  a.mount();
  b.mount('', false);
  await Promise.all(nodes.map((node) =>
    run('fallocate', ['-l', '20M', join(node.mnt, `first${node.nr}`)])));
  tt.pass('simultaneous first allocations');
  const file = await fs.promises.open(join(a.mnt, 'large'), 'w');
  await file.sync();
  b.signal('SIGSTOP');
  const allocated = run('fallocate', ['-l', '212M', `/proc/${process.pid}/fd/${file.fd}`]);
  await Promise.race([allocated, sleep(2000)]).finally(() => { b.signal('SIGCONT'); });
  await tt.resolves(allocated, 'nearly all that is free, while the other mount is paused');
  await file.close();
  await tt.rejects(run('fallocate', ['-l', '8M', join(b.mnt, 'more')]), /No space left/);
  for (const node of [b, a]) rig.must('umount', node.mnt);
  tt.strictSame(rig.check(), []);
});

void t.test('a mount without an agent waits for the agent of another', options, async (tt) => {
  const { rig, nodes, end } = await makeNodes('space-waits', 2, { slots: 1, dataBytes: 32 * MIB });
  const [a, b] = nodes as [Node, Node];
  const started: Background[] = [];
  tt.teardown(() => {
    for (const { child } of started) child.kill('SIGKILL');
    end();
  });
  a.mount();
  b.mount('', false);
  const policy = join(rig.dir, 'policy');
  fs.writeFileSync(policy, `targets: {near: {folder: ${join(rig.dir, 'near')}}}\n`);
  rig.must('archive', 'init', '-p', a.mnt, policy);
  const agent = a.start('scoutfs', ['archive', 'run', '-p', a.mnt]);
  started.push(agent);
  await eventually('the agent', () => agent.err.includes('targets near'));
  const data = randomBytes(8 * MIB);
  const source = join(rig.dir, 'source');
  fs.writeFileSync(source, data);
  // cp uses copy_file_range where it can.
  for (let nr = 0; nr < 5; nr++) await run('cp', [source, join(b.mnt, `copy${nr}`)]);
  tt.match(agent.err, /waiting for space/);
  await tt.resolves(run('fallocate', ['-l', '16M', join(b.mnt, 'allocated')]), 'fallocate');
  await run('rm', [join(b.mnt, 'allocated')]);
  const restored = join(b.mnt, 'restored');
  await fs.promises.writeFile(join(b.mnt, 'ballast'), Buffer.alloc(24 * MIB, 1));
  const restore = b.start('scoutfs', ['archive', 'restore', join(b.mnt, 'copy0'), '--to', restored]);
  tt.equal(await restore.ended, 0, `restore ${restore.err}`);
  tt.ok((await fs.promises.readFile(join(a.mnt, 'restored'))).equals(data));

  // The promise of a paused agent stays valid for 20 s at least.
  agent.child.kill('SIGSTOP');
  const writer =
    new Background(spawn('dd', ['if=/dev/zero', `of=${join(b.mnt, 'waits')}`, 'bs=1M']));
  started.push(writer);
  await eventually('the wait', () => /^space secs_since [1-9]/m.test(control(b, 'debug/pending')));
  const stored = run('python3', ['-c', MMAP_STORE, join(b.mnt, 'mapped')]);
  const [cluster, doctor] = [b.start('scoutfs', ['cluster']), b.start('scoutfs', ['doctor'])];
  tt.match(control(b, 'debug/metrics'), /"scoutfs_space_waiters":1,/);
  await tt.resolves(stored, 'writeback uses the reserve');
  tt.ok((await fs.promises.stat(join(a.mnt, 'waits'))).size > 0, 'the writer holds no lock');
  await Promise.all([cluster.ended, doctor.ended]);
  tt.match(cluster.out, /space .*requests 1/);
  tt.match(doctor.out, /writers have waited \d+ s for space/);
  writer.child.kill('SIGKILL');
  tt.equal(await writer.ended, null, 'it can be killed');
  await eventually('the end of the wait', () => !control(b, 'debug/pending').includes('space'));
  agent.child.kill('SIGCONT');

  await tt.rejects(run('dd', ['if=/dev/zero', `of=${join(a.mnt, 'huge')}`, 'bs=1M']),
    /No space left/, 'a file that is larger than the device');
  tt.ok((await fs.promises.readFile(join(a.mnt, 'copy1'))).equals(data), 'a reader gets space');
  agent.child.kill('SIGTERM');
  tt.equal(await agent.ended, 0, agent.err);
  for (const node of [b, a]) rig.must('umount', node.mnt);
  tt.strictSame(rig.check(), []);
});
