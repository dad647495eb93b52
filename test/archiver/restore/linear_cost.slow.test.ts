/** Scratch space and calls grow with the catalogue, not with a product that a user can choose. */
import t from 'tap';
import { ArchiveFile } from '../../../host/api/file.js';
import { OfflinePlan } from '../../../host/archiver/recovery/offline/plan.js';
import { RebuildCheck } from '../../../host/archiver/recovery/rebuild_check.js';
import type { Scratch } from '../../../host/env/scratch.js';
import { realScratch } from '../../../host/env/scratch.js';
import { DIR, deleted, line } from '../catalogue/crafted.js';
import { snapshotOf } from '../catalogue/oracle.js';
import { SIM_PLAN_EFFECTS } from '../forks/offline.js';
import { ONE, Scene } from '../scene.js';
import type { Options } from './archive.js';
import { Archive, archived, file, xattr } from './archive.js';

const XATTR_BYTES = 60_000;
const XATTRS = [xattr('user.long', 'x'.repeat(XATTR_BYTES))];
const LINKS = Array.from({ length: 200 }, (_, i): [number, string] => [2, `link${i}`]);

class CountingScratch implements Scratch {
  bytes = 0;

  async create(): ReturnType<Scratch['create']> {
    const scratch = await realScratch.create();
    return {
      append: (bytes) => {
        this.bytes += bytes.length;
        return scratch.append(bytes);
      },
      read: (offset, length) => scratch.read(offset, length),
      close: () => scratch.close(),
    };
  }
}

t.test('a long line is not stored for each of its names', async (t) => {
  const a = new Archive(t);
  const [data] = await a.pack([a.near], 'data');
  a.part([line(2, DIR, [[1, 'd']]), archived(3, LINKS, data, { xattrs: XATTRS })]);

  // The file system of the test may have no room for it.
  const set = t.capture(ArchiveFile.prototype, 'setXattr',
    (_name: string | Uint8Array, _value: string | Uint8Array) => Promise.resolve());
  const check = async (what: string, paths = ['d'], more: Options = {}): Promise<void> => {
    const scratch = new CountingScratch();
    const o = { ...more, effects: { scratch, tuning: { spillChars: 1000 } } };
    const { report } = await a.restore(paths, o);
    t.equal(report.counts.hard_links, LINKS.length - 1, what);
    t.ok(set().some(({ args }) => args[1].length === XATTR_BYTES), `${what}: the xattr is set`);
    t.ok(scratch.bytes < LINKS.length * XATTR_BYTES / 4, `${what}: ${scratch.bytes} bytes`);
  };
  await check('in the snapshot');
  await check('in a long list', ['d', 'x', 'y'], { args: { batchPaths: 2 } });
  await check('from tape', ['d'], { isSequential: true });

  const { leaves } = await a.rebuild();
  t.strictSame(leaves.get('d/link199')?.inode.xattrs.at(-1), XATTRS[0]);

  a.part([file(3, LINKS, 2, 9, XATTRS)]);
  await check('in the search for an older version');

  a.part([deleted(3), deleted(2)]);
  await check('in the history');
});

t.test('the offline plan counts the scratch space of its residue', async (t) => {
  const a = new Archive(t);
  // A file without a copy is in the residue, and has no body.
  a.part([file(3, [[1, 'f']], 1, 9, XATTRS)]);
  await using recovery = await a.open({});
  const scratch = { ...SIM_PLAN_EFFECTS.scratch, freeBytes: () => Promise.resolve(XATTR_BYTES) };
  await t.rejects(OfflinePlan.make(recovery, { fmtVers: 2, ...SIM_PLAN_EFFECTS, scratch }),
    /needs about .* set TMPDIR/);
});

t.test('the check of a rebuild reads no path of a correct inode', async (t) => {
  const s = await Scene.start(ONE);
  for (let path = 'd'; path.length < 40; path += '/d') s.mount.mkdir(path);
  await s.once();

  const volume = s.mount.volume();
  await s.with(async (ctx) => {
    const check = new RebuildCheck(ctx, null);
    await using snapshot = await snapshotOf([s.near], (await ctx.catalogue.list()).archive);
    t.strictSame(await Array.fromAsync(check.compare(snapshot)), []);

    const paths = t.capture(volume, 'paths', () => Promise.resolve([]));
    const sample = await Array.fromAsync(check.compareSample());
    t.strictSame([sample.length, paths().length], [20, 0]);
  }, volume);
});
