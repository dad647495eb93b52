/** Rows and their two executors: what batch calls refuse, single calls do with the same care. */
import t from 'tap';
import type { Filesystem } from '../../host/api/filesystem.js';
import { ALL_SHARES } from '../../host/archiver/state/cursor.js';
import { MovesPass } from '../../host/archiver/agent/moves_pass.js';
import { MINUTE_MS } from '../../host/archiver/tuning.js';
import type { XattrEdit } from '../../host/archiver/volume/change_all.js';
import { editAll } from '../../host/archiver/volume/change_all.js';
import type { Row } from '../../host/archiver/volume/row.js';
import type { ReadOptions } from '../../host/archiver/volume/row_pages.js';
import { readRows, rowPages } from '../../host/archiver/volume/row_pages.js';
import { ledgerPath } from '../../host/archiver/state/ledger.js';
import { pinName } from '../../host/archiver/state/file_pins.js';
import { MountedBatch } from '../../host/archiver/volume/mounted_batch.js';
import { releaseAll } from '../../host/archiver/reclaim/release_all.js';
import { Evidence } from '../../host/archiver/reclaim/release_evidence.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { StatusReader } from '../../host/archiver/commands/status.js';
import { errnoError } from '../../host/observe/errors.js';
import { countCalls } from './call_counts.js';
import { FLAGS, ONE, ON_DEMAND, Scene, bytesOf } from './scene.js';
import type { SimBatch } from './sim_batch.js';
import type { SimVolume } from './sim_volume.js';

const WHOLE = { xattrs: () => true, visible: true, links: true, paths: true };
const EXECUTORS = ['batch calls', 'single calls', 'refusals'] as const;

function volumeWith(s: Scene, executor: typeof EXECUTORS[number]): SimVolume {
  const volume = s.mount.volume();
  if (executor === 'single calls') volume.batch = null;
  if (executor === 'refusals') (volume.batch as SimBatch).refuses = (ino) => ino % 3n === 0n;
  return volume;
}

const inosOf = (s: Scene, names: string[]): bigint[] => names.map((name) => s.mount.find(name).ino);

function rowsOf(s: Scene, volume: SimVolume, inos: bigint[], options: ReadOptions):
Promise<(Row | null)[]> {
  return s.with(async (ctx) => {
    const rows: (Row | null)[] = [];
    for await (const { row } of readRows(ctx, inos, options)) rows.push(row);
    return rows;
  }, volume);
}

/** @returns the outcome for each file */
function release(s: Scene, volume: SimVolume, names: string[]): Promise<Record<string, string>> {
  return s.with(async (ctx) => {
    const outcomes: Record<string, string> = {};
    const files = names.map((name) => ({ name, ino: s.mount.find(name).ino }));
    await releaseAll(ctx, new StageService(ctx), files, await Evidence.gather(ctx),
      ({ name }, result) => { outcomes[name] = 'reason' in result ? result.reason : 'released'; });
    return outcomes;
  }, volume);
}

void t.test('both executors read the same rows, in the order of the items', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  s.mount.mkdir('d');
  const names = Array.from({ length: 30 }, (_, nr) => `d/f${nr}`);
  await s.write(...names);
  s.mount.setXattr('d/f1', 'user.a', Buffer.from('b'));
  await s.once();
  const inos = [...inosOf(s, [...names].reverse()), 999_999n, ...inosOf(s, ['d'])];

  const found = [];
  for (const executor of EXECUTORS) {
    const rows = await rowsOf(s, volumeWith(s, executor), inos, WHOLE);
    t.strictSame(rows.map((row) => row?.paths.join()), [...[...names].reverse(), undefined, 'd']);
    found.push(rows.map((row) =>
      row && [row.posix, row.stat, row.links, Object.fromEntries(row.xattrs)]));
  }
  t.strictSame(found.slice(1), [found[0], found[0]]);
});

void t.test('a part that was not requested does not look absent', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a');
  s.mount.setXattr('a', FLAGS, Buffer.from('4'));
  const [row] =
    await rowsOf(s, volumeWith(s, 'single calls'), inosOf(s, ['a']), { xattrs: () => false });
  t.strictSame(row?.names('hidden'), [FLAGS]);
  t.throws(() => row?.xattr(FLAGS), /read without scoutfs/);
  t.throws(() => row?.paths, /read without paths/);
});

void t.test('the error of one inode leaves the other rows of its page', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a', 'b');
  const [inos, volume] = [inosOf(s, ['a', 'b']), volumeWith(s, 'single calls')];
  const open = volume.open.bind(volume);
  volume.open = (ino) => (ino === inos[0] ? Promise.reject(errnoError('EIO')) : open(ino));
  const [a, b] = await s.with(async (ctx) => (await rowPages(ctx, inos).next()).value ?? [], volume);
  t.throws(() => a?.row, errnoError('EIO'));
  t.equal(b?.row?.stat.size, 5000);
});

void t.test('with 64 KiB of xattrs on every file, pages stay small', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  const value = Buffer.alloc(32 << 10, 'x');
  const ascending = Array.from({ length: 900 }, (_, nr) => {
    const node = s.mount.create(`f${nr}`, 0o100644);
    node.xattrs.set('user.a', value).set('user.b', value);
    return node.ino;
  });

  const cases = [...EXECUTORS.map((executor) => ({ executor, inos: ascending })),
    { executor: 'batch calls', inos: [...ascending].reverse() } as const];
  for (const { executor, inos } of cases) {
    const pages = await s.with(async (ctx) => {
      const all: (bigint | undefined)[][] = [];
      for await (const page of rowPages(ctx, inos, WHOLE)) all.push(page.map(({ row }) => row?.ino));
      return all;
    }, volumeWith(s, executor));
    t.strictSame(pages.flat(), inos, executor);
    // 8 MiB from each executor.
    const rowsMax = Math.max(...pages.map((page) => page.length));
    t.ok(rowsMax * 2 * value.length <= 16 << 20, `${rowsMax} rows in a page`);
  }
});

void t.test('with many names for every file, pages stay small', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  const inos = Array.from({ length: 16 }, (_, nr) => {
    const { ino } = s.mount.create(`f${nr}`, 0o100644);
    for (let link = 1; link < 400; link++) s.mount.link(`f${nr}`, `f${nr}.${link}`);
    return ino;
  });

  const pages = await s.with(async (ctx) => {
    const all: (number | undefined)[][] = [];
    for await (const page of rowPages(ctx, inos, WHOLE)) {
      all.push(page.map(({ row }) => row?.paths.length));
    }
    return all;
  });
  t.strictSame(pages.flat(), inos.map(() => 400));
  // A path can have 4 KiB.
  const pathsMax = 400 * Math.max(...pages.map((page) => page.length));
  t.ok(pathsMax * 4096 <= 16 << 20, `${pathsMax} paths in a page`);
});

void t.test('the names of one inode share the reading of its paths', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  const { ino } = s.mount.create('f', 0o100644);
  for (let link = 1; link < 400; link++) s.mount.link('f', `f.${link}`);
  const names = Array.from({ length: 400 }, () => ino);

  const volume = s.mount.volume();
  volume.batch = null;
  let reads = 0;
  volume.onStep = (step) => {
    if (step === 'paths') reads++;
  };
  const counts = await s.with((ctx) =>
    Array.fromAsync(readRows(ctx, names, WHOLE), ({ row }) => row?.paths.length), volume);

  t.strictSame(counts, names.map(() => 400));
  t.ok(reads > 0 && reads < 30, `${reads} reads`);
});

void t.test('both executors release the same files, and give the same reasons', async (t) => {
  for (const executor of EXECUTORS) {
    const s = await Scene.start(ONE + ON_DEMAND);
    await s.write('a', 'b', 'c', 'pinned', 'changed');
    s.mount.setXattr('b', 'user.large', Buffer.alloc(65_535, 'x'));
    s.mount.setXattr('pinned', pinName(0), Buffer.from('{}'));
    await s.once();
    await s.mount.write('changed', bytesOf('other'));

    t.strictSame(await release(s, volumeWith(s, executor), ['a', 'b', 'c', 'pinned', 'changed']), {
      a: 'released', b: 'released', c: 'released', changed: 'it has no copy yet',
      pinned: "it is pinned by root, who can run 'scoutfs archive unpin PATH'",
    }, executor);
    t.strictSame(s.offline('a', 'b', 'c', 'pinned', 'changed'), ['a', 'b', 'c']);
  }
});

void t.test('a release describes each small file once, and opens none', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  const names = Array.from({ length: 20 }, (_, nr) => `f${nr}`);
  await s.write(...names);
  await s.once();
  const volume = s.mount.volume();
  const calls = countCalls(volume, names.map((name) => s.mount.find(name)));
  await release(s, volume, names);
  t.strictSame([s.offline(...names), calls.described, calls.opens], [names, names.length, 0]);
});

void t.test('a file that is pinned after its row was read stays online', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a', 'b');
  await s.once();
  const volume = s.mount.volume();
  const batch = volume.batch as SimBatch;
  const releaseInodes = batch.release.bind(batch);
  batch.release = (files) => {
    s.mount.setXattr('a', pinName(0), Buffer.from('{}'));
    return releaseInodes(files);
  };
  t.match(await release(s, volume, ['a', 'b']), { a: /pinned by root/ });
  t.strictSame(s.offline('a', 'b'), ['b']);
});

void t.test('after waiting for a slow target, a release looks at the others again', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a');
  await s.once();
  const [object = ''] = s.containers();
  await s.write('b');
  await s.once();
  const volume = s.mount.volume();
  const openPath = volume.openPath.bind(volume);
  const slow = ledgerPath(BigInt(/"segments":\[\[\d+,\d+,"(\d+)"/
    .exec([...s.mount.find('b').xattrs.values()].join())?.[1] ?? ''));
  // The first read of the ledger is for the rules, and the second for the evidence.
  let reads = 0;
  volume.openPath = async (path) => {
    if (path === slow && ++reads === 2) {
      await s.clock.sleep(10 * MINUTE_MS);
      s.near.objects.delete(object);
    }
    return openPath(path);
  };
  await release(s, volume, ['a', 'b']);
  t.strictSame(s.offline('a', 'b'), ['b']);
});

void t.test('a refused release looks at the target again after waiting for a slot', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('small');
  await s.once();
  const [object = ''] = s.containers();
  const large = Array.from({ length: 20 }, (_, nr) => `large${nr}`);
  for (const name of large) await s.mount.write(name, bytesOf(name, 20_000));
  await s.once();
  const volume = s.mount.volume();
  const batch = volume.batch as SimBatch;
  batch.release = (files) => Promise.resolve(files.map(() => false));
  const open = volume.open.bind(volume);
  const slow = new Set(large.map((name) => s.mount.find(name).ino));
  volume.open = async (ino) => {
    if (slow.has(ino)) await s.clock.sleep(10 * MINUTE_MS);
    return open(ino);
  };
  s.clock.after(5 * MINUTE_MS, () => s.near.objects.delete(object));
  await release(s, volume, [...large, 'small']);
  t.strictSame(s.offline(...large, 'small'), large);
});

void t.test('an edit is not based on an outdated row', async (t) => {
  for (const executor of EXECUTORS) {
    const s = await Scene.start(ONE + ON_DEMAND);
    await s.write('a');
    s.mount.setXattr('a', FLAGS, Buffer.from('x'));
    s.cluster.commitAll();
    const judge = (row: Row): XattrEdit =>
      ({ set: [{ name: FLAGS, value: Buffer.from(`${String(row.xattr(FLAGS))}z`), create: false }] });
    await s.with(async (ctx) => {
      for await (const page of rowPages(ctx, inosOf(s, ['a']), WHOLE)) {
        s.mount.setXattr('a', FLAGS, Buffer.from('xy'));
        await editAll(ctx, page, { parts: WHOLE, judge });
      }
    }, volumeWith(s, executor));
    t.equal(s.flags('a'), 'xyz', executor);
  }
});

void t.test('after a directory rename, only files that need a copy are opened', async (t) => {
  const s = await Scene.start('targets: {near: {folder: /n}}\n'
    + `rules: [{match: "tmp/*.log", copies: []}, {copies: [near]}]\n${ON_DEMAND}`);
  const names = Array.from({ length: 200 }, (_, nr) => `tmp/f${nr}`);
  s.mount.mkdir('tmp');
  await s.write(...names, 'tmp/a.log');
  await s.once();
  const volume = s.mount.volume();
  const calls = countCalls(volume, names.map((name) => s.mount.find(name)));
  let getxattrs = 0;
  volume.onStep = (op) => { if (op.startsWith('getxattr')) getxattrs++; };
  s.mount.rename('tmp', 'kept');
  s.cluster.commitAll();
  const status = await s.with((ctx) => new StatusReader(ctx).read(), volume);
  t.equal(status.uncopied.files, 1);
  t.ok(await s.with((ctx) => new MovesPass(ctx).run(ALL_SHARES, s.cluster.committedSeq), volume));
  t.equal(calls.opens, 0);
  t.ok(getxattrs > 0 && getxattrs < names.length, `${getxattrs} getxattr calls`);
  await s.once();
  t.strictSame(s.copied('kept/a.log'), ['kept/a.log']);
});

void t.test('a call that fails as a whole refuses its inodes', async (t) => {
  for (const [errno, isSupported] of [['ENOMEM', true], ['ENOTTY', false], ['EPERM', false]] as const) {
    const fail = (): Promise<never> => Promise.reject(errnoError(errno));
    const batch = new MountedBatch({ describeInodes: fail, releaseInodes: fail } as unknown as Filesystem);
    t.strictSame([await batch.describe([2n], 0), await batch.release([{ ino: 2n, dataVersion: 1n }]),
      batch.isSupported], [[null], [false], isSupported], errno);
  }
});
