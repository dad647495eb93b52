/**
 * `recall: range` and read-ahead, as docs/archiver.md promises them. Sizes are 1/64 of the real
 * ones: a piece has 64 KiB, so that "at most 16 MiB per place" means four pieces.
 */
import { createHash } from 'node:crypto';
import t from 'tap';
import { FileCommands } from '../../host/archiver.js';
import { resolveConflict } from '../../host/archiver/commands/resolve.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { PIECES } from '../../host/archiver/state/ledger.js';
import { markFailed } from '../../host/archiver/store/inspect.js';
import { MINUTE_MS } from '../../host/archiver/tuning.js';
import { errnoOf } from '../lib/server.js';
import { KEYS } from './codec_rig.js';
import type { MemoryTarget } from './memory_target.js';
import { rebuildIn, restoreIn } from './restore/site.js';
import { ONE, ON_DEMAND, Scene, TAPE, TWO } from './scene.js';
import { corruptBlock, patched, release, stage, startAgent, verifyFile } from './scene_steps.js';
import type { SimMount } from './sim_cluster.js';
import { contentsOf, countBlocks } from './sim_cluster.js';

const PIECE = 65_536;
const PLACE_BYTES_MAX = 4 * PIECE;
const SEGMENT = 64 * PIECE;
const SIZE = 2 * SEGMENT + 5 * PIECE + 100;
const DATA = createHash('shake256', { outputLength: SIZE }).update('range').digest();
const RANGE = `${ON_DEMAND}recall: range\n`;
const TUNING = { pieceBytes: PIECE, segmentBytes: SEGMENT, smallBytes: PIECE / 4 };
const LATENCY_MS = 40;

const onlineBytes = (mount: SimMount, path = 'a') => 4096 * countBlocks(mount.find(path), 'online');

/** The lengths of the requests for file data from now on. */
function requestsOf(s: Scene, target: MemoryTarget = s.near): number[] {
  const get = target.get.bind(target);
  const lengths: number[] = [];
  target.get = async function* (key, range) {
    if (key.startsWith('c/')) lengths.push(range?.length ?? Infinity);
    await s.clock.sleep(LATENCY_MS);
    yield* get(key, range);
  };
  return lengths;
}

const sum = (numbers: number[]) => numbers.reduce((a, b) => a + b, 0);

async function released(s: Scene, files: Record<string, Buffer> = { a: DATA }): Promise<Scene> {
  s.tuning = TUNING;
  for (const [path, bytes] of Object.entries(files)) await s.mount.write(path, bytes);
  await s.once();

  const named = Object.keys(files).map((path) => ({ path, ino: s.mount.find(path).ino }));
  await s.with((ctx) => FileCommands.run(ctx, (commands) => commands.release(named, () => {})));
  s.cluster.commitAll();
  return s;
}

const start = async (policy = ONE + RANGE, files?: Record<string, Buffer>) =>
  released(await Scene.start(policy), files);

async function readAt(s: Scene, offset: number, length: number, mount = s.mount): Promise<void> {
  const bytes = await s.clock.until(mount.read('a', offset, length), 10 * MINUTE_MS);
  if (!bytes.equals(DATA.subarray(offset, offset + length))) throw new Error(`bad at ${offset}`);
}

async function cat(s: Scene, end = SIZE): Promise<void> {
  for (let at = 0; at < end; at += PIECE / 2) await readAt(s, at, PIECE / 2);
}

function corrupt(s: Scene, target: MemoryTarget, offset: number): void {
  for (const key of s.containers(target)) {
    const at = target.objects.get(key)?.bytes.indexOf(DATA.subarray(offset, offset + 64)) ?? -1;
    if (at >= 0) target.corrupt(key, at);
  }
}

function removeHashes(s: Scene): void {
  for (const { xattrs } of s.cluster.nodes.values()) {
    for (const name of xattrs.keys()) if (name.startsWith(PIECES)) xattrs.delete(name);
  }
}

const encoded = (keys: string) => ONE.replace('/n}', `/n, ${keys}}`);
const ENCODINGS = {
  plain: ONE,
  compressed: encoded('compress: gzip'),
  encrypted: encoded(`identity: /id, encrypt: [${KEYS[0].recipient}, ${KEYS[1].recipient}]`),
};

for (const [name, policy] of Object.entries(ENCODINGS)) {
  void t.test(`a header, a trailer and slices fetch little: ${name}`, async (t) => {
    const s = await start(policy + RANGE);
    s.agent();

    const places = [12_288, SIZE - 1000, 20 * PIECE - 10, SEGMENT - 10, SEGMENT + 30 * PIECE];
    for (const offset of places) {
      const before = onlineBytes(s.mount);
      await readAt(s, offset, 1000);
      await s.clock.advance(MINUTE_MS);
      t.ok(onlineBytes(s.mount) - before <= PLACE_BYTES_MAX, `at ${offset}`);
    }

    await cat(s);
    t.ok(contentsOf(s.mount.find('a')).equals(DATA));
  });
}

void t.test('a sequential reader gets large requests, and no byte twice', async (t) => {
  const s = await start();
  const requests = requestsOf(s);
  s.agent();

  await cat(s);
  t.equal(sum(requests), SIZE);
  t.ok(requests.length <= SIZE / PIECE / 3, `${requests.length} requests`);
});

void t.test('read-ahead stops with its reader', async (t) => {
  const s = await start();
  s.agent();

  await cat(s, 20 * PIECE);
  await s.clock.advance(MINUTE_MS);
  t.ok(onlineBytes(s.mount) > 20 * PIECE && onlineBytes(s.mount) <= 40 * PIECE);
});

void t.test('without the key, a short read stages the whole file', async (t) => {
  const s = await start(ONE + ON_DEMAND);
  s.agent();

  await readAt(s, 0, 1);
  await s.clock.advance(MINUTE_MS);
  t.strictSame(s.offline('a'), []);
});

void t.test('tape and cold storage fetch the whole file', async (t) => {
  const { s: tape } = await Scene.withTape(TAPE + RANGE);
  const cold = await Scene.start(`targets: {far: {folder: /f}}\n${RANGE}`, true);

  for (const s of [tape, cold]) {
    await released(s);
    t.strictSame(s.offline('a'), ['a']);
    s.agent();

    const thaw = (): void => { s.far.finishThaws(); s.clock.after(1000, thaw); };
    thaw();
    await readAt(s, 0, 1);
    await s.clock.advance(30 * MINUTE_MS);
    t.ok(onlineBytes(s.mount) >= SEGMENT);
  }
  t.strictSame(tape.offline('a'), []);
});

void t.test('a corrupt piece comes from the other copy, or fails only its readers', async (t) => {
  const s = await start(TWO + RANGE);
  corrupt(s, s.near, 10 * PIECE);
  for (const target of [s.near, s.far]) corrupt(s, target, 30 * PIECE);
  s.agent();

  await cat(s, 30 * PIECE);
  t.equal(await errnoOf(readAt(s, 30 * PIECE + 8192, 10)), 'EIO');
  await readAt(s, 31 * PIECE, PIECE);
});

void t.test('an older copy is staged whole, and then has hashes', async (t) => {
  const s = await Scene.start(ONE + RANGE);
  s.tuning = { ...TUNING, pieceBytes: SEGMENT };
  await s.mount.write('a', DATA);
  await s.once();
  await release(s, 'a');

  s.tuning = TUNING;
  const agent = s.agent();
  await readAt(s, 0, 1);
  await s.clock.advance(MINUTE_MS);
  t.strictSame(s.offline('a'), []);

  await s.once();
  t.match(await release(s, 'a', agent), { outcome: 'released' });
  await readAt(s, SEGMENT + PIECE, 1);
  await s.clock.advance(MINUTE_MS);
  t.equal(onlineBytes(s.mount), PIECE);
});

void t.test('a rebuilt volume reads ranges', async (t) => {
  const s = await start();
  const { mount } = await rebuildIn(s);
  s.agent(mount);

  await readAt(s, SEGMENT + PIECE, 1, mount);
  await s.clock.advance(MINUTE_MS);
  t.equal(onlineBytes(mount), PIECE);
});

void t.test('a reader gets its range while the agent hashes another', async (t) => {
  const s = await start();
  let reading: Promise<void> | undefined;
  const volume = patched(s, 'a', (file) => {
    const readInto = file.readInto.bind(file);
    file.readInto = async (buffer, offset) => {
      await (reading ??= s.mount.read('a', 30 * PIECE, 1).then(() => undefined));
      return readInto(buffer, offset);
    };
  });
  await s.setPolicy(`${ONE}${RANGE}release: {idle: 5m}\n`);
  const requests = requestsOf(s);
  startAgent(s, volume);

  await readAt(s, 0, 1);
  await s.clock.advance(30 * MINUTE_MS);
  t.ok(reading !== undefined, 'the file was hashed');
  t.strictSame(requests, [PIECE, PIECE]);
});

void t.test('a range read during the stage of its segment wastes nothing', async (t) => {
  const s = await start();
  s.agent();
  const get = s.near.get.bind(s.near);
  s.near.get = async function* (key, range) {
    if (range?.length === SEGMENT) await s.mount.read('a', 10 * PIECE, 1);
    yield* get(key, range);
  };

  t.equal(await stage(s, 'a'), 'done');
  t.ok(s.offline('a').length === 0 && contentsOf(s.mount.find('a')).equals(DATA));
});

void t.test('without the key, a short read also makes room for the whole file', async (t) => {
  const s = await start(ONE + ON_DEMAND, { a: DATA.subarray(0, 20 * PIECE) });
  await s.mount.write('idle', DATA.subarray(0, 70 * PIECE));
  await s.once();
  s.cluster.capacityBytes = 88 * PIECE;
  s.agent();

  await readAt(s, 0, 1);
  await s.clock.advance(MINUTE_MS);
  t.strictSame(s.offline('a'), []);
});

void t.test('a repair that has no room evicts no file that is in use', async (t) => {
  const s = await start(ONE.replace('[{', '[{match: fixed, copies: []}, {') + RANGE);
  corrupt(s, s.near, 10 * PIECE);
  await s.mount.write('work', DATA.subarray(0, 10 * PIECE));
  // The file fits the device, but not the free space.
  await s.mount.write('fixed', Buffer.alloc(100 * PIECE));
  s.cluster.capacityBytes = 150 * PIECE;
  s.agent();

  t.equal(await errnoOf(readAt(s, 10 * PIECE, 1)), 'EIO');
  await s.clock.advance(30 * MINUTE_MS);
  t.strictSame([s.copied('work'), s.offline('work')], [['work'], []]);
});

async function partlyOnline(): Promise<Scene> {
  const s = await start();
  s.agent();
  for (const offset of [0, 9 * PIECE - 1, SIZE - 2]) await readAt(s, offset, 2);
  await s.clock.advance(20 * MINUTE_MS);
  return s;
}

void t.test('a partly online file is released and staged without waste', async (t) => {
  const s = await partlyOnline();
  const requests = requestsOf(s);
  t.match(await release(s, 'a'), { outcome: 'released' });
  t.strictSame([onlineBytes(s.mount), requests], [0, []]);

  await readAt(s, 9 * PIECE, 1);
  await stage(s, 'a');
  t.ok(contentsOf(s.mount.find('a')).equals(DATA));
  t.strictSame([sum(requests), requests.length], [SIZE, 5]);
});

void t.test('a partly online file is verified, written and restored', async (t) => {
  const s = await partlyOnline();
  t.match(await verifyFile(s, 'a'), { outcome: 'good' });
  const atMs = s.clock.now().sec * 1000;

  await s.clock.until(s.mount.write('a', Buffer.from('new'), 50 * PIECE), 10 * MINUTE_MS);
  const written = Buffer.from(DATA);
  written.write('new', 50 * PIECE);
  t.ok(contentsOf(s.mount.find('a')).equals(written));

  t.match(await restoreIn(s, 'a', { atMs, overwrite: true }), { status: 0 });
  t.ok((await s.read('a')).equals(DATA));

  const corrupted = await partlyOnline();
  corruptBlock(corrupted, 'a', 9 * PIECE / 4096);
  t.match(await verifyFile(corrupted, 'a'), { outcome: 'conflict' });
});

void t.test('restore compares the online pieces of a partly online file', async (t) => {
  const s = await partlyOnline();
  const before = onlineBytes(s.mount);
  t.match(await restoreIn(s, 'a', { overwrite: true }), { status: 0 });
  t.equal(onlineBytes(s.mount), before, 'an intact file stays as it is');

  corruptBlock(s, 'a', 9 * PIECE / 4096);
  t.match(await restoreIn(s, 'a', { overwrite: true }), { status: 0 });
  t.ok((await s.read('a')).equals(DATA), 'a corrupt one is replaced');
});

void t.test('a partly online file whose hashes are lost is still read and released', async (t) => {
  const s = await partlyOnline();
  removeHashes(s);
  await readAt(s, 30 * PIECE, 10);
  await s.clock.advance(20 * MINUTE_MS);
  t.match(await release(s, 'a'), { outcome: 'released' });
  await cat(s);
});

for (const policy of [RANGE, ON_DEMAND]) {
  void t.test(`a file is streamed through a smaller device: ${policy === RANGE}`, async (t) => {
    const s = await start(ONE + policy);
    s.cluster.capacityBytes = SEGMENT / 2;
    const requests = requestsOf(s);
    s.agent();

    await cat(s);
    t.ok(sum(requests) <= 1.1 * SIZE, `${sum(requests) / SIZE} times the file`);
  });
}

void t.test('a file that exceeds the device keeps only the pieces of its conflict', async (t) => {
  const [size, other] = [24 * PIECE, DATA.subarray(0, 12 * PIECE)];
  const s = await start(ONE + RANGE, { a: DATA.subarray(0, size), other });
  s.cluster.capacityBytes = 14 * PIECE;
  s.agent();

  await readAt(s, 0, 1);
  corruptBlock(s, 'a');
  t.match(await verifyFile(s, 'a'), { outcome: 'conflict' });
  const firstBlock = () => s.clock.until(s.mount.read('a', 0, 4096), MINUTE_MS);
  const onDisk = await firstBlock();

  // A later error replaces the reason in the file's mark.
  await s.with((ctx) => markFailed(ctx, s.mount.find('a').ino, 'verify', new Error('transient')));

  for (let at = PIECE; at < size; at += PIECE) await readAt(s, at, PIECE);
  await s.clock.until(s.mount.write('other', Buffer.from('new'), 1), 10 * MINUTE_MS);
  t.ok(onDisk.equals(await firstBlock()) && !onDisk.equals(DATA.subarray(0, 4096)));

  const { ino } = s.mount.find('a');
  await t.rejects(s.with((ctx) => resolveConflict(ctx, new StageService(ctx), ino, 'copy')),
    /restore PATH --overwrite --released/);
  await restoreIn(s, 'a', { overwrite: true, released: true });
  await readAt(s, 0, PIECE);
});

const FILES = 400;
const nameOf = (nr: number) => `tree/${String(nr).padStart(4, '0')}`;
const SMALL = Object.fromEntries(Array.from({ length: FILES }, (_, nr) =>
  [nameOf(nr), DATA.subarray(nr, nr + 100)]));

/** With the real sizes, because tar headers do not scale. */
async function walked(order: number[], more: Record<string, Buffer> = {}, isFull = false) {
  const s = await Scene.start(ONE + ON_DEMAND);
  for (const dir of ['tree', 'videos']) s.mount.mkdir(dir);
  await released(s, { ...SMALL, ...more });
  s.tuning = { segmentBytes: 2 ** 30, smallBytes: 1 << 20 };

  if (isFull) {
    await s.mount.write('recent', Buffer.alloc(28 << 20));
    s.cluster.capacityBytes = 32 << 20;
  }
  if (s.offline(...Object.keys(SMALL)).length < FILES) throw new Error('not released');
  const requests = requestsOf(s);
  s.agent();

  for (const nr of order) {
    if (!(await s.read(nameOf(nr))).equals(SMALL[nameOf(nr)] as Buffer)) throw new Error('bad');
  }
  await s.clock.advance(MINUTE_MS);
  return { s, requests };
}

const ASCENDING = Array.from({ length: FILES }, (_, nr) => nr);
const ORDERS = { ascending: ASCENDING, descending: ASCENDING.toReversed(),
  scattered: ASCENDING.map((nr) => nr * 173 % FILES) };

for (const [name, order] of Object.entries(ORDERS)) {
  void t.test(`a walker above the high watermark: ${name}`, async (t) => {
    const { requests } = await walked(order, {}, true);
    t.ok(requests.length <= FILES / 20, `${requests.length} requests`);
  });
}

void t.test('three small reads fetch no large neighbour', async (t) => {
  const { s, requests } = await walked([FILES - 3, FILES - 2, FILES - 1],
    { 'videos/1': DATA.subarray(0, SEGMENT) });
  t.strictSame(s.offline('videos/1'), ['videos/1']);
  t.ok(sum(requests) < 1 << 20);
});

void t.test('a random reader of many containers', async (t) => {
  const [containers, members, reads, walked] = [50, 20, 150, 200];
  const files = Array.from({ length: containers * members }, (_, nr) => nr);
  const s = await Scene.start(ONE + ON_DEMAND);
  s.mount.mkdir('tree');
  for (const nr of files) await s.mount.write(nameOf(nr), DATA.subarray(nr, nr + 100));
  s.tuning = { batchFiles: members };
  await s.once();

  const named = files.map(nameOf).map((path) => ({ path, ino: s.mount.find(path).ino }));
  await s.with((ctx) => FileCommands.run(ctx, (commands) => commands.release(named, () => {})));
  s.cluster.commitAll();
  t.ok(s.containers(s.near).length >= containers);

  s.tuning = { batchFiles: members, segmentBytes: 2 ** 30, smallBytes: 1 << 20 };
  const requests = requestsOf(s);
  const volume = s.agent();
  await s.clock.advance(MINUTE_MS);
  const searches = t.capture(volume, 'search', volume.search.bind(volume));
  async function read(nr: number): Promise<void> {
    if (!(await s.read(nameOf(nr))).equals(DATA.subarray(nr, nr + 100))) throw new Error('bad');
  }

  // It leaves the last files to the walker.
  for (let i = 0; i < reads; i++) await read(i * 373 % (files.length - walked));
  const listed = searches().length;
  t.ok(listed <= containers / 3, `${listed} containers are listed`);

  const before = requests.length;
  for (const nr of files.slice(-walked)) await read(nr);
  t.ok(requests.length - before <= walked / 2, `${requests.length - before} for a walker`);
});
