/**
 * Older kernels, as emulated by `host/env/fuse/older_kernel.ts`: the mount either fails before it
 * reports success, or works with the fallbacks.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Test } from 'tap';
import { FUSE_MINOR_VARIABLE } from '../../host/env/fuse/older_kernel.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { Rig, nightly, skipWithoutFuse } from '../lib/mounted.js';
import { repoDir } from '../lib/shared.js';
import * as c from '../lib/syscalls.js';

const skip = skipWithoutFuse();
const LIMIT_MS = 240_000;
const MIB = 1 << 20;
const BLOCK_BYTES = 4096;

function sync(path: string): void {
  const fd = fs.openSync(path, 'r');
  fs.fsyncSync(fd);
  fs.closeSync(fd);
}

function feign(tt: { teardown(fn: () => void): void }, minor: number): void {
  process.env[FUSE_MINOR_VARIABLE] = String(minor);
  tt.teardown(() => { Reflect.deleteProperty(process.env, FUSE_MINOR_VARIABLE); });
}

t.test('the mount command rejects an unsupported kernel', { skip }, async (tt) => {
  const rig = new Rig('kernel-old');
  tt.teardown(() => { rig.end(); });
  await rig.mkfs();
  feign(tt, 32);
  const r = rig.scoutfs(...rig.mountArgs());
  tt.not(r.status, 0);
  tt.match(r.err, /^scoutfs: mount: this kernel \(Linux .+\) cannot serve a mount: .*7\.32 .*\n$/);
  tt.strictSame(rig.idents, [], 'no record is left');
  tt.notOk(fs.readFileSync('/proc/mounts', 'utf8').includes(rig.dir), 'and nothing is mounted');
});

t.test('two mounts as under Linux 6.1', { skip, timeout: LIMIT_MS }, async (tt) => {
  feign(tt, 37);
  await twoMounts(tt);
});

t.test('two mounts under this kernel', { skip, timeout: LIMIT_MS }, twoMounts);

t.test("the NFS server's buffered handles under Linux 6.12", { skip }, async (tt) => {
  feign(tt, 41);
  const cluster = await ClusterMounts.start('nfs-writers', { members: 1, clients: 1 });
  tt.teardown(() => cluster.end());
  const [a, b] = [cluster.node(0).mnt, cluster.node(1).mnt];
  fs.chmodSync(cluster.dir, 0o755);

  const r = spawnSync('python3',
    [join(repoDir, 'test/lib/nfs_writers.py'), nightly() ? '1000' : '30', a, a, b],
    { encoding: 'utf8' });
  tt.equal(r.stdout + r.stderr, 'ok\n', 'two mounts stay coherent, and set-id bits go');
});

for (const minor of [41, 45]) {
  t.test(`kernel_inodes_max holds with FUSE 7.${minor}`, { skip }, async (tt) => {
    feign(tt, minor);
    const cluster = await ClusterMounts.start('inodes',
      { members: 1, options: 'kernel_inodes_max=1000,nosuid,lazytime' });
    tt.teardown(() => cluster.end());
    const node = cluster.node(0);
    const r = spawnSync('python3', [join(repoDir, 'test/lib/inode_limit.py'), node.mnt,
      node.control(), '1000', nightly() ? '100000' : '3000'], { encoding: 'utf8' });
    tt.equal(r.stdout + r.stderr, 'creates ok\nlinks ok\ndirectories ok\nhandles ok\nintact\n');
    await node.umount();
    tt.notMatch(node.logText(), /kernel_inodes_max/);
  });
}

/** What people do every day, through one mount and then the other. */
async function twoMounts(tt: Test): Promise<void> {
  const cluster = await ClusterMounts.start('kernels', { members: 1, clients: 1 });
  tt.teardown(() => cluster.end());
  const [a, b] = [cluster.node(0).mnt, cluster.node(1).mnt];

  fs.writeFileSync(join(a, 'x'), '');
  fs.renameSync(join(a, 'x'), join(a, 'y'));
  fs.writeFileSync(join(b, 'z'), '');
  tt.strictSame(fs.readdirSync(a).sort(), ['y', 'z'], 'a rename, and then another node\'s change');
  fs.unlinkSync(join(b, 'y'));
  tt.notOk(fs.existsSync(join(a, 'y')), 'names are not remembered');

  const fd = c.ok(c.open(join(a, 'map'), c.O.RDWR | c.O.CREAT, 0o644));
  c.ok(c.pwrite(fd, 'written by a call', 0));
  const at = c.mmap(fd, BLOCK_BYTES, c.PROT.READ | c.PROT.WRITE, c.MAP.SHARED);
  if (typeof at === 'string') throw new Error(`mmap: ${at}`);
  c.poke(at, 'mapped ');
  tt.equal(fs.readFileSync(join(b, 'map'), 'utf8'), 'mapped  by a call', 'a shared mapping');
  const other = c.ok(c.open(join(b, 'map'), c.O.RDWR));
  c.ok(c.pwrite(other, 'B', 0));
  tt.equal(c.peek(at, 7).toString(), 'Bapped ', 'it sees a write through the other mount');
  c.ok(c.pwrite(fd, 'A', 1));
  tt.equal(fs.readFileSync(join(b, 'map'), 'utf8'), 'BApped  by a call');
  c.munmap(at, BLOCK_BYTES);
  for (const f of [fd, other]) c.close(f);

  const free = (): number => fs.statfsSync(a).bfree * BLOCK_BYTES;
  fs.writeFileSync(join(a, 'big'), Buffer.alloc(40 * MIB, 1));
  sync(join(a, 'big'));
  const before = free();
  tt.equal(fs.statSync(join(b, 'big')).size, 40 * MIB);
  fs.unlinkSync(join(a, 'big'));
  while (free() < before + 30 * MIB) {
    sync(a);
    await new Promise((done) => { setTimeout(done, 100); });
  }
  tt.pass('what the other mount only looked at gives its space back');
}
