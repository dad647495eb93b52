/**
 * Mounts volumes whose trees were rebuilt from a dump: each file matches upstream's manifest, and a
 * volume without its data stages it from an archive.
 */
import { closeSync, openSync, readFileSync, renameSync, statSync, truncateSync, writeFileSync } from
  'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { openDevice } from '../../host/env/device.js';
import { dumpTo, loadFrom } from '../lib/dumps.js';
import { compareManifest } from '../lib/manifest.js';
import { Rig, freePort, nightly, sh, skipWithoutFuse } from '../lib/mounted.js';
import { skipWithoutZstd, unpackFixture } from '../lib/shared.js';

const skip = skipWithoutFuse() === false ? skipWithoutZstd() : skipWithoutFuse();
const GIB = 2 ** 30;
const SHOWN = 20;
/** In the large directories, one of so many entries is compared. */
const EVERY = nightly() ? 1 : 5;

/** Dumps the rig's volume and loads it into a larger metadata device. */
async function reload(rig: Rig, offline: boolean): Promise<void> {
  const dump = join(rig.dir, 'dump');
  const old = await openDevice(rig.meta, { readOnly: true });
  await dumpTo(dump, old);
  await old.close();
  renameSync(rig.meta, `${rig.meta}.old`);
  if (offline) renameSync(rig.data, `${rig.data}.old`);
  for (const [path, bytes] of [[rig.meta, 8 * GIB], [rig.data, GIB]] as const) {
    closeSync(openSync(path, 'a'));
    truncateSync(path, bytes);
  }
  const [meta, data] = [await openDevice(rig.meta), await openDevice(rig.data)];
  await loadFrom(dump, meta, data, {
    withoutData: false, rebuild: true, offline,
    slots: [{ nr: 0, addr: 0x7f000001, port: await freePort() }],
  });
  await meta.close();
  await data.close();
}

void t.test('an upstream volume with its original data device', { skip }, async (tt) => {
  const rig = new Rig('dump');
  tt.teardown(() => { rig.end(); });
  unpackFixture('small-tree', rig.dir);
  await reload(rig, false);
  rig.mount();
  const { entries, differences } = compareManifest('small-tree', 'manifest.jsonl.zst', rig.mnt,
    EVERY);
  tt.strictSame(differences.slice(0, SHOWN), [], `${entries} entries equal`);
  sh('mkdir new && cp -r --no-preserve=all /etc/default new/ && mv new newer && rm -r newer',
    rig.mnt);
  rig.umount();
  tt.strictSame(rig.check(), [], 'check is clean');
});

void t.test('a volume without its data gets it from the archive', { skip }, async (tt) => {
  const rig = new Rig('dump');
  tt.teardown(() => { rig.end(); });
  await rig.mkfs(6 * GIB, GIB);
  rig.mount();
  const file = join(rig.mnt, 'file');
  const contents = Buffer.alloc(1 << 20, 'what the archive has');
  writeFileSync(file, contents);
  rig.umount();
  await reload(rig, true);
  rig.mount();
  const copy = join(rig.dir, 'copy');
  writeFileSync(copy, contents);
  const more = JSON.parse(rig.must('stat', '--json', file)) as Record<string, string>;
  tt.match(more, { online_blocks: 0, offline_blocks: 256 });
  tt.equal(statSync(file).size, contents.length);
  rig.must('stage', '-V', String(more['data_version']), copy, file);
  tt.ok(readFileSync(file).equals(contents), 'reads as before');
  rig.umount();
  tt.strictSame(rig.check(), [], 'check is clean');
});
