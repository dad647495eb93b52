/**
 * An application written for the first release mounts in its own process, with its own Env.
 */
import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { promisify } from 'node:util';
import t from 'tap';
import { Mount, openLog } from '../../host/index.js';
import { Rig, skipWithoutFuse } from '../lib/mounted.js';
import { firstReleaseEnv } from '../release/first_env.js';

/** This process serves the mount, so it must not block on it. */
const run = promisify(execFile);

t.test('isAdmin controls access to tagged xattrs', { skip: skipWithoutFuse() }, async (t) => {
  const rig = new Rig('first-env');
  await rig.mkfs();
  process.env['SCOUTFS_RUN_DIR'] = rig.run;
  let isAdmin = false;
  const log = openLog({ path: rig.log });
  const start = (mountPoint: string) => Mount.start(firstReleaseEnv(() => isAdmin), log,
    `metadev_path=${rig.meta},quorum_slot_nr=0`, rig.data, mountPoint);
  const mount = await start(rig.mnt);
  try {
    const file = join(rig.mnt, 'file');
    const tag = () => run('setfattr', ['-n', 'scoutfs.hide.x', '-v', '1', file]);
    await run('touch', [file]);
    await t.rejects(tag(), /Operation not permitted/);
    isAdmin = true;
    await t.resolves(tag());

    await t.rejects(start(t.testdir()), { code: 'SLOT_IN_USE', errno: 'EBUSY',
      message: /in use by the mount at/ }, 'a second mount in the slot has the released code');
  } finally {
    await mount.requestUnmount();
    await mount.ended;
    t.teardown(() => { rig.end(); });
  }
  t.strictSame(rig.check(), []);
});
