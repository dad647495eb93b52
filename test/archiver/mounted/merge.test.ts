/** A trickle of released files ends in one container, which serves readers and a rebuild. */
import * as fs from 'node:fs';
import t from 'tap';
import { openFile } from '../../../host/api/open.js';
import { SHORT_KEEP, SafetyRig, TIMEOUT_MS } from '../safety_rig.js';
import { nightly, skipWithoutFuse } from '../../lib/mounted.js';

const NAMES = Array.from({ length: 16 }, (_, nr) => `f${nr}`);

t.setTimeout(TIMEOUT_MS);
void t.test('container merging', { skip: skipWithoutFuse(), timeout: TIMEOUT_MS }, async (t) => {
  const rig = await SafetyRig.start(t, ['near'], SHORT_KEEP);
  for (const name of NAMES) {
    rig.sh(`echo member ${name} > ${name}`);
    rig.mustArchive('copy', name);
  }
  rig.mustArchive('release', ...NAMES);
  const ctimes = rig.sh('stat -c %z f*');
  t.equal(rig.containersWith('near', 'member').length, NAMES.length);
  await rig.passKeep();
  t.equal(rig.containersWith('near', 'member').length, 1);
  for (const name of NAMES) {
    await using file = await openFile(rig.file(name), 'scan');
    t.not((await file.stat()).offlineBlocks, 0n, `${name} is still released`);
  }
  rig.umount();
  rig.mount();
  t.equal(rig.sh('stat -c %z f*'), ctimes);

  rig.umount();
  await rig.mkfs();
  rig.mount();
  rig.mustArchive('rebuild', rig.policy);
  await rig.withAgent(() => {
    const batches = nightly() ? NAMES.map((name) => [name]) : [NAMES];
    for (const names of batches) rig.mustArchive('stage', ...names.map((name) => rig.file(name)));
    t.strictSame(NAMES.map((name) => fs.readFileSync(rig.file(name), 'utf8').trim()),
      NAMES.map((name) => `member ${name}`));
    return Promise.resolve();
  });
});
