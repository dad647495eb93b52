/** `scoutfs report` is meant for strangers, so it has file names only on request. */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { Rig, freePort, sh, skipWithoutFuse } from '../lib/mounted.js';
import { until } from '../lib/until.js';

void t.test('a report of a log with a file name', { skip: skipWithoutFuse() }, async (t) => {
  const rig = new Rig('report');
  t.teardown(() => { rig.end(); });
  rig.makeImages();
  rig.must('mkfs', '-A', '-Q', `0,127.0.0.1,${await freePort()}`, rig.meta, rig.data);
  rig.mount();

  // A daemon that must exit logs the files that are in use.
  const held = fs.openSync(join(rig.mnt, 'secret plan: a.txt'), 'w');
  process.kill(rig.daemonPid, 'SIGTERM');
  await until(() => rig.daemonPid === 0, 'the daemon has left');
  fs.close(held, () => undefined);
  rig.mount();

  const report = (name: string, ...options: string[]): string => {
    const path = join(rig.dir, name);
    rig.must('report', path, ...options);
    t.equal(fs.statSync(path).mode & 0o777, 0o600, 'for its owner only');
    return sh(`tar -tzf '${path}'; tar -xzOf '${path}'`);
  };

  t.match(report('names.tar.gz', '--names'), /in use: .*secret plan: a\.txt open/);

  const redacted = report('redacted.tar.gz');
  t.notMatch(redacted, /secret|data\.img/);
  t.notMatch(redacted, rig.dir);
  t.match(redacted, /mounted <data device \d+> at <mount point \d+>/);
});
