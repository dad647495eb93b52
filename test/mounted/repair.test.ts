/**
 * `scoutfs repair` as an administrator uses it: its output and exit status, and a mount afterwards.
 */
import { closeSync, existsSync, mkdirSync, openSync, readFileSync, renameSync, writeFileSync,
  writeSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE, SUPER_BLKNO } from '../../host/core/format.js';
import { walkContext, walkVolume } from '../../host/tools/check/walk.js';
import type { RepairReport } from '../../host/tools/repair.js';
import { readOfflineSuper } from '../../host/disk/super.js';
import { openDevice } from '../../host/env/device.js';
import { Rig, skipWithoutFuse } from '../lib/mounted.js';

const FILES = 400;
/** With a character that a terminal would interpret. */
const nameOf = (i: number): string => `dir/file\x1b${i}`;

function overwrite(path: string, offset: number, lenBytes: number): void {
  const fd = openSync(path, 'r+');
  writeSync(fd, new Uint8Array(lenBytes), 0, lenBytes, offset);
  closeSync(fd);
}

async function lastLeaf(path: string): Promise<number> {
  const meta = await openDevice(path, { readOnly: true });
  let blkno = 0;
  walkVolume(walkContext(meta, (await readOfflineSuper(meta)).sb, { items: {
    wanted: ({ ref, level }) => {
      if (level === 0) blkno = ref.blkno;
      return level > 0;
    },
  } }));
  await meta.close();
  return blkno;
}

void t.test('repair and mount', { skip: skipWithoutFuse() }, async (t) => {
  const rig = new Rig('repair');
  t.teardown(() => { rig.end(); });
  const repair = (...args: string[]): ReturnType<Rig['scoutfs']> =>
    rig.scoutfs('repair', ...args, rig.meta, rig.data);
  await rig.mkfs();
  rig.mount();
  mkdirSync(join(rig.mnt, 'dir'));
  for (let i = 0; i < FILES; i++) writeFileSync(join(rig.mnt, nameOf(i)), `contents ${i}`);
  t.match(repair(), { status: 2, err: /in use/ }, 'a mounted volume is refused');
  rig.umount();

  overwrite(rig.meta, SUPER_BLKNO * BLOCK_SM_SIZE, BLOCK_SM_SIZE);
  const output = join(rig.dir, 'new.img');
  t.match(repair('--output', output), { status: 1, out: /repaired without loss/ });
  t.equal(rig.scoutfs('repair', output, rig.data).status, 0, 'the new device is consistent');
  t.equal(rig.scoutfs('check', rig.meta, rig.data).status, 1, 'the old one is as it was');

  // The new device has no older copies.
  overwrite(output, await lastLeaf(output) * BLOCK_LG_SIZE, BLOCK_LG_SIZE);
  t.match(rig.scoutfs('check', output, rig.data).out, /affects '\/dir\/file\?3\d\d'/);
  t.match(rig.scoutfs('repair', '-n', output, rig.data),
    { status: 3, out: /removed: inode \d+ '\/dir\/file\\x1b399'/ });
  const ran = rig.scoutfs('repair', '--json', output, rig.data);
  t.equal(ran.status, 3);
  t.strictSame(Object.keys(JSON.parse(ran.out) as object),
    ['status', 'damage', 'losses', 'recovered', 'notes', 'dryRun']);
  const { losses } = JSON.parse(ran.out) as RepairReport;
  const removed = losses.filter((l) => l.kind === 'removed').flatMap((l) => l.paths);
  t.ok(removed.length > 0 && removed.length < FILES / 2, `${removed.length} files are removed`);

  renameSync(output, rig.meta);
  rig.mount();
  const wrong = Array.from({ length: FILES }, (_, i) => i).filter((i) => {
    const path = join(rig.mnt, nameOf(i));
    return removed.includes(`/${nameOf(i)}`) ? existsSync(path)
      : readFileSync(path, 'utf8') !== `contents ${i}`;
  });
  t.strictSame(wrong, [], 'every file is intact or reported');
  writeFileSync(join(rig.mnt, nameOf(FILES - 1)), 'again');
  rig.umount();
  t.strictSame(rig.check(), [], 'check is clean');
});
