/** A directory as a PATH argument stands for the regular files below it, as find(1) lists them. */
import * as fs from 'node:fs';
import t from 'tap';
import { skipWithoutFuse } from '../../lib/mounted.js';
import { programPath } from '../../lib/shared.js';
import { SafetyRig, TIMEOUT_MS } from '../safety_rig.js';

t.setTimeout(TIMEOUT_MS);

t.test('the files below a directory', { skip: skipWithoutFuse(), timeout: TIMEOUT_MS }, async (t) => {
  const rig = await SafetyRig.start(t, ['near']);
  const below = ['d/plain', 'd/open', 'd/sub/deep'];
  const all = [...below, 'outside'];
  const offline = (): string[] => all.filter((name) => rig.isOffline(name));
  rig.sh('mkdir -p d/sub d/empty; ln -s ../outside d/link; mkfifo d/fifo');
  for (const name of all) fs.writeFileSync(rig.file(name), name);

  const fd = fs.openSync(rig.file('d/open'), 'r');
  t.match(rig.mustArchive('copy', rig.file('d')), { files: 3, failed: 0 });
  fs.closeSync(fd);
  rig.mustArchive('release', rig.file('d'));
  t.strictSame(offline(), below);

  rig.mustArchive('copy', rig.file('outside'));
  rig.mustArchive('release', rig.file('outside'));
  rig.sh(`unshare -m sh -c 'mount --bind outside d/plain &&
    ${process.execPath} ${programPath('scoutfs')} archive stage d'`);
  t.strictSame(offline(), ['d/plain'], 'a bind mount replaces the file that it hides');

  rig.mustArchive('stage', rig.mnt);
  t.strictSame(offline(), []);
});

t.test('root makes no call by path for a directory below the argument', { skip: skipWithoutFuse() },
  async (t) => {
    const rig = await SafetyRig.start(t, ['near']);
    // Such a call costs time for each level, and fails beyond PATH_MAX.
    rig.sh(`mkdir d; cd d; for i in $(seq 20); do mkdir ${'n'.repeat(250)}; cd -P n*; done
      echo data >file`);
    t.match(rig.mustArchive('copy', rig.file('d')), { files: 1, failed: 0 });
  });
