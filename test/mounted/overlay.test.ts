/**
 * The volume as the upper layer of an overlay (docs/mounting.md). The same commands change the
 * overlay and a plain copy of its lower layer, and the two must stay equal.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Test } from 'tap';
import { isLinuxAtLeast } from '../../host/env/fuse/device.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { sh, skipWithoutFuse } from '../lib/mounted.js';
import { repoDir } from '../lib/shared.js';
import * as c from '../lib/syscalls.js';

const timeout = 600_000;
const skip = skipWithoutFuse();
const skipWithoutCache = !isLinuxAtLeast(6, 16) && 'no dentry cache before Linux 6.16';
const skipRenameRace = !(isLinuxAtLeast(6, 14) && fs.existsSync('/proc/self/stack')) &&
  'needs Linux 6.14 and kernel stacks';

async function start(t: Test, clients: number): Promise<ClusterMounts> {
  const cluster =
    await ClusterMounts.start('overlay', { members: 1, clients, mixesKernelCache: true });
  t.teardown(() => cluster.end());
  return cluster;
}

t.setTimeout(timeout);

t.test('an upper layer on the volume', { skip, timeout }, async (t) => {
  const cluster = await start(t, 1);
  const [node, cached] = [cluster.node(0), cluster.node(1)];
  const run = (script: string): string => sh(`set -e; ${script}`, cluster.dir);
  const mountOverlay = (layer: string): string => run(`mkdir -p root ${layer}/upper ${layer}/work
    mount -t overlay -o lowerdir=lower,upperdir=${layer}/upper,workdir=${layer}/work none root`);
  const change = (script: string): void => {
    for (const dir of ['plain', 'root']) run(`cd ${dir}; ${script}`);
  };
  const differences = (): string => run('diff -r plain root 2>&1 || true');

  run(`for d in etc lib lib/old doc; do
      mkdir -p lower/$d; for i in 1 2 3 4 5; do seq $((i * 300)) >lower/$d/$i; done
    done; mkdir lower/race; (cd lower/race; touch $(seq 40)); cp -a lower plain`);

  await t.test('the dentry cache rules it out', { skip: skipWithoutCache }, async (t) => {
    c.ok(c.creat(cached.p('file')));
    t.equal(c.rename(cached.p('file'), cached.p('new'), c.RENAME.WHITEOUT), 'EINVAL');
    t.throws(() => mountOverlay(cached.p('refused')));
  });

  await t.test("it survives another mount's change and a restart", async (t) => {
    mountOverlay(node.mnt);
    change(`sed -i s/1/x/ etc/1; mv etc/2 etc/two; mv etc/3 lib/3; rm doc/1 doc/2
      echo more >>lib/1; ln lib/1 lib/one`);
    fs.writeFileSync(cached.p('unrelated'), '');
    await node.must('restart', node.mnt);
    change(`rm -r lib/old; mkdir lib/old; tar c etc | tar x -C lib/old
      mv doc/3 doc/1; mv lib/4 lib/5`);

    t.equal(differences(), '');
    t.has(c.lstat(cached.p('upper/etc/2')), { mode: c.S.IFCHR, rdev: [0, 0] }, 'the whiteout');
  });

  await t.test('a file stays valid if lookups overlap its rename', { skip: skipRenameRace },
    async (t) => {
      t.equal(run(`python3 ${join(repoDir, 'test/lib/overlay_rename_race.py')} root/race`), '');
      run('rm plain/race/*');
    });

  run('umount root');

  await t.test('deleted names stay deleted after a rebuild', async (t) => {
    const policy = join(cluster.dir, 'policy');
    fs.writeFileSync(policy, `targets: {near: {folder: ${join(cluster.dir, 'near')}}}\nafter: 0s`);
    await cached.umount();
    await node.must('archive', 'init', '-p', node.mnt, policy);
    await node.must('archive', 'run', '--once', '-p', node.mnt);
    await node.umount();
    t.strictSame(await cluster.check(), []);

    const rebuilt = (await start(t, 0)).node(0);
    await rebuilt.must('archive', 'rebuild', '-p', rebuilt.mnt, policy);
    await rebuilt.must('archive', 'stage', rebuilt.mnt);
    mountOverlay(rebuilt.mnt);
    t.equal(differences(), '');
    run('umount root');
  });
});
