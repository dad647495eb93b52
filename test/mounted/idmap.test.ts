/**
 * A container with the host ids 100000 and up uses a volume through idmapped mounts. The volume
 * stores the container's own ids, and the daemon still knows its callers, also after a restart.
 */
import { spawn, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { chargeName } from '../../host/archiver/state/quota_accounts.js';
import { isLinuxAtLeast } from '../../host/env/fuse/device.js';
import { Background } from '../lib/background.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { commit, skipWithoutFuse } from '../lib/mounted.js';
import { python } from '../lib/python.js';
import { asUser } from '../lib/rootless.js';
import { programPath } from '../lib/shared.js';
import * as c from '../lib/syscalls.js';
import { until } from '../lib/until.js';

const FIRST_ID = 100_000;
const TIMEOUT_MS = 600_000;
const skip = skipWithoutFuse() || (!isLinuxAtLeast(6, 12) && 'needs Linux 6.12');

/** @returns the output, with the errors */
function run(prefix: string, dir: string, script: string): string {
  const { stdout } = spawnSync('sh', ['-c', `exec ${prefix} sh -ec "$0" 2>&1`,
    `cd ${dir}; ${script}`], { encoding: 'utf8', env: { ...process.env, LC_ALL: 'C' } });
  return stdout.trim();
}

t.setTimeout(TIMEOUT_MS);
t.test('idmap=1', { skip, timeout: TIMEOUT_MS }, async (t) => {
  const cluster = await ClusterMounts.make('idmap', { members: 1, clients: 1 });
  const [node, other] = [cluster.node(0), cluster.node(1)];
  const [mapped, mappedRoot] = [join(cluster.dir, 'mapped'), join(cluster.dir, 'mapped-root')];
  const started: Background[] = [];
  const start = (command: string): Background => {
    const background = new Background(spawn('sh', ['-c', `exec ${command}`]));
    started.push(background);
    return background;
  };
  t.teardown(async () => {
    for (const { child } of started) child.kill('SIGKILL');
    spawnSync('umount', ['-l', mapped, mappedRoot]);
    await cluster.end();
  });
  await node.mount('idmap=1,syncfs,kernel_cache=1');
  await other.mount();

  const container = start("unshare -U sh -c 'echo ready; exec cat'");
  await until(() => container.out !== '', 'the user namespace');
  const pid = String(container.child.pid);
  for (const map of ['uid_map', 'gid_map']) {
    fs.writeFileSync(`/proc/${pid}/${map}`, `0 ${FIRST_ID} 65536\n`);
  }
  const enter = (id: number): string => `nsenter -t ${pid} -U -S ${id} -G ${id}`;
  const inside = (id: number, script: string): string => run(enter(id), mapped, script);

  for (const dir of [mapped, mappedRoot, node.p('share')]) fs.mkdirSync(dir);
  fs.chmodSync(node.p('share'), 0o1777);
  t.match(await python('idmap_mount.py', other.p('share'), mapped, pid), 'EINVAL', 'no option');
  t.match(await other.scoutfs(...other.mountArgs('remount,idmap=1')),
    { status: 0, err: /still refuses idmapped mounts: unmount/ });
  t.equal(await python('idmap_mount.py', node.p('share'), mapped, pid), '');

  await t.test('owners and permissions', async (t) => {
    t.equal(inside(1000, 'mkdir d; echo private >d/f; chmod 600 d/f; ln -s f d/l; mkfifo d/p'), '');
    t.equal(inside(0, 'mkdir copy; tar c d | tar x -C copy'), '');
    t.equal(run('', other.p('share'), 'stat -c %u:%g copy d d/f d/l d/p copy/d/f | xargs'),
      `0:0${' 1000:1000'.repeat(5)}`);
    t.match(inside(1001, 'cat d/f'), 'Permission denied');
    t.match(inside(0, 'chattr +i d/f'), 'Operation not permitted');

    // The mount maps no id of the host's root.
    t.equal(c.open(mapped, c.O.TMPFILE | c.O.RDWR, 0o600), 'EOVERFLOW');
  });

  await t.test('quotas apply to the stored ids', async (t) => {
    c.ok(c.setxattr(node.mnt, chargeName({ kind: 'user', id: 1002n }), '2000000'));
    commit(node.mnt);
    await node.must('quota', 'set', '-p', node.mnt, '--user', '1002', '--bytes', '1M');
    await until(() => inside(1002, 'seq 9 >>over').includes('quota exceeded'), 'the limit');
    const report = `${process.execPath} ${programPath('scoutfs')} quota report`;
    t.match(run(asUser(1002), node.mnt, report),
      /user +1002/, 'the plain mount knows whose quota to report');
  });

  const policy = join(cluster.dir, 'policy');
  fs.writeFileSync(policy, `targets: {near: {folder: ${join(cluster.dir, 'near')}}}`);
  await node.must('archive', 'init', '-p', node.mnt, policy);

  await t.test('a mapped root does not lead to the state directory', async (t) => {
    const owner = 'stat -c %u .scoutfs-archive';
    t.equal(run(asUser(1000), node.mnt, owner), '0', 'users still see that there is an archive');

    t.equal(await python('idmap_mount.py', node.mnt, mappedRoot, pid), '');
    for (const caller of [enter(0), asUser(FIRST_ID)]) {
      t.equal(run('', node.mnt, owner), '0');
      t.match(run(caller, mappedRoot, 'ls .scoutfs-archive'), 'Permission denied');
    }
  });

  await t.test('the plain mount keeps set-gid for members of the group', async (t) => {
    const modeAfterWrite = (id: number): string => {
      run('', node.mnt, 'echo x >shared; chown 5:1000 shared; chmod 2666 shared');
      return run(asUser(id), node.mnt, 'echo y >>shared; stat -c %a shared');
    };
    t.strictSame([modeAfterWrite(1000), modeAfterWrite(1001)], ['2666', '666']);
  });

  await t.test('locks and waits count for their users, across a restart', async (t) => {
    for (const verb of ['copy', 'release']) await node.must('archive', verb, node.p('share/d/f'));
    start(`${asUser(1000)} flock -F ${node.p('shared')} cat`);
    const reader = start(`${enter(1000)} cat ${mapped}/d/f`);
    const areKnown = (): boolean => /\buid 1000\b/.test(node.show('debug', 'file_locks')) &&
      node.show('waiting_users').endsWith(` ${FIRST_ID + 1000}\n`);
    await until(areKnown, 'the lock and the wait');

    await node.must('restart', node.mnt);
    await until(areKnown, 'the lock and the wait after the restart');
    await node.must('archive', 'stage', node.p('share/d/f'));
    t.strictSame([await reader.ended, reader.out], [0, 'private\n']);
    t.equal(inside(1000, 'touch later; stat -c %u later'), '1000');
  });

  t.strictSame(cluster.loggedErrors(), []);
});
