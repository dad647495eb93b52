/**
 * Overlayfs opens every file with O_NOATIME, as agents do. The programs of a container still are
 * applications: their open files stay online, and they wait for space (docs/mounting.md).
 */
import { execFile } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import t from 'tap';
import { openFile } from '../../../host/api/open.js';
import { openMountedVolume } from '../../../host/archiver/volume/mounted_volume.js';
import { ClusterMounts } from '../../lib/clustermounts.js';
import { sh, skipWithoutFuse } from '../../lib/mounted.js';
import { until } from '../../lib/until.js';
import { promised, spaceWaiters } from './space_waits.js';

const { O_NOATIME, O_NONBLOCK, O_RDONLY } = fs.constants;
const MIB = 1 << 20;
const run = promisify(execFile);

/** Writes to a file without a name, which `open` has to assign to `fd`. */
const writeUnnamed = (dir: string, open: string, mib: number): Promise<unknown> =>
  run('python3', ['-c', `import os\n${open}
for _ in range(${mib}): assert os.write(fd, os.urandom(${MIB})) == ${MIB}`], { cwd: dir });
const tmpfile = (flags = '0'): string =>
  `fd = os.open('.', os.O_TMPFILE | os.O_RDWR | ${flags}, 0o600)`;
const STAGING = 'os.O_NOATIME | os.O_NONBLOCK | os.O_ASYNC';
const UNLINKED = "fd = os.open('name', os.O_CREAT | os.O_RDWR); os.unlink('name')";

t.test('a container on the volume', { skip: skipWithoutFuse(), timeout: 600_000 }, async (t) => {
  const cluster = await ClusterMounts.make('overlay-space', { members: 1, dataBytes: 64 * MIB });
  const node = cluster.node(0);
  await node.mount();
  const [policy, root] = [join(cluster.dir, 'policy'), join(cluster.dir, 'root')];
  fs.writeFileSync(policy, `targets: {near: {folder: ${join(cluster.dir, 'near')}}}\n`);
  await cluster.must('archive', 'init', '-p', node.mnt, policy);
  sh(`mkdir root lower ${node.p('upper')} ${node.p('work')}
    head -c 2M /dev/urandom >lower/large
    mount -t overlay -o lowerdir=lower,upperdir=${node.p('upper')},workdir=${node.p('work')} x root`,
  cluster.dir);
  const agent = node.start(['archive', 'run', '-p', node.mnt]);
  t.teardown(async () => {
    agent.child.kill('SIGKILL');
    sh('umount -l root', cluster.dir);
    await cluster.end();
  });

  await t.test('its open files are in use', async (t) => {
    const names = ['program', 'read', 'agent', 'backup'];
    for (const name of names) fs.copyFileSync('/bin/sleep', join(root, name));
    const upper = (name: string): string => node.p(`upper/${name}`);

    const program = execFile(join(root, 'program'), ['600']);
    t.teardown(() => program.kill());
    const files = [
      await fs.promises.open(join(root, 'read'), O_RDONLY | O_NONBLOCK),
      await openFile(upper('agent'), 'scan'),
      await fs.promises.open(upper('backup'), O_NOATIME | O_NONBLOCK),
    ];
    t.teardown(() => Promise.all(files.map((file) => file[Symbol.asyncDispose]())));

    await using volume = await openMountedVolume(node.mnt);
    const inos = names.map((name) => fs.statSync(upper(name), { bigint: true }).ino);
    const uses = (): Promise<unknown[]> => Promise.all(inos.map((ino) => volume.openFor(ino)));
    await until(async () => !(await uses()).includes('writing'), 'the RELEASEs');
    t.strictSame(await uses(), ['reading', 'reading', null, 'reading']);
  });

  await t.test('its temporary files wait for space, and leave the reserve to agents', async (t) => {
    await promised(node);

    // The promise of a paused agent stays valid for 20 s at least.
    agent.child.kill('SIGSTOP');
    const writes = [run('sh', ['-c', 'for i in $(seq 16); do head -c 4M /dev/urandom >$i; done'],
      { cwd: node.mnt })] as Promise<unknown>[];
    await until(() => spaceWaiters(node) === 1, 'a full device');

    // The last one is a copy-up, which writes to an unnamed file too.
    for (const start of [() => writeUnnamed(root, tmpfile(), 2),
      () => writeUnnamed(root, UNLINKED, 2), () => run('touch', [join(root, 'large')])]) {
      let hasEnded = false;
      writes.push(start().finally(() => { hasEnded = true; }));
      await until(() => hasEnded || spaceWaiters(node) === writes.length, 'a write or a wait');
      t.notOk(hasEnded, 'it waits');
    }

    await t.resolves(writeUnnamed(node.mnt, tmpfile(STAGING), 1),
      "an agent's staging file does not wait");

    agent.child.kill('SIGCONT');
    await t.resolves(Promise.all(writes));
  });
});
