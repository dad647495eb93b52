/**
 * A mount that joins a busy cluster freezes no other mount.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { isLinuxAtLeast } from '../../host/env/fuse/device.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { nightly, skipWithoutFuse } from '../lib/mounted.js';
import { until } from '../lib/until.js';
import { joins } from './joins.js';

const skip = skipWithoutFuse();

t.test('the root\'s lock is revoked before the kernel has looked up the root', {
  skip: skip || (!isLinuxAtLeast(6, 2) && 'the root is nested only from Linux 6.2'),
}, async (tt) => {
  const cluster = await ClusterMounts.make('join', { members: 1, clients: 1 });
  tt.teardown(() => cluster.end());
  const [first, joining, changed] = [cluster.node(0), cluster.node(1), join(cluster.dir, 'done')];
  await first.mount();
  // Before the bind mount, this mount(8) sends its GETATTR and lets the first mount take the lock.
  fs.writeFileSync(join(cluster.dir, 'mount'), `#!/bin/bash
    for arg; do
      [[ $arg = */volume ]] && stat "\${arg%/volume}" && touch ${first.mnt} && touch ${changed}
    done >/dev/null
    PATH=\${PATH#*:} exec mount "$@"`, { mode: 0o755 });
  const mounting = joining.start(joining.mountArgs(),
    { env: { PATH: `${cluster.dir}:${process.env['PATH'] ?? ''}` } });
  await until(() => fs.existsSync(changed), 'the first mount has changed the root');
  tt.equal(await mounting.ended, 0, mounting.err);
  fs.statSync(joining.mnt);
  fs.chmodSync(first.mnt, 0o711);
  tt.equal(fs.statSync(joining.mnt).mode & 0o777, 0o711, 'the root stays coherent');
});

t.test('mounts join, leave and are killed while the root changes', { skip }, async (tt) => {
  const seed = Number(process.env['SCOUTFS_SEED'] ?? 1);
  tt.strictSame(await joins(nightly() ? 200 : 6, seed), []);
});
