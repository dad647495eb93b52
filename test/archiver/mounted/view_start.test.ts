/**
 * `archive mount` reads its first file without reading the whole catalogue. The archive is that of
 * the benchmark: 100,000 files, and a part for every ten minutes of 30 days.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { contentsOf, pathOf, writeArchive } from '../../../bench/archiver/history_archive.js';
import { Rig, skipWithoutFuse } from '../../lib/mounted.js';
import { TIMEOUT_MS } from '../safety_rig.js';
import { mountView, must, startBucket } from '../view_rig.js';

t.setTimeout(TIMEOUT_MS);
const HOW = { skip: skipWithoutFuse(), timeout: TIMEOUT_MS };
const [FILES, PARTS, FILE_NR] = [100_000, 4320, 42_042];
const [REQUESTS_MAX, BYTES_MAX] = [100, 4 << 20];

t.test('the first file of a large archive in a bucket', HOW, async (t) => {
  const rig = new Rig('view-start');
  t.teardown(() => { rig.end(); });
  const [folder, policy, expected] =
    [join(rig.dir, 'folder'), join(rig.dir, 'policy'), join(rig.dir, 'expected')];
  await writeArchive(folder, FILES, PARTS);
  fs.writeFileSync(expected, contentsOf(FILE_NR));

  const { s3, target } = await startBucket(t, rig);
  fs.writeFileSync(policy, `targets: {near: ${target}}\n`);
  const keys = await must('find -type f -printf "%P "', { cwd: folder });
  for (const key of keys.trim().split(' ')) {
    const bytes = fs.readFileSync(join(folder, key));
    s3.objects.set(key, { bytes, storageClass: 'STANDARD', restore: 'none' });
  }

  let sentBytes = 0;
  s3.fault = (_, serve) => {
    const reply = serve();
    sentBytes += reply.body?.length ?? 0;
    return reply;
  };

  const dir = join(rig.dir, 'view');
  const compareAt = (time: string) => must(`cmp ${expected} ${dir}/${time}/${pathOf(FILE_NR)}`);
  await mountView(t, rig, dir, ['--policy', policy]);
  await compareAt('latest');
  t.ok(s3.requests.length <= REQUESTS_MAX, `it takes ${s3.requests.length} requests`);
  t.ok(sentBytes <= BYTES_MAX, `and ${sentBytes} bytes`);

  const times = Number(await must(`ls ${dir}/.at | wc -l`));
  t.ok(times >= 30 && times <= 100, `${times} times are listed`);
  await t.resolves(compareAt('250h'), 'an unlisted time has the file too');
});
