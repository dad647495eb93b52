/**
 * A systemd mount unit is mounted at boot. At a shutdown right after many writes, it is unmounted
 * before the network stops, and no file is lost. The helpers are those that install-helpers writes.
 *
 * systemd must treat the mount as a network mount from the start (host/env/fuse/mount_notes.ts).
 * Otherwise it drops the stop job of `wire.service`.
 */
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { Rig, skipUnlessNightly } from '../lib/mounted.js';
import { programPath } from '../lib/shared.js';
import { boot, skipWithoutSystemd } from '../lib/systemd.js';

const FILES = 10_000;
const WHERE = '/srv/volume';
/** In which this host has to mount, and to commit all files. */
const UNIT_SECS = 500;
const LIMIT_MS = 900_000;

const how = { skip: skipUnlessNightly() || skipWithoutSystemd(), timeout: LIMIT_MS };
t.setTimeout(LIMIT_MS);

t.test('boot, write, power off', how, async (tt) => {
  const rig = new Rig('systemd');
  tt.teardown(() => { rig.end(); });
  await rig.mkfs();
  const units = {
    // Stands for the network, which goes down when all mounts that need it have stopped.
    'wire.service': '[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/true\n' +
      `ExecStop=/bin/bash ${rig.dir}/cut\n`,
    'srv-volume.mount': '[Unit]\nRequires=wire.service\nAfter=wire.service\n' +
      `[Mount]\nWhat=${rig.data}\nWhere=${WHERE}\nType=scoutfs\nTimeoutSec=${UNIT_SECS}\n` +
      `Options=metadev_path=${rig.meta},quorum_slot_nr=0,_netdev\n`,
    'fill.service': `[Unit]\nRequiresMountsFor=${WHERE}\n[Service]\nType=oneshot\n` +
      `ExecStart=/bin/bash ${rig.dir}/fill\n`,
    'test.target': '[Unit]\nRequires=fill.service\nAfter=fill.service\n',
  };
  writeFileSync(join(rig.dir, 'cut'), `pgrep -fc daemon_main >${rig.dir}/left\n`);
  const output = boot(rig.dir, units, `set -e; mkdir -p ${WHERE}
"${process.execPath}" "${programPath('scoutfs')}" install-helpers >/dev/null
cat >${rig.dir}/fill <<'E'
grep " ${WHERE} " /proc/self/mounts >${rig.dir}/shown
systemctl show srv-volume.mount -p Before >${rig.dir}/order
cd ${WHERE} && for i in $(seq ${FILES}); do echo $i >$i; done
systemctl poweroff --no-block
E
`);
  const noted = (name: string): string => {
    const path = join(rig.dir, name);
    return existsSync(path) ? readFileSync(path, 'utf8') : `no ${name}: ${output}`;
  };
  tt.match(noted('shown'), / fuseblk\.scoutfs /);
  tt.match(noted('order'), /^Before=(?!.*\blocal-fs).*\bremote-fs\.target\b/, 'needs the network');
  tt.equal(noted('left'), '0\n', 'the daemon has ended before the network goes');
  rig.mount();
  const texts = Array.from({ length: FILES }, (_, i) =>
    readFileSync(join(rig.mnt, String(i + 1)), 'utf8'));
  tt.ok(texts.every((text, i) => text === `${i + 1}\n`), 'all files are there and whole');
  tt.notMatch(rig.logText(), /fenc|recover/i, 'the mount had left the cluster');
  rig.umount();
  tt.strictSame(rig.check(), []);
});
