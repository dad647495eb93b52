/**
 * Mounts volumes written by upstream's kernel module and compares each entry with upstream's
 * manifest: read-only, read-write, and after a crash. The default run compares only a sample of the
 * large directories.
 */
import t from 'tap';
import { compareManifest } from '../lib/manifest.js';
import { Rig, nightly, skipWithoutFuse, sh } from '../lib/mounted.js';
import { skipWithoutZstd, unpackFixture } from '../lib/shared.js';

const skip = skipWithoutFuse() === false ? skipWithoutZstd() : skipWithoutFuse();
const SHOWN = 20;
/** In the large directories, one of so many entries is compared. */
const EVERY = nightly() ? 1 : 20;

for (const name of ['small-tree', 'two-mounts']) {
  void t.test(`${name}: read-only, then read-write`, { skip }, (tt) => {
    const rig = new Rig(name);
    tt.teardown(() => { rig.end(); });
    unpackFixture(name, rig.dir);
    for (const options of ['ro', '']) {
      rig.mount(options);
      const { entries, differences } = compareManifest(name, 'manifest.jsonl.zst', rig.mnt, EVERY);
      tt.strictSame(differences.slice(0, SHOWN), [],
        `${entries} entries equal (${options || 'rw'})`);
      tt.ok(entries > 100);
      if (options === '') {
        sh('mkdir new && echo text > new/file && cat new/file && rm -r new', rig.mnt);
      } else {
        tt.throws(() => sh('touch x', rig.mnt), /Read-only file system/);
      }
      rig.umount();
      tt.strictSame(rig.check(), [], 'check is clean');
    }
    tt.end();
  });
}

void t.test('dirty-crash: recovered by the mount', { skip }, (tt) => {
  const rig = new Rig('dirty-crash');
  tt.teardown(() => { rig.end(); });
  unpackFixture('dirty-crash', rig.dir);
  rig.mount();
  const { entries, differences } = compareManifest('dirty-crash',
    'manifest-after-recovery.jsonl.zst', rig.mnt);
  tt.strictSame(differences.slice(0, SHOWN), [], `${entries} entries equal`);
  rig.umount();
  tt.strictSame(rig.check(), [], 'check is clean');
  tt.end();
});
