/**
 * The volumes and archives that `bench/large` generates are valid. Nightly, that benchmark runs on
 * 10^7 files, for which it needs 16 GB in TMPDIR.
 */
import { spawnSync } from 'node:child_process';
import { readFileSync, readdirSync } from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { makeArchive } from '../../../bench/large/archive.js';
import { measureRebuild } from '../../../bench/large/offline.js';
import { FILE_BYTES, GIB, MIB, Site } from '../../../bench/large/site.js';
import { skipUnlessNightly, skipWithout, skipWithoutFuse } from '../../lib/mounted.js';
import { programPath, repoDir } from '../../lib/shared.js';

const skip = skipWithoutFuse() || skipWithout('cc');
const FILES = 100;
/** Other load on the host can cause a miss. A cost in proportion to the size exceeds this too. */
const TOLERANCE = 2;
/**
 * The rows that must have a ratio; the others are checked if they have one. A pass can end before
 * the write begins: at 10^6 files, and on a fast host also the audit of 10^7 files.
 */
const RATIOS = ['check', 'dump', 'load', 'status: elapsed', 'status: relative', 'first release',
  "writer's wait, base, 10000000 ", "agent's peak",
  "daemon's peak", 'first free space', 'first byte'];

t.test('a generated archive is complete, and can be staged and rebuilt', { skip }, async (t) => {
  const site = new Site(programPath('scoutfs'));
  t.teardown(() => { site.end(); });
  await makeArchive(site,
    { files: FILES, perDir: 25, members: 40, bigBytes: MIB, dataBytes: GIB, isOffline: true });
  t.strictSame(site.check(), []);
  await site.mounted(async () => {
    site.archive('verify');
    await site.startAgent();
    await site.dd(`if=${site.file(FILES - 1)}`, `of=${join(site.dir, 'read')}`);
    t.strictSame(readFileSync(join(site.dir, 'read')), Buffer.alloc(FILE_BYTES));
    const status = JSON.parse(site.archive('status', '--json')) as { problems: unknown };
    t.has(status, { archived: { containers: 4, bytes: FILES * FILE_BYTES + MIB },
      uncopied: { files: 0 }, catalogue: { scanning: false } });
    t.strictSame(status.problems, []);
  });
  t.equal(readdirSync(join(site.target, 'c')).length, 4, 'no file was copied again');
  await t.resolves(measureRebuild(site));
});

t.test('costs at 10^7 files', { skip: skip || skipUnlessNightly() }, async (t) => {
  const { status, stdout, stderr } = spawnSync(process.execPath,
    [join(repoDir, 'dist/bench/large/index.js'), '--limit', '600',
      '--only', 'check,dump,status,release,wait,memory,huge'], { encoding: 'utf8' });
  t.comment(stdout);
  t.equal(status, 0, 'all results are correct', { failed: stdout.match(/.*FAILED.*/g), stderr });
  const ratios = [...stdout.matchAll(/\*\*(.*)\*\*.* (\S+), target at most (\S+):/g)];
  t.strictSame(RATIOS.filter((name) => !ratios.some(([, what]) => what?.startsWith(name))), [],
    'no ratio is missing');
  for (const [, what, ratio, target] of ratios) {
    t.ok(Number(ratio) <= TOLERANCE * Number(target), `${what}: ${ratio}; the target is ${target}`);
  }
});
