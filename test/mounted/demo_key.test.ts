/**
 * The demo admits only peers that have its cluster key.
 */
import t from 'tap';
import { passes, skip } from './setup_script.js';

t.test('a second mount needs the key of the demo', { skip }, async (t) => {
  passes(t, String.raw`
    second() { scoutfs mount -o metadev_path=$PWD/demo/meta.img$1 demo/data.img $DIR; }

    # The directory of an earlier release has a volume, but no key.
    mkdir demo; truncate -s 16G demo/{meta,data}.img
    scoutfs mkfs -A -Q 0,127.0.0.1,19700 demo/{meta,data}.img
    scoutfs demo; echo text >demo/mnt/file

    fails second 2>out; says 'cluster key'
    second ,cluster_key=$PWD/demo/cluster.key; grep text $DIR/file`);
});

t.test('the path of the demo can have a comma', { skip }, async (t) => {
  passes(t, 'scoutfs demo a,b; echo text >a,b/mnt/file; scoutfs umount a,b/mnt');
});
