/**
 * An unmount on a terminal shows its progress while the data device is slow.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { FaultyDevices } from '../lib/faulty_device.js';
import { Rig, skipWithoutFuse } from '../lib/mounted.js';
import { programPath, tempDir } from '../lib/shared.js';

const MIB = 1024 * 1024;
/** As much as the slow device takes in ten seconds. */
const WRITTEN_MIB = 100;
const skip = skipWithoutFuse() !== false ? skipWithoutFuse()
  : spawnSync('script', ['--version']).error === undefined ? false : 'no script(1)';

t.test('umount shows its progress and the time left', { skip, timeout: 240_000 }, async (t) => {
  const rig = new Rig('unmount');
  const { dir, remove } = tempDir('slow');
  const devices = join(dir, 'devices');
  await rig.mkfs();
  const slow = await FaultyDevices.start(devices, { data: rig.data });
  t.teardown(async () => {
    await slow.set('data', 'healthy');
    rig.end();
    await slow.end();
    remove();
  });
  rig.must('mount', '-o', `metadev_path=${rig.meta},quorum_slot_nr=0`, join(devices, 'data'),
    rig.mnt);
  await slow.set('data', 'slow');
  fs.writeFileSync(join(rig.mnt, 'file'), Buffer.alloc(WRITTEN_MIB * MIB, 'x'));
  t.ok(Number(fs.readFileSync(join(rig.control, 'debug', 'unwritten'), 'utf8')) > 0);
  const command = `'${process.execPath}' '${programPath('scoutfs')}' umount '${rig.mnt}'`;
  const r = spawnSync('script', ['-qec', command, '/dev/null'],
    { encoding: 'utf8', env: { ...process.env, SCOUTFS_RUN_DIR: rig.run, TERM: 'xterm' } });
  t.equal(r.status, 0, r.stdout);
  t.match(r.stdout, /writing: \d+%, [\d.]+ .iB of [\d.]+ MiB, [\d.]+ .iB\/s, \d+ s left/);
});
