/**
 * `mkfs -f` and `load-metadata -f` on a volume that another host has mounted. That host uses loop
 * devices with a size limit, which share no locks with their image files, like the hosts of a SAN.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { Rig, freePort, skipWithoutFuse } from '../lib/mounted.js';

const skip = skipWithoutFuse() || (spawnSync('losetup', ['-f']).status !== 0 && 'no loop devices');

void t.test('a volume that another host has mounted is not overwritten', { skip }, async (t) => {
  const [rig, spare] = [new Rig('other-host'), new Rig('spare')];
  const loops: string[] = [];
  t.teardown(() => {
    for (const each of [rig, spare]) each.end();
    for (const loop of loops) spawnSync('losetup', ['-d', loop]);
  });
  await rig.mkfs();
  spare.makeImages();
  const [dump, file] = [join(rig.dir, 'dump'), join(rig.mnt, 'file')];
  rig.must('dump-metadata', rig.meta, dump);
  const snapshot = join(rig.dir, 'snapshot');
  execFileSync('cp', ['--sparse=always', rig.meta, snapshot]);
  for (const image of [rig.meta, rig.data]) {
    loops.push(execFileSync('losetup', ['-f', '--show', '--direct-io=on', '--sizelimit',
      `${fs.statSync(image).size}`, image], { encoding: 'utf8' }).trim());
  }
  const [meta, data] = loops as [string, string];
  rig.must('mount', '--log', rig.log, '-o', `metadev_path=${meta},quorum_slot_nr=0`, data, rig.mnt);

  const mkfs = ['mkfs', '-f', '-A', '-Q', '0,127.0.0.1,1'];
  for (const command of [mkfs, ['load-metadata', '-f', dump]]) {
    for (const devices of [[rig.meta, spare.data], [spare.meta, rig.data]]) {
      t.match(spare.scoutfs(...command, ...devices), { status: 1, err: /in use by another host/ });
    }
  }
  const reconfigure = ['change-quorum-config', '-F', '-Q', `0,127.0.0.1,${await freePort()}`];
  t.match(spare.scoutfs(...reconfigure, '--crashed', rig.meta),
    { status: 1, err: /in use by another host/ });

  spare.must(...reconfigure, '--copy', snapshot);
  t.match(rig.scoutfs('mount', '--log', rig.log, '-o',
    `metadev_path=${snapshot},quorum_slot_nr=0`, data, spare.mnt),
  { status: 1, err: /uses it with another metadata device/ }, 'a snapshot on the same data device');
  t.match(rig.scoutfs('mount', '--log', rig.log, '-o',
    `metadev_path=${snapshot},quorum_slot_nr=0,ro`, data, spare.mnt),
  { status: 1, err: /is older than.*-o norecovery/ }, 'with ro, it would show newer file data');
  rig.must('mount', '--log', rig.log, '-o', `metadev_path=${snapshot},norecovery`, data, spare.mnt);
  rig.must('umount', rig.mnt);
  rig.must('mount', '--log', rig.log, '-o', `metadev_path=${meta},quorum_slot_nr=0`, data, rig.mnt);
  rig.must('umount', spare.mnt);

  t.doesNotThrow(() => { fs.writeFileSync(file, 'text', { flush: true }); });
  rig.kill();
  t.match(spare.scoutfs(...mkfs, rig.meta, rig.data), { status: 0 }, 'after a crash');
});
