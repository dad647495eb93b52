/**
 * Writes a small archive and the description of its tree into a new directory:
 *
 *   node dist/test/archiver/catalogue/make_fixture.js test/fixtures/archive-FORMAT FORMAT
 *
 * Run it once for each new format. An existing fixture is never changed: it stands for the
 * archives that users have.
 */
import { execFileSync } from 'node:child_process';
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { sh } from '../../lib/mounted.js';
import { KEYS } from '../codec_rig.js';
import { format2Targets } from './fixture_targets.js';
import { ArchiveRig } from './rig.js';
import { describeTree, makeTree } from './tree.js';

const [out = '', format] = process.argv.slice(2);
if (format !== '1' && format !== '2') throw new Error('usage: make_fixture.js DIRECTORY 1|2');
mkdirSync(out);
const rig = new ArchiveRig('fixture');
try {
  await rig.wipe();
  const identity = join(out, 'test-identity.txt');
  if (format === '2') {
    writeFileSync(identity, '# A published test key. It protects nothing: never use it.\n'
      + `# public key: ${KEYS[1].recipient}\n${KEYS[1].identity}\n`);
  }
  // The writer is the other recipient, as after the loss of a site.
  const targets = format === '1' ? { near: rig.folder('near') }
    : format2Targets(rig, KEYS[0].identity);
  rig.writePolicy(targets);
  rig.mustArchive('init', rig.policy);
  await makeTree(rig.mnt, 9000);
  // A container of several frames.
  if (format === '2') sh('yes compressible | head -c 600000 >text', rig.mnt);
  sh('echo deleted >deleted; echo first >changed', rig.mnt);
  rig.mustArchive('run', '--once');
  sh('rm deleted; echo second >changed; mv docs/deep/er project/moved', rig.mnt);
  rig.mustArchive('run', '--once');
  const tree = await describeTree(rig.mnt, { scoutfs: true, allTimes: true, data: true });
  writeFileSync(join(out, 'tree.json'), `${JSON.stringify(tree, null, 1)}\n`);
  execFileSync('tar', ['-czf', join(out, 'target.tar.gz'), '-C', rig.dir, ...Object.keys(targets)]);
} finally {
  rig.end();
}
