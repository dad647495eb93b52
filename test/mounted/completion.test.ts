/**
 * Shell completion offers the mount points of volumes, whatever their names.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { Rig, skipWithout, skipWithoutFuse } from '../lib/mounted.js';

t.test('umount completes mounted volumes', { skip: skipWithoutFuse() }, async (t) => {
  const rig = new Rig('completion it\'s');
  t.teardown(() => { rig.end(); });
  await rig.mkfs();
  rig.mount();
  fs.mkdirSync(join(rig.dir, 'other'));
  const say = (shell: string, args: readonly string[], script: string): string => {
    const file = join(rig.dir, `completion.${shell}`);
    fs.writeFileSync(file, rig.must('completion', shell));
    return spawnSync(shell, [...args, '-c', script, ...shell === 'bash' ? ['bash'] : [], file,
      `${rig.dir}/`], { encoding: 'utf8' }).stdout.trim();
  };
  const bash = say('bash', ['--norc'], `. "$1"; COMP_LINE="scoutfs umount $2"
    COMP_WORDS=(scoutfs umount "$2") COMP_CWORD=2 COMP_POINT=\${#COMP_LINE}; _scoutfs
    eval "printf '%s\\n' \${COMPREPLY[@]}"`);
  t.equal(bash, rig.mnt);
  await t.test('fish', { skip: skipWithout('fish') }, async (t) => {
    const fish = say('fish', ['--no-config'], 'source $argv[1]; __scoutfs_mounts');
    t.ok(fish.split('\n').includes(rig.mnt), fish);
  });
});
