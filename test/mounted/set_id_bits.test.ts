/**
 * Set-id bits go and stay as on the kernel's own file systems, directly and through an overlay
 * (docs/mounting.md). The same operations run on tmpfs, which is the oracle.
 */
import { join } from 'node:path';
import t from 'tap';
import { isLinuxAtLeast } from '../../host/env/fuse/device.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { sh, skipWithoutFuse } from '../lib/mounted.js';
import { repoDir } from '../lib/shared.js';

const skip = skipWithoutFuse() || (!isLinuxAtLeast(6, 2) && 'Linux 6.2 has changed the rules');
const SCRIPT = `python3 ${join(repoDir, 'test/lib/set_id_bits.py')}`;

t.test('set-id bits', { skip, timeout: 300_000 }, async (t) => {
  const cluster = await ClusterMounts.start('set-id-bits', { members: 1, clients: 0 });
  const run = (script: string): string[] => sh(`set -e; ${script}`, cluster.dir).split('\n');
  t.teardown(async () => {
    run('umount -q tmpfs || true');
    await cluster.end();
  });
  run('mkdir tmpfs root; mount -t tmpfs none tmpfs');
  const volume = cluster.node(0).mnt;

  const expected = run(`${SCRIPT} tmpfs`);
  t.ok(expected.includes('append member 6777: errno 0, mode 777'), 'the oracle clears bits');
  t.ok(expected.includes('append root 6777: errno 0, mode 6777'), 'and keeps them');
  t.strictSame(run(`${SCRIPT} ${volume}`), expected, 'directly');

  const inOverlay = (layer: string): string[] => run(`
    rm -rf lower; mkdir lower ${layer}/upper ${layer}/work
    options=lowerdir=lower,upperdir=${layer}/upper,workdir=${layer}/work
    export MOUNT="mount -t overlay -o $options none root"
    trap 'umount root' EXIT
    ${SCRIPT} root lower
    (cd ${layer}/upper/files; stat -c '%n: stored %a' *)`);
  t.strictSame(inOverlay(volume), inOverlay('tmpfs'), 'through an overlay');
});
