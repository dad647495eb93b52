/**
 * Writes a small archive and the description of its tree into a new directory:
 *
 *   node dist/test/archiver/catalogue/make_fixture.js test/fixtures/archive-FORMAT
 *
 * Run it once for each new format. An existing fixture is never changed: it stands for the
 * archives that users have.
 */
import { execFileSync } from 'node:child_process';
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { sh } from '../../lib/mounted.js';
import { ArchiveRig } from './rig.js';
import { describeTree, makeTree } from './tree.js';

const out = process.argv[2] ?? '';
mkdirSync(out);
const rig = new ArchiveRig('fixture');
try {
  await rig.wipe();
  rig.writePolicy({ near: rig.folder('near') });
  rig.mustArchive('init', rig.policy);
  await makeTree(rig.mnt, 9000);
  sh('echo deleted >deleted; echo first >changed', rig.mnt);
  rig.mustArchive('run', '--once');
  sh('rm deleted; echo second >changed; mv docs/deep/er project/moved', rig.mnt);
  rig.mustArchive('run', '--once');
  const tree = await describeTree(rig.mnt, { scoutfs: true, allTimes: true, data: true });
  writeFileSync(join(out, 'tree.json'), `${JSON.stringify(tree, null, 1)}\n`);
  execFileSync('tar', ['-czf', join(out, 'target.tar.gz'), '-C', rig.dir, 'near']);
} finally {
  rig.end();
}
