/** The view's files in archives that an agent writes, purges and repacks meanwhile. */
import t from 'tap';
import type { Test } from 'tap';
import { ledgerPath } from '../../../host/archiver/state/ledger.js';
import { writeMarks } from '../../../host/archiver/state/purge_marks.js';
import { KEYS } from '../codec_rig.js';
import { OTHER, SECRET, fill, holders, purged, restored, runAfter } from '../purge_scene.js';
import { archive, rebuildIn, takeover } from '../restore/site.js';
import { ONE, ON_DEMAND, Scene, TWO, bytesOf } from '../scene.js';
import { Reader, numbered, watch } from './contents_rig.js';

const KIB = 1024;
const PIECE = 16 * KIB;
const LARGE = numbered(64 * PIECE + 100);
const PURGED = 'open ENODATA: it was purged';

/** `large` is one segment with piece hashes. */
async function withLargeFile(t: Test, policy = ONE): Promise<{ s: Scene; r: Reader }> {
  const s = await Scene.start(policy + ON_DEMAND);
  s.tuning = { pieceBytes: PIECE, segmentBytes: 2 << 20 };
  await s.mount.write('large', LARGE);
  await s.write('small');
  await archive(s);
  return { s, r: await Reader.ofScene(t, s) };
}

/** Each request for data takes 100 ms. */
function delayReads(s: Scene): void {
  s.near.onStep = async ({ op, key, phase }) => {
    if (op === 'get' && phase === 'begin' && key.startsWith('c/')) await s.clock.sleep(100);
  };
}

t.test('a large file costs the pieces that are read', async (t) => {
  const { s, r } = await withLargeFile(t);
  const seen = watch(s.near);
  const file = await r.open('large');
  const offset = 40 * PIECE + 5;
  t.strictSame(await r.read(file, offset, 100), LARGE.subarray(offset, offset + 100));
  t.equal(seen.bytes, PIECE);

  t.ok((await r.readAll(file, 5000)).equals(LARGE));
  t.equal(seen.bytes, LARGE.length, 'no piece is read twice');
});

t.test('a sequential read keeps all slots busy, and another file waits for one turn', async (t) => {
  const { s, r } = await withLargeFile(t);
  delayReads(s);
  const startMs = s.clock.monotonicMs();
  const reading = r.readingAll(await r.open('large'), PIECE);
  await s.clock.advance(650);

  const smallMs = s.clock.monotonicMs();
  t.equal(await r.cat('small'), bytesOf('small').toString());
  t.ok(s.clock.monotonicMs() - smallMs <= 200);

  t.ok((await s.clock.until(reading)).equals(LARGE));
  t.ok(s.clock.monotonicMs() - startMs <= 2000, '66 requests in four slots');
});

t.test('a file that is larger than the cache is downloaded once for each pass', async (t) => {
  const { s, r } = await withLargeFile(t);
  r.limitCache(32 * PIECE);
  const seen = watch(s.near);
  delayReads(s);

  for (const passes of [1, 2]) {
    t.ok((await r.readAll(await r.open('large'), PIECE / 4)).equals(LARGE));
    t.equal(seen.bytes, passes * LARGE.length);
  }
});

t.test('more readers than the cache has pieces download each piece once', async (t) => {
  const { s, r } = await withLargeFile(t);
  r.limitCache(32 * PIECE);
  const seen = watch(s.near);
  delayReads(s);

  const readPiece = async (index: number): Promise<Buffer> => {
    const file = await r.opening('large');
    const chunks: Buffer[] = [];
    for (let offset = index * PIECE; chunks.length < 3; offset += KIB) {
      chunks.push(await r.contents.read(file, offset, KIB));
    }
    return Buffer.concat(chunks);
  };
  const indexes = Array.from({ length: 64 }, (_, i) => i);
  const results = await s.clock.until(Promise.all(indexes.map(readPiece)));
  t.ok(results.every((bytes, i) => bytes.equals(LARGE.subarray(i * PIECE, i * PIECE + 3 * KIB))));
  t.equal(seen.bytes, 64 * PIECE);
});

t.test('a corrupt piece fails alone', async (t) => {
  const { s, r } = await withLargeFile(t);
  for (const key of s.containers()) {
    const at = s.near.objects.get(key)?.bytes.indexOf(LARGE.subarray(9 * PIECE, 10 * PIECE)) ?? -1;
    if (at >= 0) s.near.corrupt(key, at + 7);
  }

  const file = await r.open('large');
  t.ok((await r.read(file, 0, 9 * PIECE)).equals(LARGE.subarray(0, 9 * PIECE)));
  await t.rejects(r.read(file, 9 * PIECE - 1, 2), { errno: 'EIO', message: /wrong SHA-256/ });
  t.ok((await r.read(file, 10 * PIECE, LARGE.length)).equals(LARGE.subarray(10 * PIECE)));
});

t.test('stored pieces that are too large for memory are cut again', async (t) => {
  const { s } = await withLargeFile(t);
  s.tuning = { ...s.tuning, pieceBytes: PIECE / 4, smallBytes: KIB };
  const r = await Reader.ofScene(t, s);
  const seen = watch(s.near);

  const file = await r.open('large');
  t.ok((await r.read(file, PIECE, 10)).equals(LARGE.subarray(PIECE, PIECE + 10)));
  t.equal(seen.bytes, PIECE + PIECE / 4);
  t.ok((await r.readAll(file)).equals(LARGE));
});

t.test('an encrypted and compressed target is read in pieces', async (t) => {
  const codec = `/n, compress: gzip, identity: /id, recipients: 1, encrypt: [${KEYS[0].recipient}]`;
  const { r } = await withLargeFile(t, ONE.replace('/n', codec));
  t.ok((await r.bytes('large')).equals(LARGE));
  t.ok((await r.bytes('small')).equals(bytesOf('small')));
});

t.test('a purge closes a cached file, and its open neighbour outlasts the repack', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  const atMs = await fill(s);
  const r = await Reader.ofScene(t, s);
  t.equal(await r.cat('x', atMs), SECRET.toString());
  const neighbour = await r.open(OTHER.path, atMs);
  const before = s.containers();

  s.mount.unlink('x');
  await purged(s);
  t.notOk(s.containers().some((key) => before.includes(key)));
  t.ok((await r.readAll(neighbour)).equals(OTHER.bytes));
  t.equal(await r.cat('x', atMs), PURGED);
});

for (const layout of ['shared', 'own', 'merged']) {
  t.test(`a purge takes 5 s although a replica has the bytes: ${layout} container`, async (t) => {
    const s = await Scene.start(TWO + ON_DEMAND);
    s.tuning = { mergeCount: 2 };
    await s.mount.write('x', SECRET);
    if (layout !== 'shared') await archive(s);
    await s.mount.write(OTHER.path, OTHER.bytes);
    const atMs = await archive(s);
    if (layout === 'merged') await runAfter(s, 1, 1);

    const r = await Reader.ofScene(t, s);
    t.equal(await r.cat('x', atMs), SECRET.toString());
    s.mount.unlink('x');
    s.far.failing = 'down';
    await purged(s);
    s.far.failing = null;
    await s.clock.advance(5000);

    t.ok((await holders(s)).includes('far'));
    t.equal(await r.cat('x', atMs), PURGED);
    t.equal(await restored(s, 'x', atMs), undefined, 'as for restore');
    t.equal(await r.cat(OTHER.path, atMs), OTHER.bytes.toString());
  });
}

t.test('a purge in a rebuilt volume applies to the times before the rebuild', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  const atMs = await fill(s, 'a', 'b');
  const path = ledgerPath(BigInt(/\d+/.exec(s.containers()[0] ?? '')?.[0] ?? 0));
  const { ino } = s.mount.find(path);
  const { mount } = await rebuildIn(s);
  t.not(mount.find(path).ino, ino);

  Object.assign(s, { cluster: mount.cluster, mount });
  await takeover(s, mount.volume(), true);
  await archive(s);
  mount.unlink('x');
  s.far.failing = 'down';
  await purged(s);
  s.far.failing = null;

  const r = await Reader.ofScene(t, s);
  t.strictSame(await holders(s), ['far']);
  t.equal(await r.cat('x', atMs), PURGED);
  t.equal(await r.cat('a', atMs), bytesOf('a').toString());
});

t.test('a purge mark does not apply to a file that exists after it', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  const atMs = await fill(s);
  const path = ledgerPath(BigInt(/\d+/.exec(s.containers()[0] ?? '')?.[0] ?? 0));
  const at = s.near.objects.get(s.containers()[0] ?? '')?.bytes.indexOf(SECRET) ?? 0;
  await s.with(async (ctx) => {
    await using ledger = await ctx.volume.openPath(path);
    if (ledger !== null) await writeMarks(ledger, [at], ctx.now());
  });
  const laterMs = await archive(s);
  await s.write('new');
  await archive(s);

  const r = await Reader.ofScene(t, s);
  t.equal(await r.cat('x', atMs), PURGED);
  t.equal(await r.cat('x', laterMs), SECRET.toString());
});

t.test('no tape is loaded, even if the other copy is lost under an open file', async (t) => {
  const { s, tape } = await Scene.withTape(`${ON_DEMAND}targets: {near: {folder: /n}, `
    + 'far: {command: /tape, sequential: true}}\n'
    + 'rules: [{match: "**/taped", copies: [far]}, {copies: [far, near]}]\n');
  await s.write('taped', 'both', 'lost');
  await archive(s);
  const r = await Reader.ofScene(t, s);
  const seen = watch(tape);

  t.match(await r.cat('taped'), /^open ENOMEDIUM: .*sequential target far; use .*restore/);
  t.equal(await r.cat('both'), bytesOf('both').toString());
  const lost = await r.open('lost');
  for (const key of s.containers()) s.near.objects.delete(key);
  await t.rejects(r.readAll(lost), { errno: 'ENOMEDIUM', message: /sequential target far/ });
  t.strictSame([seen.ops, seen.gets], [[], 0]);
});

t.test('a read outlasts a short outage of the only target beside a tape', async (t) => {
  const { s } = await Scene.withTape(
    `${ON_DEMAND}targets: {near: {folder: /n}, far: {command: /tape, sequential: true}}\n`);
  await s.write('a');
  await archive(s);
  const r = await Reader.ofScene(t, s);
  const opened = await r.open('a');

  s.near.failing = 'down';
  s.clock.after(10_000, () => { s.near.failing = null; });
  t.strictSame(await r.readAll(opened), bytesOf('a'));
});

for (const isCold of [true, false]) {
  const when = isCold ? 'on a cold target' : 'after a lifecycle rule';
  t.test(`nothing is thawed ${when}`, async (t) => {
    const s = await Scene.start(ONE.replaceAll('near', 'far') + ON_DEMAND, isCold);
    await s.write('a', 'b');
    await archive(s);
    const r = await Reader.ofScene(t, s);
    const seen = watch(s.far);
    const turn = (state: 'warm' | 'cold'): void => {
      for (const key of s.containers(s.far)) Object.assign(s.far.objects.get(key) ?? {}, { state });
    };

    turn('warm');
    t.equal(await r.cat('a'), bytesOf('a').toString(), 'a thawed copy is read');
    const opened = await r.open('b');
    turn('cold');
    await t.rejects(r.readAll(opened), { errno: 'ENOMEDIUM', message: /cold storage/ });
    t.match(await r.cat('a'), /^open ENOMEDIUM: target far: c\/.* is in cold storage/);
    t.notOk(seen.ops.includes('thaw'));
  });
}
