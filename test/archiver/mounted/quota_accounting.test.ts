/**
 * Quotas as an administrator sets them up: two mounts, an agent on each, a policy without targets,
 * and no xattr set by hand. Crashes at every step, and the delay, are in test/archiver/quota.test.ts.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { chargeName, readUsage } from '../../../host/archiver/state/quota_accounts.js';
import { openMountedVolume } from '../../../host/archiver/volume/mounted_volume.js';
import { openFile } from '../../../host/index.js';
import { ClusterMounts } from '../../lib/clustermounts.js';
import { commit, skipWithoutFuse } from '../../lib/mounted.js';
import { programPath } from '../../lib/shared.js';
import { until } from '../../lib/until.js';
import * as c from '../../lib/syscalls.js';

const TIMEOUT_MS = 600_000;
const ANN = { uid: 4001, gid: 5001 };
const BOB = { uid: 4002, gid: 5001 };
const MIB = 1 << 20;
const KEEP_SIZE = 1;

void t.test('quotas', { skip: skipWithoutFuse(), timeout: TIMEOUT_MS }, async (t) => {
  const cluster = await ClusterMounts.start('quota',
    { members: 1, clients: 1, options: 'core_memory_mb=64' });
  const [a, b] = [cluster.node(0), cluster.node(1)];
  const agents: ReturnType<typeof a.start>[] = [];
  t.teardown(async () => {
    for (const { child } of agents) child.kill('SIGKILL');
    await cluster.end();
  });
  await using volume = await openMountedVolume(a.mnt);
  const quota = (...args: string[]): ReturnType<typeof a.scoutfs> =>
    a.scoutfs('quota', ...args, '-p', a.mnt);
  /** Commits and drops the caches, which only shortens the delay. */
  const hurry = async (): Promise<void> => {
    for (const n of cluster.nodes) {
      await using root = await openFile(n.mnt);
      await root.sync();
      for (const cache of ['weak_item', 'quota_check']) {
        fs.writeFileSync(n.control('debug', `drop_${cache}_cache`), '1');
      }
    }
    await new Promise((resolve) => setTimeout(resolve, 300));
  };
  const usageBecomes = async (wanted: string[], what: string): Promise<void> => {
    let found: string[] = [];
    await until(async () => {
      await hurry();
      found = [...await readUsage(volume)].map(([key, u]) => `${key}: ${u.files} ${u.bytes}`);
      return found.join() === wanted.join();
    }, what, 120_000).catch(() => undefined);
    t.strictSame(found, wanted, what);
  };
  const becomes = (what: string, result: c.Res, attempt: () => c.Res): Promise<void> =>
    until(async () => {
      await hurry();
      return attempt() === result;
    }, what, 120_000);
  const probe = (user: c.User): c.Res => c.as(user, () => {
    const made = c.mkdir(b.p('tmp', 'probe'));
    return made === 0 ? c.rmdir(b.p('tmp', 'probe')) : made;
  });

  // The other mount's older transaction is still open, and holds the stable seq back.
  for (let i = 0; i < 2; i++) {
    fs.writeFileSync(b.p('hot'), 'x');
    commit(b.mnt);
  }
  const recent: bigint[] = [];
  for await (const { ino } of volume.recentInodes(0n)) recent.push(ino);
  t.ok(recent.includes(fs.statSync(b.p('hot'), { bigint: true }).ino), 'listed after a commit');

  t.match(await quota('set', '--user', '4001', '--files', '100'), { status: 0,
    out: 'user 4001: 100 files, no limit on bytes\n', err: /nothing maintains .* 'quotas: on'/ });
  fs.writeFileSync(join(cluster.dir, 'policy'), 'quotas: on\n');
  await a.must('archive', 'init', '-p', a.mnt, join(cluster.dir, 'policy'));
  t.match(await quota('set', '--group', '5001', '--files', '1000', '--bytes', '100Gi'),
    { status: 0, out: /1000 files, 100\.0 GiB/, err: /nothing maintains .*: run 'scoutfs archive run -p \// });
  agents.push(...cluster.nodes.map((n) => n.start(['archive', 'run', '-p', n.mnt])));

  for (const dir of ['ann', 'tmp']) c.ok(c.mkdir(a.p(dir)));
  for (const dir of ['ann', 'tmp']) c.ok(c.chmod(a.p(dir), 0o777));
  c.as(ANN, () => { for (let i = 0; i < 100; i++) c.ok(c.creat(b.p('ann', `f${i}`))); });
  const startMs = performance.now();
  await until(async () => {
    await new Promise((resolve) => setTimeout(resolve, 500));
    return probe(ANN) === 'EDQUOT';
  }, 'EDQUOT, although the group has a higher limit', 120_000);
  t.comment(`EDQUOT after ${Math.round(performance.now() - startMs)} ms`);
  t.equal(probe(BOB), 0, 'another user of the group is not affected');
  const name = chargeName({ kind: 'user', id: 4001n });
  t.strictSame(c.as(ANN, () => [c.setxattr(b.p('ann', 'f0'), name, '0'),
    c.removexattr(b.p('ann', 'f0'), name), c.listxattr(b.p('ann', 'f0'))]),
  ['EPERM', 'EPERM', []], 'the owner can neither see nor change a charge');

  for (let i = 2; i < 100; i++) c.ok(c.unlink(a.p('ann', `f${i}`)));
  await becomes('removal frees the quota', 0, () => probe(ANN));
  const [unlinked, leased] = c.as(ANN, () => {
    fs.writeFileSync(b.p('ann', 'f0'), Buffer.alloc(MIB + 1, 1));
    c.ok(c.link(b.p('ann', 'f0'), b.p('ann', 'hard')));
    c.ok(c.symlink('f0', b.p('ann', 'soft')));
    c.ok(c.mknod(b.p('ann', 'fifo'), c.S.IFIFO | 0o600));
    const fd = c.ok(c.open(b.p('ann'), c.O.TMPFILE | c.O.RDWR));
    c.ok(c.fallocate(fd, KEEP_SIZE, 0, 16 * MIB));
    return [fd, c.ok(c.open(b.p('ann', 'f1'), c.O.RDWR))];
  });
  t.match(b.show('unlinked_inodes'), new RegExp(`^${fs.fstatSync(unlinked).ino}$`, 'm'));
  const data = MIB + 4096;
  await usageBecomes([`user 4001: 5 ${data + 16 * MIB}`, `group 5001: 5 ${data + 16 * MIB}`],
    'links count once; symlinks, FIFOs, unlinked files and fallocate count');

  // The holder ignores the request to release the lease.
  process.on('SIGIO', () => undefined);
  await until(() => c.fcntl(leased, c.F.SETLEASE, c.F.WRLCK) === 0, 'a lease');
  c.ok(c.write(leased, Buffer.alloc(8192)));
  c.close(unlinked);
  await usageBecomes([`user 4001: 4 ${data + 8192}`, `group 5001: 4 ${data + 8192}`],
    'a lease hides nothing');
  c.close(leased);

  for (const { child } of agents) child.kill('SIGKILL');
  for (const file of ['f0', 'soft']) c.ok(c.lchown(a.p('ann', file), BOB.uid, 0));
  {
    await using file = await openFile(a.p('ann', 'f0'), 'r+');
    await file.setAttributes({ projectId: 77n });
    await file.release({ dataVersion: (await file.stat()).dataVersion });
  }
  agents.push(...cluster.nodes.map((n) => n.start(['archive', 'run', '-p', n.mnt])));
  await usageBecomes(['user 4001: 2 8192', `user 4002: 2 ${data}`, 'group 5001: 2 8192',
    `project 77: 1 ${data}`], 'chown, a project change and a release while the agents were dead');

  t.match(await quota('set', '--user', '4001', '--bytes', '8K'),
    { status: 0, out: 'user 4001: 100 files, 8.0 KiB\n', err: /^$/ });
  const append = (): c.Res => c.as(ANN, () => {
    const fd = c.ok(c.open(b.p('ann', 'f1'), c.O.WRONLY));
    return [c.write(fd, 'x'), c.close(fd)][0] ?? '';
  });
  await becomes('the limit on bytes applies', 'EDQUOT', append);
  t.strictSame(JSON.parse((await quota('report', '--json', '--user', '4001')).out), {
    accounting: 'current', other_rules: 0, accounts: [{ kind: 'user', id: '4001', name: null,
      files: '2', files_limit: '100', bytes: '8192', bytes_limit: '8192', exceeded: ['bytes'] }] });
  t.match((await quota('report')).out, /\nuser +4001 +- +2 +100 +8\.0 KiB +8\.0 KiB +bytes\n/);
  const order = async (...args: string[]): Promise<string[] | null> =>
    (await quota('report', ...args)).out.match(/(?<=^user +)\d+/gm);
  t.strictSame([await order(), await order('--sort', 'id')], [['4002', '4001'], ['4001', '4002']]);
  await quota('remove', '--user', '4001');
  await becomes('no limit any more', 1, append);

  const restore = (input: string): { status: number | null; stdout: string; stderr: string } =>
    spawnSync(process.execPath, [programPath('scoutfs'), 'quota-restore', '--json', '-p', a.mnt],
      { input, encoding: 'utf8' });
  const rules = '7 1,L,- 2,L,- 3,L,- D 1Ki -\n100 7435632,L,- 5001,G,S 0,L,- I 1000 C\n';
  t.match(restore(`${rules}7 1,L,S 2,L,- 3,L,- I 1 -\n`), { status: 1, stderr: /^line 3: / });
  t.strictSame(JSON.parse(restore(rules).stdout), { added: 1, existing: 1 },
    'the failed restore added nothing, and an existing rule is not an error');
  t.strictSame(agents.flatMap(({ err }) => err.match(/.* (error|warn) .*/g) ?? []), []);
});
