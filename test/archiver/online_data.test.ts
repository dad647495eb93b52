/** When online data is compared with its checksums, and conflicts of files that get no copy. */
import t from 'tap';
import { adoptArchive } from '../../host/archiver/recovery/adopt.js';
import { ALL_SHARES } from '../../host/archiver/state/cursor.js';
import { OnlinePass } from '../../host/archiver/agent/online_pass.js';
import { verifyOnline } from '../../host/archiver/stage/conflict.js';
import { DAY_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import type { Side } from '../../host/archiver/commands/resolve.js';
import { readArchived } from '../../host/archiver/stage/read_archived.js';
import { keptRecord, resolveConflict } from '../../host/archiver/commands/resolve.js';
import { Recovery } from '../../host/archiver/restore/recovery.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { CONFLICT } from '../../host/archiver/state/record.js';
import { UNVERIFIED } from '../../host/archiver/state/unverified.js';
import type { Inode } from '../../host/archiver/volume/volume.js';
import { countCalls } from './call_counts.js';
import { memoryScratch } from './catalogue/oracle.js';
import { ONE, ON_DEMAND, Scene, bytesOf } from './scene.js';
import { archived, patched, runDays, startAgent, verifyFile } from './scene_steps.js';
import type { SimMount } from './sim_cluster.js';
import { simRootOf } from './sim_tree.js';
import type { SimVolume } from './sim_volume.js';

const SCRATCH = 'targets: {near: {folder: /n}}\n'
  + 'rules: [{match: "*.tmp", copies: []}, {copies: [near]}]\n';

function corruptOnDisk(s: Scene, name: string): void {
  s.mount.find(name).blocks.set(0, { bytes: Buffer.alloc(4096, 'x'), state: 'online' });
}

for (const side of ['disk', 'copy'] as const) {
  await t.test(`--keep ${side} ends the conflict of a file whose rule has no copies`, async (t) => {
    const s = await Scene.start(SCRATCH + ON_DEMAND);
    await s.write('a');
    await s.once();
    s.mount.rename('a', 'a.tmp');
    corruptOnDisk(s, 'a.tmp');
    const expected = side === 'disk' ? await s.read('a.tmp') : bytesOf('a');
    const { ino } = s.mount.find('a.tmp');
    const verify = (): Promise<string> =>
      s.with(async (ctx) => (await verifyOnline(ctx, new StageService(ctx), ino)).outcome);
    t.strictSame(await verify(), 'conflict');
    await s.with((ctx) => resolveConflict(ctx, new StageService(ctx), ino, side));
    t.strictSame(await verify(), side === 'disk' ? 'unchecked' : 'good');
    const { conflicts, failed } = await s.status();
    t.strictSame([conflicts.files, failed.files], [0, 0]);
    t.ok((await s.read('a.tmp')).equals(expected));
  });
}

await t.test('--keep disk clears the failure of a file that was truncated to 0', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a');
  await s.once();
  corruptOnDisk(s, 'a');
  const { ino } = s.mount.find('a');
  await s.with((ctx) => verifyOnline(ctx, new StageService(ctx), ino));
  await s.mount.truncate('a', 0);
  await s.with((ctx) => resolveConflict(ctx, new StageService(ctx), ino, 'disk'));
  const { conflicts, failed } = await s.status();
  t.strictSame([conflicts.files, failed.files], [0, 0]);
});

await t.test('--keep disk does not accept corruption that it has only just found', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a');
  await s.once();
  corruptOnDisk(s, 'a');
  const { ino } = s.mount.find('a');
  await s.with((ctx) => verifyOnline(ctx, new StageService(ctx), ino));
  await s.mount.write('a', bytesOf('second'));
  await s.once();
  corruptOnDisk(s, 'a');
  const resolve = (side: 'disk' | 'copy'): Promise<boolean> =>
    s.with((ctx) => resolveConflict(ctx, new StageService(ctx), ino, side));
  await t.rejects(resolve('disk'), /has a new conflict/);
  t.equal(await resolve('copy'), false, 'the first conflict remains');
  t.equal(await resolve('disk'), true);
  t.ok((await s.read('a')).equals(bytesOf('second')));
});

await t.test('--keep disk reports a new conflict also while the target is down', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a');
  await s.once();
  corruptOnDisk(s, 'a');
  const { ino } = s.mount.find('a');
  await s.with((ctx) => verifyOnline(ctx, new StageService(ctx), ino));
  await s.mount.write('a', bytesOf('second'));
  await s.once();
  corruptOnDisk(s, 'a');
  s.near.failing = 'down';
  await t.rejects(s.with((ctx) => resolveConflict(ctx, new StageService(ctx), ino, 'disk')),
    /has a new conflict/);
});

await t.test('a conflict in the quarantine is resolved after the file is moved out', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a');
  await s.once();
  corruptOnDisk(s, 'a');
  const { ino } = s.mount.find('a');
  await s.with((ctx) => verifyOnline(ctx, new StageService(ctx), ino));
  const resolve = (): Promise<boolean> =>
    s.with((ctx) => resolveConflict(ctx, new StageService(ctx), ino, 'copy'));
  s.mount.mkdir('.scoutfs-archive/quarantine');
  s.mount.rename('a', '.scoutfs-archive/quarantine/1');
  await t.rejects(resolve(), /in the quarantine.*move it out/);
  s.mount.rename('.scoutfs-archive/quarantine/1', 'b');
  t.equal(await resolve(), true);
  t.ok((await s.read('b')).equals(bytesOf('a')));
});

await t.test('the periodic pass waits until the catalogue lists the inodes', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a');
  await s.once();
  corruptOnDisk(s, 'a');
  s.mount.unlink('.scoutfs-archive/catalogue');
  await s.clock.advance(91 * DAY_MS);
  await s.once();
  await s.once();
  t.strictSame((await s.status()).conflicts.files, 1);
});

await t.test('a long periodic pass does not delay the copies of a single run', async (t) => {
  const s = await Scene.start(`${ONE}${ON_DEMAND}verify_online: {every: 1d, rate: 1K}\n`);
  await s.write(...Array.from({ length: 100 }, (_, i) => `old${i}`));
  await s.once();
  await s.clock.advance(2 * DAY_MS);
  await s.write('new');
  corruptOnDisk(s, 'old99');
  const startMs = s.clock.monotonicMs();
  let copiedMs = Infinity;
  s.near.onStep = ({ op, key }) => {
    if (op !== 'put' || !key.startsWith('c/')) return;
    copiedMs = Math.min(copiedMs, s.clock.monotonicMs() - startMs);
  };
  await s.once();
  t.ok(copiedMs < 15 * MINUTE_MS, `copied after ${copiedMs} ms`);
  t.strictSame((await s.status()).conflicts.files, 1, 'the pass is completed');
});

await t.test('the periodic pass opens only large files and those that differ', async (t) => {
  for (const hasBatch of [true, false]) {
    const s = await Scene.start(`${ONE}${ON_DEMAND}verify_online: {every: 1d, rate: 1M}\n`);
    const names = Array.from({ length: 100 }, (_, i) => `f${i}`);
    await s.write(...names);
    await s.mount.write('large', bytesOf('large', 20_000));
    await s.once();
    await s.clock.advance(2 * DAY_MS);
    for (const name of ['f0', 'large']) corruptOnDisk(s, name);
    const volume = s.mount.volume();
    const calls = countCalls(volume, names.slice(1).map((name) => s.mount.find(name)));
    if (!hasBatch) volume.batch = null;
    const startMs = s.clock.monotonicMs();
    await s.with((ctx) => new OnlinePass(ctx, new StageService(ctx)).run(ALL_SHARES), volume);
    t.ok(s.clock.monotonicMs() - startMs >= 1000 * 100 * (32_768 + 5000) / 2 ** 20, 'the rate');
    t.has(calls, hasBatch ? { opens: 0, described: 99 } : { opens: 99 });
    t.ok(calls.batches <= 12, `${calls.batches} calls`);
    t.equal((await s.status()).conflicts.files, 2);
  }
});

await t.test('adopt restores the checksums of an online file that lost its record', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a');
  await s.once();
  for (const name of [...s.mount.find('a').xattrs.keys()]) s.mount.setXattr('a', name, null);
  corruptOnDisk(s, 'a');
  await s.write('new');
  const { status, records } = await s.with(async (ctx) => {
    const effects = { ...ctx.effects, scratch: memoryScratch, err: () => undefined };
    await using recovery = await Recovery.open(effects, ctx.policy, ctx.archive.id);
    return await adoptArchive(ctx, recovery, { root: simRootOf(ctx), onLoss: () => undefined });
  });
  t.strictSame([status, records], [0, 1]);
  await s.once();
  const { ino } = s.mount.find('a');
  t.match(await s.with((ctx) => verifyOnline(ctx, new StageService(ctx), ino)), { outcome: 'conflict' });
});

await t.test('fallocate does not cost a scratch file its copy and its checksums', async (t) => {
  const s = await Scene.start(`${SCRATCH}${ON_DEMAND}keep: 1d\n`);
  await s.write('a');
  await s.once();
  s.mount.rename('a', 'a.tmp');
  s.mount.growByFallocate('a.tmp', 9000);
  await runDays(s, 5);

  t.equal(s.containers().length, 1, 'the copy has the present contents, so it stays');
  corruptOnDisk(s, 'a.tmp');
  t.equal((await verifyFile(s, 'a.tmp')).outcome, 'conflict');
});

await t.test('the copy of a scratch file expires after a write', async (t) => {
  const s = await Scene.start(`${SCRATCH}${ON_DEMAND}keep: 1d\n`);
  await s.write('a');
  await s.once();
  s.mount.rename('a', 'a.tmp');
  s.mount.growByFallocate('a.tmp', 9000);
  await s.once();
  await s.mount.write('a.tmp', bytesOf('later'));
  await runDays(s, 5);

  t.strictSame(s.containers(), []);
});

await t.test('--keep copy leaves the copy from an earlier conflict', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a');
  await s.once();
  const { ino } = s.mount.find('a');
  for (const fill of ['x', 'y']) {
    s.mount.find('a').blocks.set(0, { bytes: Buffer.alloc(4096, fill), state: 'online' });
    await s.with((ctx) => verifyOnline(ctx, new StageService(ctx), ino));
    if (fill === 'x') s.mount.growByFallocate('a', 9000);
    await s.once();
  }
  const resolve = (side: Side): Promise<boolean> =>
    s.with((ctx) => resolveConflict(ctx, new StageService(ctx), ino, side));
  t.strictSame([await resolve('copy'), (await s.status()).conflicts.files], [false, 1]);
  const saved: Uint8Array[] = [];
  await s.with(async (ctx) => {
    await using file = await ctx.volume.open(ino);
    await readArchived(ctx, new StageService(ctx), await keptRecord(ctx, file as Inode), (bytes) => {
      saved.push(bytes);
      return undefined;
    });
  });
  t.strictSame(Buffer.concat(saved), bytesOf('a'));
  t.strictSame([await resolve('disk'), (await s.status()).conflicts.files], [true, 0]);
});

await t.test('--keep copy finds the lost record of the kept copy in the catalogue', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a');
  await s.once();
  corruptOnDisk(s, 'a');
  const { ino, xattrs } = s.mount.find('a');
  await s.with((ctx) => verifyOnline(ctx, new StageService(ctx), ino));
  await s.once();
  for (const name of [...xattrs.keys()]) if (/hide\.arc\.\d/.test(name)) xattrs.delete(name);
  await s.with((ctx) => resolveConflict(ctx, new StageService(ctx), ino, 'copy'));
  t.strictSame(await s.read('a'), bytesOf('a'));
});

/** Another mount overwrites the first block, and dies before its commit. */
function crashInOverwrite(s: Scene, writer: SimMount, name: string): void {
  corruptOnDisk(s, name);
  writer.crash();
}

for (const size of [5000, 200_000]) {
  await t.test(`a crash during the copy of ${size} bytes leaves no false record`, async (t) => {
    const s = await Scene.start(ONE + ON_DEMAND);
    const writer = s.cluster.mount();
    for (const name of ['a', 'b']) await s.mount.write(name, bytesOf(name, size));
    const volume = s.mount.volume();
    volume.onStep = (op) => {
      const isStored = s.containers().some((key) =>
        s.near.objects.get(key)?.bytes.includes(bytesOf('a', 4096)));
      if (writer.isUp && isStored && op.includes('arc.copy.')) crashInOverwrite(s, writer, 'a');
    };
    await s.once(volume);
    t.strictSame([writer.isUp, s.copied('a', 'b')], [false, ['b']]);

    await s.once();
    t.equal((await verifyFile(s, 'a')).outcome, 'good');
    t.has(await s.status(), { conflicts: { files: 0 }, failed: { files: 0 } });
  });
}

await t.test('a resumed copy leaves no false record', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.mount.write('a', bytesOf('a', 10 * 65_536));
  s.near.onStep = () => { if (s.containers().length >= 6) s.near.failing = 'down'; };
  await s.once();
  t.strictSame(s.copied('a'), []);

  crashInOverwrite(s, s.cluster.mount(), 'a');
  s.near.onStep = s.near.failing = null;
  await s.once();
  await s.once();
  t.equal((await verifyFile(s, 'a')).outcome, 'good');
});

await t.test('a copy reads a file once if no mount has come or gone', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.mount.write('a', bytesOf('a', 16_000));
  const { volume, reads } = countingReads(s, 'a');
  await s.once(volume);
  t.strictSame([s.copied('a'), reads.bytes], [['a'], 16_000]);
});

function countingReads(s: Scene, name: string): { volume: SimVolume; reads: { bytes: number } } {
  const reads = { bytes: 0 };
  const volume = patched(s, name, (file) => {
    const read = file.read.bind(file);
    file.read = (offset, length) => {
      reads.bytes += length;
      return read(offset, length);
    };
  });
  return { volume, reads };
}

function listMismatch(s: Scene, name: string): void {
  const { ino, dataVersion } = s.mount.find(name);
  s.mount.mismatches.push(
    { ino: Number(ino), record: `scoutfs.hide.arc.${dataVersion}`, offset: 0, atSec: 1 });
}

for (const end of ['disk', 'copy', 'deletion', 'rewrite'] as const) {
  await t.test(`status names a mismatch of the mount until its end by ${end}`, async (t) => {
    const s = await archived(ONE + ON_DEMAND);
    const { ino } = s.mount.find('a');
    const named = async (): Promise<string[]> =>
      (await s.status()).conflicts.examples.map(({ path }) => path.toString());
    corruptOnDisk(s, 'a');
    listMismatch(s, 'a');
    t.strictSame(await named(), ['a'], 'without an agent');

    if (end === 'deletion') {
      s.mount.unlink('a');
    } else if (end === 'rewrite') {
      await s.mount.truncate('a', 0);
    } else {
      await s.once();
      t.ok(s.mount.find('a').xattrs.has(CONFLICT), 'a single run makes it a conflict');
      t.strictSame(await named(), ['a']);
      await s.with((ctx) => resolveConflict(ctx, new StageService(ctx), ino, end));
    }
    t.strictSame(await named(), []);
  });
}

await t.test('an agent verifies each mismatch promptly, and once', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  const { volume, reads } = countingReads(s, 'a');
  startAgent(s, volume);
  await s.clock.advance(MINUTE_MS);
  // The device has returned wrong bytes only for a moment.
  listMismatch(s, 'a');
  await s.clock.advance(15_000);
  t.equal(reads.bytes, 5000);
  await s.clock.advance(MINUTE_MS);
  t.equal(reads.bytes, 5000);
});

await t.test('an agent has the mount check a good file again, ever less often', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  const minutes: number[] = [];
  let minute = 0;
  startAgent(s, patched(s, 'a', (file) => {
    file.dropCache = () => Promise.resolve(void minutes.push(minute));
  }));
  await s.clock.advance(MINUTE_MS);
  listMismatch(s, 'a');
  for (; minute < 6; minute++) await s.clock.advance(MINUTE_MS);
  t.strictSame(minutes, [0, 0, 1, 3], 'the verification, and three checks');
});

await t.test('only --keep disk ends the conflict of a file that is also unverified', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  corruptOnDisk(s, 'a');
  const { ino, dataVersion } = s.mount.find('a');
  s.mount.setXattr('a', UNVERIFIED, `{"version":"${dataVersion}"}`);
  await verifyFile(s, 'a');
  await t.rejects(s.with((ctx) => resolveConflict(ctx, new StageService(ctx), ino, 'copy')),
    /unverified.*resolve --to FILE/);
  const saved = await s.with(async (ctx) => {
    await using file = await ctx.volume.open(ino) as Inode;
    const pieces: Buffer[] = [];
    await readArchived(ctx, new StageService(ctx), await keptRecord(ctx, file),
      (bytes) => Promise.resolve(void pieces.push(Buffer.from(bytes))));
    return Buffer.concat(pieces);
  });
  t.strictSame(saved, bytesOf('a'), 'that advice works');

  await s.with((ctx) => resolveConflict(ctx, new StageService(ctx), ino, 'disk'));
  t.equal((await verifyFile(s, 'a')).outcome, 'good');
});
