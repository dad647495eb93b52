/**
 * Release 0.5.0 and an index whose tables have grown with the base: it restores from them, and as
 * the keeper it neither rewrites nor deletes them.
 */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import t from 'tap';
import type { updateIndex } from '../../../host/archiver/catalogue/index/indexer.js';
import { PartStore } from '../../../host/archiver/catalogue/part_store.js';
import { Stop } from '../../../host/archiver/stop.js';
import { realRandom } from '../../../host/env/random.js';
import { silentLog } from '../../../host/observe/log.js';
import { RELEASE_0_5_0, buildRelease, skipWithoutCommit } from '../../release/build.js';
import { ARCHIVE, keyOf } from '../catalogue/crafted.js';
import { memoryScratch } from '../catalogue/oracle.js';
import { Archive, EAGER_INDEX } from './archive.js';
import { SMALL_TABLES, addBase, indexedOn } from './index_rig.js';

const BASE_PARTS = 64;
const skip = skipWithoutCommit(RELEASE_0_5_0);

t.test('release 0.5.0 reads and keeps tables that have grown', { skip }, async (t) => {
  const program = await buildRelease(RELEASE_0_5_0);
  const a = new Archive(t);
  await addBase(a, BASE_PARTS);
  await a.index(SMALL_TABLES);
  const grown = a.tables();
  t.ok(grown.length < BASE_PARTS / 2);

  // The parts are zeroed, so only the index can supply the file.
  const [folder, policy, to] = [join(a.dir, 'near'), join(a.dir, 'policy'), join(a.dir, 'f7')];
  for (const [key, { bytes }] of a.near.objects) {
    fs.mkdirSync(dirname(join(folder, key)), { recursive: true });
    fs.writeFileSync(join(folder, key), key.endsWith('.gz') ? Buffer.alloc(bytes.length) : bytes);
  }
  fs.writeFileSync(policy, `targets: {near: {folder: ${folder}}}\n`);
  execFileSync(process.execPath,
    [program, 'archive', 'restore', '--policy', policy, '--to', to, '/f7']);
  t.equal(fs.readFileSync(to, 'utf8'), 'data 7');

  const release = await import(join(dirname(program), '../archiver/catalogue/index/indexer.js')) as
    { updateIndex: typeof updateIndex };
  const verifyWithRelease = (): Promise<string> => release.updateIndex({
    random: realRandom, log: silentLog, stop: new Stop(a.clock), now: () => 0,
    checkOwner: async () => undefined,
    catalogue: { list: () => PartStore.list([a.near], ARCHIVE), fullTargets: async () => [] },
  }, memoryScratch, true, { ...EAGER_INDEX, ...SMALL_TABLES });
  t.strictSame([await verifyWithRelease(), a.tables()], ['done', grown]);

  for (const { objects } of [a.near, a.far]) objects.delete(keyOf(1));
  t.equal(await verifyWithRelease(), 'done');
  t.strictSame([(await indexedOn(a.near)).flat().length, a.tables().length],
    [BASE_PARTS - 1, grown.length], 'it removes an expired part from such a table');
});
