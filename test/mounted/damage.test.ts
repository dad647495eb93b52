/**
 * One bad sector under real mounts: in a quorum block, in a leaf with inodes, and in the tree of
 * free data blocks. The volume stays usable, and the commands name the block and the way out.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { ScrubResult } from '../../host/admin/scrub.js';
import * as F from '../../host/core/format.js';
import { openDevice } from '../../host/env/device.js';
import { readQuorumBlock } from '../../host/server/quorum/quorum_block.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { VolumeEditor } from '../lib/damage.js';
import { Rig, skipUnlessNightly, skipWithoutFuse } from '../lib/mounted.js';
import { OverlayDevice } from '../lib/overlay.js';
import { programPath } from '../lib/shared.js';
import { boot, skipWithoutSystemd } from '../lib/systemd.js';
import { until } from '../lib/until.js';

const skip = skipWithoutFuse();
const META_BYTES = 9 * 1024 ** 3;
/** More than one mount takes, so that `data_alloc` is not empty while it is mounted. */
const DATA_BYTES = 8 * 1024 ** 3;

function zeroSector(path: string, offset: number): void {
  const fd = fs.openSync(path, 'r+');
  fs.writeSync(fd, Buffer.alloc(F.BLOCK_SM_SIZE), 0, F.BLOCK_SM_SIZE, offset);
  fs.fsyncSync(fd);
  fs.closeSync(fd);
}

function modifiedNs(rig: Rig): bigint {
  return fs.statSync(rig.meta, { bigint: true }).mtimeNs;
}

async function inspect<T>(path: string, fn: (editor: VolumeEditor) => T | Promise<T>): Promise<T> {
  const meta = await openDevice(path, { readOnly: true });
  try {
    return await fn(new VolumeEditor(new OverlayDevice(meta), new OverlayDevice(meta)));
  } finally {
    await meta.close();
  }
}

void t.test('a bad quorum block stops no member', { skip }, async (t) => {
  const cluster = await ClusterMounts.start('bad-quorum', { members: 3 });
  t.teardown(() => cluster.end());
  const leader = await cluster.newLeader();
  const [hit, healthy] = [cluster.node((leader.nr + 1) % 3), cluster.node((leader.nr + 2) % 3)];
  // A write that is still in flight would overwrite the corruption before it is detected.
  await inspect(cluster.meta, async (editor) => {
    const termOf = async (slot: number): Promise<number> => {
      const { events } = await readQuorumBlock(editor.meta, slot, editor.sb().hdr.fsid);
      return Math.max(...events.map((e) => e.term));
    };
    await until(() => Promise.all([termOf(hit.nr), termOf(leader.nr)])
      .then(([a, b]) => a === b, () => false), 'the follower has recorded the term');
  });
  zeroSector(cluster.meta, (F.QUORUM_BLKNO + hit.nr) * F.BLOCK_SM_SIZE);
  await leader.umount();
  await leader.mount();
  fs.writeFileSync(healthy.p('new'), 'text', { flush: true });
  t.equal(fs.readFileSync(hit.p('new'), 'utf8'), 'text');
  await until(() => hit.counter('quorum_read_invalid_block') === 1, 'its owner has rewritten it');
  await cluster.umountAll();
  t.strictSame(await cluster.check(), []);
});

void t.test('doctor, scrub and the metrics report a bad leaf', { skip }, async (t) => {
  const rig = new Rig('bad-leaf');
  t.teardown(() => { rig.end(); });
  await rig.mkfs(META_BYTES);
  rig.mount();
  // With long targets, a leaf has fewer inodes than a scrub lists.
  fs.mkdirSync(join(rig.mnt, 'd'));
  for (let n = 1; n <= 200; n++) fs.symlinkSync('x'.repeat(800), join(rig.mnt, 'd', `${n}`));
  const { ino } = fs.lstatSync(join(rig.mnt, 'd', '120'));
  t.match(rig.must('scrub'), /meta\.img: read \d+ blocks .* no bad blocks\n$/, 'all mounts');
  rig.umount();
  const { blkno } = await inspect(rig.meta, (editor) =>
    editor.find({ zone: F.FS_ZONE, first: BigInt(ino), type: F.INODE_TYPE }));
  zeroSector(rig.meta, blkno * F.BLOCK_LG_SIZE + 15 * F.BLOCK_SM_SIZE);

  rig.mount();
  t.throws(() => fs.lstatSync(join(rig.mnt, 'd', '120')), { code: 'EIO' });
  const doctor = rig.scoutfs('doctor', rig.mnt);
  t.equal(doctor.status, 2);
  t.match(doctor.out, new RegExp(`trouble +damage .*BLOCK_CHECKSUM: metadata block ${blkno} is ` +
    'corrupt; it affects \'/d/\\d+\'.*\n.*scoutfs repair'));
  const scrub = rig.scoutfs('scrub', '--json', rig.mnt);
  t.equal(scrub.status, 1);
  const bad = (JSON.parse(scrub.out) as { volumes: ScrubResult[] }).volumes[0]?.bad ?? [];
  t.strictSame(bad.map((b) => [b.id, b.blkno]), [['BLOCK_CHECKSUM', blkno]]);
  t.ok(bad[0]?.paths.includes('/d/120'), 'the path');
  const metrics = fs.readFileSync(join(rig.control, 'debug', 'metrics'), 'utf8');
  t.match(metrics, /"scoutfs_corruptions_present":1,.*"scoutfs_volume_unmountable":0,/);
  t.match(metrics, /"scoutfs_scrub_time_seconds":\d+/);
  rig.umount();
});

void t.test('files survive corruption of the free space tree', { skip }, async (t) => {
  const rig = new Rig('bad-allocator');
  t.teardown(() => { rig.end(); });
  await rig.mkfs(META_BYTES);
  rig.mount();
  fs.writeFileSync(join(rig.mnt, 'file'), 'precious');
  rig.umount();
  const blkno = await inspect(rig.meta, (editor) => editor.sb().dataAlloc.root.ref.blkno);
  zeroSector(rig.meta, blkno * F.BLOCK_LG_SIZE);
  zeroSector(rig.meta, F.QUORUM_BLKNO * F.BLOCK_SM_SIZE);
  const before = modifiedNs(rig);
  const named = `metadata block ${blkno} \\(data_alloc\\)`;

  const refused = rig.scoutfs(...rig.mountArgs());
  t.equal(refused.status, 1);
  t.match(refused.err, new RegExp(`^[^\n]*${named}.* scoutfs repair ${rig.meta} .*\n$`));
  t.match(rig.scoutfs('doctor', rig.meta, rig.data),
    { status: 2, out: new RegExp(`cannot be mounted read-write: .*${named}`) });
  t.match(rig.scoutfs('scrub', '--quick', rig.meta), { status: 1, out: /quorum block of slot 0/ });
  t.match(rig.scoutfs(...rig.mountArgs('ro')), { status: 0, err: /mounted with norecovery: / });
  t.equal(fs.readFileSync(join(rig.mnt, 'file'), 'utf8'), 'precious');
  t.match(fs.readFileSync(join(rig.control, 'debug', 'metrics'), 'utf8'),
    /"scoutfs_volume_unmountable":1,/);
  t.match(fs.readFileSync(join(rig.control, 'debug', 'file_locks'), 'utf8'), /reason option/,
    'no leader is blamed for local file locks');
  t.throws(() => { fs.writeFileSync(join(rig.mnt, 'new'), ''); }, { code: 'EROFS' });
  rig.umount();
  t.equal(modifiedNs(rig), before, 'nothing was written');

  t.match(rig.scoutfs('scrub', rig.mnt), { status: 2, err: /mnt: no volume is mounted here; / });
  zeroSector(rig.meta, F.SUPER_BLKNO * F.BLOCK_SM_SIZE);
  t.match(rig.scoutfs('scrub', rig.meta, rig.data), { status: 1, out: /^SUPER_BLOCK: / });
  t.match(rig.scoutfs('scrub', rig.data, rig.meta), { status: 2, out: /^$/ }, 'swapped');
});

void t.test('after a crash too, a corrupt volume is refused before any write', { skip },
  async (t) => {
    const rig = new Rig('bad-after-crash');
    t.teardown(() => { rig.end(); });
    await rig.mkfs(META_BYTES, DATA_BYTES);
    rig.mount();
    fs.writeFileSync(join(rig.mnt, 'file'), 'precious', { flush: true });
    rig.kill();
    const blkno = await inspect(rig.meta, (editor) => editor.sb().dataAlloc.root.ref.blkno);
    zeroSector(rig.meta, blkno * F.BLOCK_LG_SIZE);
    const before = modifiedNs(rig);
    t.match(rig.scoutfs(...rig.mountArgs('ro')), { status: 0, err: /mounted with norecovery: / });
    t.equal(fs.readFileSync(join(rig.mnt, 'file'), 'utf8'), 'precious');
    t.equal(modifiedNs(rig), before);
  });

void t.test('the timer scrubs a mounted volume, and the unit fails for a bad block',
  { skip: skipUnlessNightly() || skipWithoutSystemd() }, async (t) => {
    const rig = new Rig('scrub-timer');
    t.teardown(() => { rig.end(); });
    await rig.mkfs(META_BYTES);
    // The stamp makes the timer catch up on a missed run.
    fs.writeFileSync(join(rig.dir, 'use'), `exec >${rig.dir}/seen 2>&1
show() { systemctl show scoutfs-scrub --value -p $1; }
systemctl start scoutfs-scrub; echo "unmounted: $(show ConditionResult)"
systemctl start srv-volume.mount
mkdir -p /var/lib/systemd/timers
touch -d '8 days ago' /var/lib/systemd/timers/stamp-scoutfs-scrub.timer
systemctl enable -q --now scoutfs-scrub.timer
for i in $(seq 600); do
  [ "$(show ExecMainCode) $(show ActiveState)" = '1 inactive' ] && break; sleep 0.2
done
echo "timer: $(show Result)"; cut -d ' ' -f 1,2 /run/scoutfs/f.*/debug/corruption
dd if=/dev/zero of=${rig.meta} bs=4096 seek=30 count=1 conv=notrunc,fsync status=none
systemctl start scoutfs-scrub 2>/dev/null; echo "bad block: $(show Result) $(show ExecMainStatus)"
cut -d ' ' -f 1,2 /run/scoutfs/f.*/debug/corruption
systemctl poweroff --no-block 2>/dev/null\n`);
    const output = boot(rig.dir, {
      'srv-volume.mount': `[Mount]\nWhat=${rig.data}\nWhere=/srv/volume\nType=scoutfs\n` +
        `TimeoutSec=200\nOptions=metadev_path=${rig.meta},quorum_slot_nr=0,_netdev\n`,
      'use.service': `[Service]\nType=oneshot\nExecStart=/bin/bash ${rig.dir}/use\n`,
      'test.target': '[Unit]\nRequires=use.service\nAfter=use.service\n',
    }, `set -e; mkdir -p /srv/volume /etc/systemd/system/scoutfs-scrub.{timer,service}.d
"${process.execPath}" "${programPath('scoutfs')}" install-helpers >/dev/null
cd /etc/systemd/system
printf '[Timer]\\nRandomizedDelaySec=0\\n' >scoutfs-scrub.timer.d/now.conf
printf '[Service]\\nEnvironment=SCOUTFS_SCRUB_OPTIONS=--rate=64M\\n' \\
  >scoutfs-scrub.service.d/rate.conf
`);
    t.equal(fs.readFileSync(join(rig.dir, 'seen'), 'utf8'), ['unmounted: no', 'timer: success',
      'scrub time', 'bad block: exit-code 1', 'block 30', 'scrub time', ''].join('\n'), { output });
  });
