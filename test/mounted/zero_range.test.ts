/**
 * Punch hole and zero range on real mounts with the sync log: with a second mount, the archive, an
 * ext4 image, a restart and a crash. The expected contents are kept in a buffer.
 */
import { execFile, spawnSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import t from 'tap';
import { ClusterMounts } from '../lib/clustermounts.js';
import { commit, sh, skipWithout, skipWithoutFuse } from '../lib/mounted.js';
import { SYNC_LOG_VARIABLE } from '../lib/sync_log_mode.js';
import { until } from '../lib/until.js';

process.env[SYNC_LOG_VARIABLE] = '1';

const timeout = 600_000;
const skip = skipWithoutFuse();
const skipImage =
  skipWithout('mkfs.ext4') || (spawnSync('losetup', ['-f']).status !== 0 && 'no loop devices');
const BLOCK = 4096;

/** As journald does it. */
function punchWithoutWaitInOpen(path: string, offset: number, len: number): Promise<unknown> {
  return promisify(execFile)('python3', ['-c', `import ctypes, os, sys
fd = os.open(sys.argv[1], os.O_WRONLY | os.O_NONBLOCK)
sys.exit(ctypes.CDLL(None).fallocate(fd, 3, ctypes.c_int64(${offset}), ctypes.c_int64(${len})))`,
  path]);
}

t.setTimeout(timeout);

t.test('punch hole and zero range', { skip, timeout }, async (t) => {
  const cluster = await ClusterMounts.start('zero-range', { members: 1, clients: 1 });
  t.teardown(() => cluster.end());
  const [node, other] = [cluster.node(0), cluster.node(1)];
  const file = node.p('file');
  const want = randomBytes(300 * BLOCK + 100);
  const [journal, zeros] = [node.p('journal'), Buffer.alloc(want.length)];

  const zero = async (mode: '-p' | '-z', offset: number, len: number): Promise<void> => {
    await promisify(execFile)('fallocate', [mode, '-o', `${offset}`, '-l', `${len}`, file]);
    want.fill(0, offset, offset + len);
  };
  const isRight = (path = file): boolean => fs.readFileSync(path).equals(want);
  const blocksOf = (path: string): number => fs.statSync(path).blocks / 8;

  const policy = join(cluster.dir, 'policy');
  fs.writeFileSync(policy, `targets: {near: {folder: ${join(cluster.dir, 'near')}}}`);
  await node.must('archive', 'init', '-p', node.mnt, policy);
  for (const path of [file, journal]) fs.writeFileSync(path, want);
  await node.must('archive', 'copy', file, journal);

  await t.test('both mounts had the file cached', async (t) => {
    t.ok(isRight() && isRight(other.p('file')));
    await zero('-p', 1000, 100 * BLOCK);
    await zero('-p', 500_001, 7);
    await zero('-z', 600_001, 10 * BLOCK);

    t.ok(isRight() && isRight(other.p('file')));
    t.equal(blocksOf(other.p('file')), 301 - 99 - 9);
  });

  await t.test('only new contents need a new copy', async (t) => {
    t.equal((await node.scoutfs('archive', 'release', file)).status, 1, 'the copy is outdated');
    await node.must('archive', 'copy', file);

    // The second range is allocated, but unwritten.
    await zero('-p', 1000, 100 * BLOCK);
    await zero('-p', 600_001, 10 * BLOCK);
    t.equal((await node.scoutfs('archive', 'release', file)).status, 0, 'the copy is current');
  });

  await t.test('a punch of a released file waits for its data, also over a restart', async (t) => {
    const punching = punchWithoutWaitInOpen(file, 900_001, 50_000);
    await until(async () =>
      await node.must('data-waiting', '-I', '0', '-B', '0', '-p', node.mnt) !== '', 'it waits');
    await node.must('restart', node.mnt);

    await other.must('archive', 'stage', other.p('file'));
    await punching;
    want.fill(0, 900_001, 950_001);
    t.ok(isRight() && isRight(other.p('file')));
  });

  await t.test('a punch of a whole released file needs no agent, and wakes readers', async (t) => {
    const isWaiting = async (at: typeof node): Promise<boolean> =>
      await at.must('data-waiting', '-I', '0', '-B', '0', '-p', at.mnt) !== '';
    await node.must('archive', 'release', journal);
    const reading = [node, other].map((at) => fs.promises.readFile(at.p('journal')));
    await until(async () => await isWaiting(node) && await isWaiting(other), 'both readers wait');

    await punchWithoutWaitInOpen(journal, 0, want.length);
    for (const bytes of await Promise.all(reading)) t.ok(bytes.equals(zeros));
  });

  await other.umount();

  await t.test('the archive has the zeros', async (t) => {
    for (const command of ['copy', 'release', 'stage']) await node.must('archive', command, file);
    t.ok(isRight());

    await node.must('archive', 'copy', journal);
    const restored = join(cluster.dir, 'restored');
    await node.must('archive', 'restore', '--to', restored, journal);
    t.ok(fs.readFileSync(sh(`find ${restored} -type f`).trim()).equals(zeros), 'the new version');
  });

  await t.test('fstrim shrinks an ext4 image', { skip: skipImage }, async (t) => {
    const guest = join(cluster.dir, 'guest');
    const inGuest = (script: string): string => sh(`set -e; mkdir -p ${guest}
      mount -o loop image ${guest}; trap 'cd /; umount ${guest}' EXIT; cd ${guest}; ${script}`,
    node.mnt);
    sh('truncate -s 32M image; mkfs.ext4 -q -b 4096 -E nodiscard image', node.mnt);
    inGuest(`cp ${file} kept; head -c 8M /dev/urandom >junk; sync -f .; rm junk`);
    const before = blocksOf(node.p('image'));

    inGuest('fstrim .');
    t.ok(blocksOf(node.p('image')) <= before - 2000);
    t.equal(inGuest(`cmp ${file} kept; echo same`), 'same\n');
  });

  await t.test('an fsynced punch survives a crash', async (t) => {
    commit(node.mnt);
    await zero('-p', 1_000_001, 100_000);
    sh('sync file', node.mnt);

    await node.kill();
    sh(`umount -i -l ${node.mnt}`);
    await node.mount();
    t.ok(isRight());
  });

  await node.umount();
  t.strictSame(await cluster.check(), []);
});
