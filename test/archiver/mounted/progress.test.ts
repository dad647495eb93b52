/**
 * On a terminal, the total of a command's progress is the data that it has to move.
 */
import t from 'tap';
import type { Peer } from '../../../host/env/os/agent_socket.js';
import { shellWord } from '../../../host/util/text.js';
import { skipWithout, skipWithoutFuse } from '../../lib/mounted.js';
import { ALICE, BOB, ROOT } from '../users/in_process.js';
import { UsersRig } from '../users/rig.js';

const skip = skipWithoutFuse() || skipWithout('script') || skipWithout('setpriv');

void t.test('progress totals', { skip }, async (t) => {
  const rig = await UsersRig.create(t, 'after: 1d');
  const totals = (user: Peer, ...args: string[]): string[] => {
    const command = [process.execPath, rig.program, 'archive', ...args].map(shellWord).join(' ');
    const { out } = rig.as(user, 'script', '-qefc', command, '/dev/null');
    return [...new Set(out.match(/(?<=B of )[\d.]+ \w+/g) ?? [out])];
  };
  rig.shAs(ALICE, 'head -c 16M /dev/urandom >shared/old; head -c 1M shared/old >alice/first');
  rig.mustArchive('copy', rig.mnt);
  rig.mustArchive('release', rig.mnt);
  rig.shAs(BOB, `cd shared; umask 077; head -c 2M /dev/urandom >new; ln new link
    truncate -s 1G sparse`);

  t.strictSame(totals(ROOT, 'copy', 'shared'), ['2.0 MiB'], 'copy: only new data');
  t.strictSame(totals(ROOT, 'verify', '--online', 'shared'), ['2.0 MiB'], 'verify: online data');
  t.strictSame(totals(ROOT, 'release', 'shared'), ['2.0 MiB'], 'release: online data');
  t.strictSame(totals(ROOT, 'stage', 'shared/new'), ['2.0 MiB'], 'stage: offline data');

  // A file of this size ends a batch.
  rig.shAs(ALICE, 'truncate -s 100T alice/hole');
  await rig.startAgent();
  t.strictSame(totals(ALICE, 'stage', 'alice', 'shared/old'), ['17.0 MiB'], 'of all batches');
  t.strictSame(totals(ALICE, 'restore', '--to', 'alice/restored', 'shared'), ['16.0 MiB'],
    "a user's restore, without the files that the user may not read");
});
