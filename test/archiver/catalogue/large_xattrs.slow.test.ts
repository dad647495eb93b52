/** Users choose the size of xattrs, so parts and journal batches are bounded by bytes. */
import t from 'tap';
import { PART_LIMITS } from '../../../host/archiver/catalogue/collector.js';
import { listBatches, loadBatches } from '../../../host/archiver/catalogue/journal.js';
import { Part, parsePartKey } from '../../../host/archiver/catalogue/part.js';
import { copyNow } from '../../../host/archiver/copy/copy_now.js';
import { DAY_MS, MINUTE_MS } from '../../../host/archiver/tuning.js';
import { errnoError } from '../../../host/observe/errors.js';
import { ONE, ON_DEMAND, Scene } from '../scene.js';
import type { SimVolume } from '../sim_volume.js';
import { namespaceOf, snapshotOf } from './oracle.js';

const NAMES = Array.from({ length: 120 }, (_, nr) => `f${nr}`);
const VALUE = 'x'.repeat(5000);
const TEXT_BYTES = 50_000;
/** The limit, the reserves of a base, of recent changes and of the journal, and a line each. */
const PART_TEXT_BYTES_MAX = 2 * TEXT_BYTES + 4 * VALUE.length;
/** With the directories that are read together. */
const WITH_DIRECTORIES_BYTES_MAX = PART_TEXT_BYTES_MAX + 16 * VALUE.length;
const NESTED = NAMES.map((name) => `${name}.d/file`);

async function start(wholeDirectoriesBytes = Infinity): Promise<Scene> {
  const s = await Scene.start(ONE + ON_DEMAND);
  const effects = s.effects.bind(s);
  const limits = { textBytes: TEXT_BYTES, wholeDirectoriesBytes };
  s.effects = (volume) => ({ ...effects(volume), catalogue: { limits } });
  s.tuning = { callInodes: 1 };
  await s.once();
  await s.write(...NAMES);
  return s;
}

function setAll(s: Scene, xattr: string): void {
  for (const name of NAMES) s.mount.setXattr(name, xattr, VALUE);
}

async function copyAll(s: Scene, paths = NAMES): Promise<void> {
  s.cluster.commitAll();
  await s.with((ctx) => copyNow(ctx, paths.map((path) => s.mount.find(path).ino)));
}

async function writeParts(s: Scene, volume?: SimVolume): Promise<void> {
  s.cluster.commitAll();
  await s.with((ctx) => ctx.catalogue.write({ drain: true }), volume);
}

function makeLargeDirectory(s: Scene, path: string): void {
  s.mount.mkdir(path);
  s.mount.setXattr(path, 'user.large', VALUE);
}

/** The catalogue has the directories of `NESTED`, which do not have their files yet. */
async function startWithDirectories(): Promise<Scene> {
  const s = await start();
  for (const name of NAMES) makeLargeDirectory(s, `${name}.d`);
  await writeParts(s);
  return s;
}

const archiveIdOf = async (s: Scene): Promise<string> =>
  (await s.with((ctx) => ctx.catalogue.list())).archive;

async function largestPartTextBytes(s: Scene): Promise<number> {
  const archive = await archiveIdOf(s);
  return Math.max(...[...s.near.objects].map(([key, { bytes }]) => {
    const id = parsePartKey(key)?.id;
    return id === undefined ? 0 : [...new Part(bytes, archive, id).batches()].flat().join().length;
  }));
}

async function inosOfAllTimes(s: Scene): Promise<Set<number>> {
  const archive = await archiveIdOf(s);
  const archived = new Set<number>();
  for (const { timeMs } of (await s.with((ctx) => ctx.catalogue.list())).parts) {
    const found = await namespaceOf(await snapshotOf([s.near], archive, timeMs));
    for (const ino of found.keys()) archived.add(ino);
  }
  return archived;
}

async function cataloguedFiles(s: Scene): Promise<string[]> {
  const found = await namespaceOf(await snapshotOf([s.near], await archiveIdOf(s)));
  return [...found.values()].flatMap(({ paths }) => paths).filter((path) => path.endsWith('/file'));
}

/** The paths whose lines have the xattr. */
async function cataloguedWith(s: Scene, xattr: string, wanted = VALUE): Promise<string[]> {
  const found = await namespaceOf(await snapshotOf([s.near], await archiveIdOf(s)));
  return [...found.values()].filter(({ inode }) =>
    inode.xattrs.some(({ name, value }) => String(name) === xattr && String(value) === wanted))
    .flatMap(({ paths }) => paths).sort();
}

void t.test('the files of one container, and a new base, take several parts', async (t) => {
  const s = await start();
  setAll(s, 'user.large');
  t.strictSame(await s.once(), []);
  t.equal(s.containers().length, 1);
  t.strictSame(await cataloguedWith(s, 'user.large'), NAMES.toSorted());
  t.strictSame(await s.with((ctx) => listBatches(ctx.volume)), [], 'the journal is empty');

  const { base } = await s.with((ctx) => ctx.catalogue.state());
  await s.clock.advance(8 * DAY_MS);
  await s.once();
  t.not((await s.with((ctx) => ctx.catalogue.state())).base, base);
  t.strictSame(await cataloguedWith(s, 'user.large'), NAMES.toSorted());
  t.ok(await largestPartTextBytes(s) <= PART_TEXT_BYTES_MAX);
});

void t.test('a batch that takes several parts keeps its deleted files', async (t) => {
  const s = await start();
  await copyAll(s);
  const deleted = ['f0', 'f50', 'f99'];
  await s.clock.advance(MINUTE_MS);
  setAll(s, 'user.large');
  const inos = deleted.map((name) => Number(s.mount.find(name).ino));
  for (const name of deleted) s.mount.unlink(name);
  t.strictSame(await s.once(), []);

  const archived = await inosOfAllTimes(s);
  t.strictSame(inos.filter((ino) => archived.has(ino)), inos, 'an interim part has each');
  t.strictSame(await cataloguedWith(s, 'user.large'),
    NAMES.filter((name) => !deleted.includes(name)).sort());
  t.ok(await largestPartTextBytes(s) <= PART_TEXT_BYTES_MAX + TEXT_BYTES, 'with the successors');
});

void t.test('large ACLs, which every journal line keeps, end a container', async (t) => {
  const s = await start();
  setAll(s, 'system.posix_acl_access');
  await copyAll(s);
  t.strictSame(s.copied(...NAMES), NAMES);

  const { batches } = await s.with((ctx) => loadBatches(ctx.volume, PART_LIMITS, ctx.now()));
  const texts = batches.map(({ lines }) => lines.map(({ text }) => text));
  t.equal(texts.flat().length, NAMES.length);
  t.ok(Math.max(...texts.map((lines) => lines.join().length)) <= 3 * TEXT_BYTES);
});

void t.test('the directories of a page of files take several parts', async (t) => {
  const s = await startWithDirectories();
  await s.write(...NESTED);
  await writeParts(s);

  // Pages grow while the files have short lines.
  for (const name of NAMES.slice(0, 48)) s.mount.setXattr(name, 'user.small', 'x');
  s.cluster.commitAll();
  for (const path of NESTED) s.mount.setXattr(path, 'user.small', 'x');
  await writeParts(s);
  t.equal((await cataloguedWith(s, 'user.small', 'x')).length, 48 + NESTED.length);
  t.ok(await largestPartTextBytes(s) <= WITH_DIRECTORIES_BYTES_MAX);
});

void t.test('the directories of files that have left one take several parts', async (t) => {
  const s = await startWithDirectories();
  for (const name of NAMES) s.mount.rename(name, `${name}.d/file`);
  await writeParts(s);
  t.strictSame((await cataloguedFiles(s)).sort(), NESTED.toSorted());
  t.ok(await largestPartTextBytes(s) <= 2 * WITH_DIRECTORIES_BYTES_MAX, 'with the removals');
});

void t.test('the directories of deleted files in the journal take several parts', async (t) => {
  const s = await startWithDirectories();
  await s.write(...NESTED);
  const inos = NESTED.map((path) => Number(s.mount.find(path).ino));
  await copyAll(s, NESTED);
  await s.clock.advance(MINUTE_MS);
  for (const path of NESTED) s.mount.unlink(path);
  await writeParts(s);

  const archived = await inosOfAllTimes(s);
  t.strictSame(inos.filter((ino) => archived.has(ino)), inos, 'an interim part has each');
  t.strictSame(await s.with((ctx) => listBatches(ctx.volume)), [], 'the journal is empty');
  t.ok(await largestPartTextBytes(s) <= 2 * WITH_DIRECTORIES_BYTES_MAX);
});

void t.test('files that can be read again take several parts', async (t) => {
  const s = await start();
  setAll(s, 'user.large');
  const inos = new Set(NAMES.map((name) => s.mount.find(name).ino));
  const volume = s.mount.volume();
  const open = volume.open.bind(volume);
  if (volume.batch !== null) volume.batch.refuses = (ino) => inos.has(ino);
  volume.open = (ino) => (inos.has(ino) ? Promise.reject(errnoError('EIO')) : open(ino));
  await writeParts(s, volume);
  const failed = async (): Promise<number> =>
    (await s.with((ctx) => ctx.catalogue.status())).failed.length;
  t.equal(await failed(), NAMES.length);

  await s.with((ctx) => ctx.catalogue.write());
  t.equal(await failed(), NAMES.length - (await cataloguedWith(s, 'user.large')).length,
    'those without a line still count as failed');
  await writeParts(s);
  t.equal(await failed(), 0);
  t.strictSame(await cataloguedWith(s, 'user.large'), NAMES.toSorted());
  t.ok(await largestPartTextBytes(s) <= PART_TEXT_BYTES_MAX);
});

void t.test('ancestors that no part has room for get incomplete lines', async (t) => {
  const s = await start(2 * TEXT_BYTES);
  const dirs = Array.from({ length: 60 }, (_, depth) => `${'d/'.repeat(depth)}d`);
  for (const dir of dirs) makeLargeDirectory(s, dir);
  const path = `${dirs.at(-1)}/file`;
  await s.write(path);
  await writeParts(s);

  const { incomplete } = await s.with((ctx) => ctx.catalogue.status());
  t.equal(incomplete.length, dirs.length - (await cataloguedWith(s, 'user.large')).length);
  t.strictSame(await cataloguedFiles(s), [path]);
  t.ok(await largestPartTextBytes(s) <= WITH_DIRECTORIES_BYTES_MAX);
});
