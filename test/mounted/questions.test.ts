/**
 * The archive query commands on real mounts of upstream's volumes: their output equals upstream's.
 */
import t from 'tap';
import { Rig, freePort, skipWithoutFuse } from '../lib/mounted.js';
import { fixtureQueries, skipWithoutZstd, unpackFixture } from '../lib/shared.js';

const skip = skipWithoutFuse() === false ? skipWithoutZstd() : skipWithoutFuse();
/** These describe the mount itself, or space that mounting uses. */
const OF_THE_MOUNT = /^scoutfs (statfs|df)$/;

for (const name of ['small-tree', 'two-mounts']) {
  void t.test(`queries on ${name} match upstream`, { skip }, async (tt) => {
    const rig = new Rig('questions');
    tt.teardown(() => { rig.end(); });
    unpackFixture(name, rig.dir);
    rig.must('change-quorum-config', '-F', '-Q', `0,127.0.0.1,${await freePort()}`, rig.meta);
    rig.mount();
    const queries = fixtureQueries(name);
    let asked = 0;
    for (const [line, want] of Object.entries(queries)) {
      if (OF_THE_MOUNT.test(line)) continue;
      const [, command = '', ...words] = line.split(' ');
      const got = rig.scoutfs(command, '-p', rig.mnt, ...words);
      tt.strictSame(got, { status: want.rc, out: want.out, err: want.err }, line);
      asked += 1;
    }
    tt.ok(asked >= 10, `${asked} questions`);
  });
}
