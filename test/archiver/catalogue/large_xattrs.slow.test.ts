/** Users choose the size of xattrs, so parts and journal batches are bounded by bytes. */
import t from 'tap';
import { PART_LIMITS } from '../../../host/archiver/catalogue/collector.js';
import { listBatches, loadBatches } from '../../../host/archiver/catalogue/journal.js';
import { Part, parsePartKey } from '../../../host/archiver/catalogue/part.js';
import { copyNow } from '../../../host/archiver/copy/copy_now.js';
import { DAY_MS, MINUTE_MS } from '../../../host/archiver/tuning.js';
import { ONE, ON_DEMAND, Scene } from '../scene.js';
import { namespaceOf, snapshotOf } from './oracle.js';

const NAMES = Array.from({ length: 120 }, (_, nr) => `f${nr}`);
const VALUE = 'x'.repeat(5000);
const TEXT_BYTES = 50_000;
/** The limit, the reserves of a base, of recent changes and of the journal, and a line each. */
const PART_TEXT_BYTES_MAX = 2 * TEXT_BYTES + 4 * VALUE.length;

async function start(): Promise<Scene> {
  const s = await Scene.start(ONE + ON_DEMAND);
  const effects = s.effects.bind(s);
  s.effects = (volume) => ({ ...effects(volume), catalogue: { limits: { textBytes: TEXT_BYTES } } });
  s.tuning = { callInodes: 1 };
  await s.once();
  await s.write(...NAMES);
  return s;
}

function setAll(s: Scene, xattr: string): void {
  for (const name of NAMES) s.mount.setXattr(name, xattr, VALUE);
}

async function copyAll(s: Scene): Promise<void> {
  s.cluster.commitAll();
  await s.with((ctx) => copyNow(ctx, NAMES.map((name) => s.mount.find(name).ino)));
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

/** The paths whose lines have the xattr. */
async function cataloguedWith(s: Scene, xattr: string): Promise<string[]> {
  const found = await namespaceOf(await snapshotOf([s.near], await archiveIdOf(s)));
  return [...found.values()].filter(({ inode }) =>
    inode.xattrs.some(({ name, value }) => String(name) === xattr && String(value) === VALUE))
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

  const archive = await archiveIdOf(s);
  const archived = new Set<number>();
  for (const { timeMs } of (await s.with((ctx) => ctx.catalogue.list())).parts) {
    const found = await namespaceOf(await snapshotOf([s.near], archive, timeMs));
    for (const ino of found.keys()) archived.add(ino);
  }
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
