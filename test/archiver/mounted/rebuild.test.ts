/**
 * Disaster recovery on real mounts: `archive rebuild` after the loss of both devices, plain tools
 * on a container, and an archive that an earlier release wrote.
 */
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import t from 'tap';
import type { Test } from 'tap';
import { parsePolicy } from '../../../host/archiver/policy/parser.js';
import { openTarget } from '../../../host/archiver/targets/open.js';
import { collect } from '../../../host/archiver/targets/target.js';
import { realTargetIo } from '../../../host/env/archive_io.js';
import { realEnv } from '../../../host/env/env.js';
import { ArchiveRig } from '../catalogue/rig.js';
import { ODD_NAMES, below, bytesOf, describeTree, makeTree } from '../catalogue/tree.js';
import { skipWithoutGarage, startGarage } from '../../lib/garage.js';
import { sh, skipUnlessNightly, skipWithoutFuse } from '../../lib/mounted.js';
import { fixturesDir, repoDir } from '../../lib/shared.js';

const skip = skipWithoutFuse();
const ALL = { scoutfs: true, allTimes: true };

async function newRig(t: Test): Promise<ArchiveRig> {
  const rig = new ArchiveRig('rebuild');
  t.teardown(() => { rig.end(); });
  await rig.wipe();
  return rig;
}

/** Extracts every container of the policy's first target, oldest first, and checks it. */
async function extractWithTar(rig: ArchiveRig): Promise<string> {
  const [spec] = parsePolicy(fs.readFileSync(rig.policy), 'policy').targets;
  if (spec === undefined) throw new Error('no target');
  const target = openTarget(spec, { ...realEnv, io: realTargetIo });
  const [cwd, keys] = [join(rig.dir, 'extracted'), [] as string[]];
  fs.mkdirSync(cwd);
  for await (const { key } of target.list('c/')) keys.push(key);
  for (const key of keys.sort()) {
    execFileSync('tar', ['--extract', '--numeric-owner', '--xattrs', '--warning=no-timestamp'],
      { cwd, input: await collect(target.get(key)) });
    sh('sha256sum --check --strict --quiet .scoutfs-archive/*.sha256; rm -r .scoutfs-archive', cwd);
  }
  target.close();
  return cwd;
}

t.test('both devices are wiped; Garage alone gives the same tree',
  { skip: skip || skipUnlessNightly() || skipWithoutGarage() }, async (t) => {
    const rig = await newRig(t);
    const garage = await startGarage();
    t.teardown(() => garage.stop());
    rig.writePolicy({ near: rig.folder('near'), far: garage.target('archive') });
    rig.mustArchive('init', rig.policy);
    await makeTree(rig.mnt, 20 << 20);
    fs.mkdirSync(join(rig.mnt, 'source'));
    execFileSync('cp', ['-a', 'cli', 'fs', 'net', 'index.ts', 'super.ts', join(rig.mnt, 'source')],
      { cwd: join(repoDir, 'host') });
    rig.mustArchive('run', '--once');
    sh(`mv source/fs source/cli/moved; rm -r source/net; echo more >>docs/a.txt; chmod 600 large
      mv source/index.ts source/super.ts; ln large docs/large; rm docs/deep/hard`, rig.mnt);
    rig.mustArchive('run', '--once');
    const withData = await describeTree(rig.mnt, { ...ALL, data: true });
    rig.mustArchive('release', join(rig.mnt, 'source'));
    const withoutData = await describeTree(rig.mnt, ALL);

    await rig.wipe();
    fs.rmSync(join(rig.dir, 'near'), { recursive: true });
    rig.writePolicy({ far: garage.target('archive') });
    t.match(rig.mustArchive('rebuild', rig.policy), { problem_count: 0, lost_and_found: 0 });
    t.strictSame(await describeTree(rig.mnt, ALL), withoutData, 'names and attributes');
    t.equal(rig.must('stat', '-s', 'online_blocks', join(rig.mnt, 'large')).trim(), '0');
    t.strictSame(await rig.withAgent(() => describeTree(rig.mnt, { ...ALL, data: true })), withData,
      'contents, staged on demand');

    const extracted = await extractWithTar(rig);
    t.ok(fs.readFileSync(join(extracted, 'large')).equals(bytesOf('large', 20 << 20)));
    t.strictSame(ODD_NAMES.map((n) => fs.readFileSync(below(`${extracted}/docs`, n), 'latin1')),
      ODD_NAMES, 'GNU tar and sha256sum recover the files');

    // The rebuilt volume owns the archive and continues it.
    sh('echo later >later; rm -r source/cli', rig.mnt);
    rig.mustArchive('run', '--once');
    const continued = await describeTree(rig.mnt, ALL);
    await rig.wipe();
    rig.mustArchive('rebuild', rig.policy);
    t.strictSame(await describeTree(rig.mnt, ALL), continued, 'a second rebuild');
    rig.umount();
    t.strictSame(rig.check(), []);
  });

t.test('rebuild continues after kills, and refuses what would lose data', { skip }, async (t) => {
  const rig = await newRig(t);
  rig.writePolicy({ near: rig.folder('near'), far: rig.folder('far') });
  rig.mustArchive('init', rig.policy);
  await makeTree(rig.mnt, 1 << 20);
  for (let i = 0; i < 300; i++) {
    fs.mkdirSync(join(rig.mnt, `many/${i % 20}`), { recursive: true });
    fs.writeFileSync(join(rig.mnt, `many/${i % 20}/${i}`), String(i));
  }
  rig.mustArchive('run', '--once');
  const [first, firstTime] = [await describeTree(rig.mnt, ALL), `@${Date.now() / 1000}`];
  sh('rm -r many/7; echo scratch >many/x.tmp', rig.mnt);
  rig.mustArchive('run', '--once');
  const { './many/x.tmp': uncopied, ...second } = await describeTree(rig.mnt, ALL);
  t.ok(uncopied);
  t.match(rig.archive('rebuild', rig.policy), { status: 1, out: /already has an archive/ });
  const inos = (): number[] =>
    execFileSync('find', [rig.mnt, '-mindepth', '1', '-printf', '%i\n'], { encoding: 'utf8' })
      .trim().split('\n').map(Number);
  const lostIno = Math.max(...inos());

  await rig.wipe();
  fs.writeFileSync(join(rig.mnt, 'file'), '');
  t.match(rig.archive('rebuild', rig.policy), { status: 1, out: /not empty/ });
  fs.unlinkSync(join(rig.mnt, 'file'));
  const parts = (target: string): string[] =>
    fs.readdirSync(join(rig.dir, target, 'n')).filter((n) => !n.startsWith('owner.')).sort()
      .map((n) => join(rig.dir, target, 'n', n));
  const [near = '', far = ''] = [parts('near').at(-1), parts('far').at(-1)];
  fs.truncateSync(near, 200);
  fs.renameSync(far, join(rig.dir, 'saved'));
  t.match(rig.archive('rebuild', rig.policy), { status: 1, out: /part \d+ is missing or corrupt/ });
  t.strictSame(fs.readdirSync(rig.mnt), [], 'a refused rebuild leaves the volume empty');
  t.notOk(fs.existsSync(`${rig.mnt}/.scoutfs-archive`), 'no state was created');
  fs.renameSync(join(rig.dir, 'saved'), far);

  for (const reached of ['docs/deep', 'many/10', 'many/3']) {
    const child = rig.start('rebuild', rig.policy);
    const exited = once(child, 'exit');
    while (child.exitCode === null && !fs.existsSync(join(rig.mnt, reached))) await sleep(2);
    child.kill('SIGKILL');
    await exited;
    if (reached !== 'many/10') continue;
    t.not(rig.archive('run', '--once').status, 0, 'no agent writes during a rebuild');
    rig.kill();
    execFileSync('umount', ['-l', rig.mnt]);
    rig.mount();
  }
  t.match(rig.archive('rebuild', rig.policy), { status: 1, err: /target near: .* is corrupt/,
    json: { problem_count: 1, problems: [{ path: 'many/x.tmp', kind: 'not_archived' }] } });
  t.strictSame(await describeTree(rig.mnt, ALL), second);
  t.ok(Math.min(...inos()) > lostIno, 'no old file handle opens a rebuilt file');
  t.ok(Math.max(...inos()) < 2 ** 32);

  await rig.wipe();
  rig.mustArchive('rebuild', rig.policy, '--at', firstTime);
  t.strictSame(await describeTree(rig.mnt, ALL), first, '--at');
  const deleted = join(rig.mnt, 'many/7/27');
  t.equal(await rig.withAgent(() => fs.promises.readFile(deleted, 'utf8')), '27');
});

t.test('an archive of format 1 can be rebuilt and continued', { skip }, async (t) => {
  const rig = await newRig(t);
  const fixture = join(fixturesDir, 'archive-1');
  execFileSync('tar', ['-xzf', join(fixture, 'target.tar.gz'), '-C', rig.dir]);
  rig.writePolicy({ near: rig.folder('near') });
  rig.mustArchive('rebuild', rig.policy);
  t.strictSame(await rig.withAgent(() => describeTree(rig.mnt, { ...ALL, data: true })),
    JSON.parse(fs.readFileSync(join(fixture, 'tree.json'), 'utf8')));
  rig.mustArchive('run', '--once');
  rig.mustArchive('restore', join(rig.mnt, 'deleted'));
  t.equal(fs.readFileSync(join(rig.mnt, 'deleted'), 'utf8'), 'deleted\n');
});
