/**
 * Release 0.6.0 and this build share an archive. The commands of each work on the other's daemon,
 * and this build obeys the purge marks and policy revisions that the release has written.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Test } from 'tap';
import { sh, skipUnlessNightly, skipWithoutFuse } from '../../lib/mounted.js';
import { programPath } from '../../lib/shared.js';
import { RELEASE_0_6_0, buildRelease, skipWithoutCommit } from '../../release/build.js';
import { ArchiveRig } from '../catalogue/rig.js';

const HOW = { skip: skipWithoutFuse() || skipWithoutCommit(RELEASE_0_6_0), timeout: 600_000 };
const NIGHTLY = { ...HOW, skip: skipUnlessNightly() || HOW.skip };
const CURRENT = programPath('scoutfs');
/** Pages grow until they exceed the 256 inodes that the release's daemon accepts in a call. */
const FILES = 800;

/** A new volume on `daemon`, with an archive that `daemon` has created. */
async function archivedRig(t: Test, daemon: string, targets: string[]): Promise<ArchiveRig> {
  const rig = new ArchiveRig('earlier-release');
  t.teardown(() => { rig.end(); });
  rig.program = daemon;
  await rig.wipe();

  rig.writePolicy(Object.fromEntries(targets.map((name) => [name, rig.folder(name)])));
  rig.mustArchive('init', rig.policy);
  return rig;
}

for (const oldPart of ['daemon', 'agent']) {
  t.test(`small files with the ${oldPart} of 0.6.0`, NIGHTLY, async (t) => {
    const release = await buildRelease(RELEASE_0_6_0);
    const [daemon, agent] = oldPart === 'daemon' ? [release, CURRENT] : [CURRENT, release];
    const rig = await archivedRig(t, daemon, ['near']);
    const dir = join(rig.mnt, 'small');
    const paths = Array.from({ length: FILES }, (_, nr) => join(dir, String(nr)));
    const countOffline = (): number => rig.scoutfs('archive', 'ls', '--json', dir).out.split('\n')
      .filter((line) => line.includes('"online_bytes":0')).length;
    const wrongFiles = (): string[] =>
      paths.filter((path) => fs.readFileSync(path, 'utf8') !== path);

    fs.mkdirSync(dir);
    for (const path of paths) fs.writeFileSync(path, path);

    rig.program = agent;
    rig.mustArchive('run', '--once');
    rig.mustArchive('release', dir);
    t.equal(countOffline(), FILES, 'all files are released');

    rig.mustArchive('stage', dir);
    t.equal(countOffline(), 0, 'all files are staged');
    t.strictSame(wrongFiles(), []);

    // The other version reads what the agent has written.
    rig.program = daemon;
    await rig.wipe();
    rig.mustArchive('rebuild', rig.policy);
    rig.mustArchive('stage', dir);
    t.strictSame(wrongFiles(), [], 'after a rebuild');
  });
}

t.test('a purge mark of 0.6.0 hides the data that a target has kept', HOW, async (t) => {
  const rig = await archivedRig(t, await buildRelease(RELEASE_0_6_0), ['near', 'far']);
  const far = join(rig.dir, 'far');

  sh('echo secret-text >purged; echo kept >deleted', rig.mnt);
  rig.mustArchive('run', '--once');
  const before = new Date().toISOString();
  sh('rm purged deleted', rig.mnt);
  rig.mustArchive('run', '--once');

  fs.renameSync(far, `${far}.away`);
  t.equal(rig.archive('purge', '--confirm', join(rig.mnt, 'purged')).status, 1, 'data remains');
  fs.renameSync(`${far}.away`, far);
  t.match(sh('grep -rl secret-text far', rig.dir), 'far/');

  rig.program = CURRENT;
  await rig.wipe();
  rig.archive('rebuild', '--at', before, rig.policy);
  t.strictSame(fs.readdirSync(rig.mnt), ['deleted']);
});

t.test('a policy revision of 0.6.0 still prevents a lost update', HOW, async (t) => {
  const rig = await archivedRig(t, await buildRelease(RELEASE_0_6_0), ['near']);
  const printWith = (after: string): string => {
    const path = join(rig.dir, `${after}.yaml`);
    const { out } = rig.scoutfs('archive', 'policy', '-p', rig.mnt);
    fs.writeFileSync(path, out.replace('after: 0s', `after: ${after}`));
    return path;
  };
  const first = printWith('1m');
  const second = printWith('2m');

  rig.program = CURRENT;
  t.equal(rig.archive('policy', first).status, 0, 'the first edit is stored');
  t.match(rig.archive('policy', second), { status: 1, err: /is outdated/ });
  t.match(rig.scoutfs('archive', 'policy', '-p', rig.mnt).out, 'after: 1m');
});
