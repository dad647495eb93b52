/** A recall that nobody wants any more stops, and two mounts fetch a file once. */
import t from 'tap';
import { HOUR_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { AGENTS_FILE } from '../../host/observe/archive/space_protocol.js';
import { KEYS } from './codec_rig.js';
import { CHUNK, Host, PROGRAM, SEGMENT, releaseAll, request, slowSite } from './recall_site.js';
import { Scene, TAPE, bytesOf } from './scene.js';
import { ALICE, BOB } from './users/in_process.js';

const CHUNKS = SEGMENT / CHUNK;
const FOLDER = 'targets: {far: {folder: /f}}\n';
const ENCRYPTED = `targets: {far: {command: /tape, sequential: true, identity: /id, encrypt: [${
  KEYS[0].recipient}, ${KEYS[1].recipient}]}}\n`;

const claims = (s: Scene): string[] =>
  [...s.mount.find(AGENTS_FILE).xattrs.keys()].filter((name) => name.includes('.fetch.'));

async function twoHosts(s: Scene): Promise<[Host, Host]> {
  const hosts: [Host, Host] = [new Host(s, 'a'), new Host(s, 'b')];
  await s.clock.advance(12_000);
  return hosts;
}

void t.test('a killed reader ends its transfer and its read-ahead', async (t) => {
  const { s, sent } = await slowSite({ f: 3 * SEGMENT });
  const a = new Host(s);
  void a.read('f');
  await s.clock.advance(3000);
  a.killReaders('f');
  await s.clock.advance(MINUTE_MS);
  t.equal(sent.gets, 1);
  t.ok(sent.chunks < CHUNKS / 2, `${sent.chunks} chunks`);
  t.strictSame(a.warnings, [], 'neither target nor copy is blamed');
  t.strictSame(await s.clock.until(a.read('f')), bytesOf('f', 3 * SEGMENT));
});

void t.test('a read that is interrupted and repeated keeps its transfer', async (t) => {
  const { s, sent } = await slowSite({ f: SEGMENT });
  const a = new Host(s);
  for (let i = 0; i < 6; i++) {
    void a.read('f');
    await s.clock.advance(2000);
    a.killReaders('f');
    await s.clock.advance(1000);
  }
  t.strictSame([sent.gets, s.offline('f')], [1, []]);
});

for (const use of ['reading', null]) {
  const isOpen = use !== null;
  void t.test(`a reader is killed in a later segment; the file is open: ${isOpen}`, async (t) => {
    const { s, sent } = await slowSite({ f: 4 * SEGMENT });
    const a = new Host(s);
    Object.assign(a.volume, { openFor: () => Promise.resolve(use) });
    void a.read('f');
    await s.clock.advance(20_000);
    a.killReaders('f');
    await s.clock.advance(2 * MINUTE_MS);
    t.ok(isOpen ? sent.chunks === 4 * CHUNKS : sent.chunks < 2 * CHUNKS, `${sent.chunks} chunks`);
  });
}

void t.test('reading the first byte stages the whole file, also after its close', async (t) => {
  const { s } = await slowSite({ f: 3 * SEGMENT });
  const a = new Host(s);
  Object.assign(a.volume, { openFor: () => Promise.resolve(null) });
  await s.clock.until(a.read('f', ALICE, 1));
  await s.clock.advance(MINUTE_MS);
  t.strictSame(s.offline('f'), []);
});

for (const first of ['request', 'reader']) {
  void t.test(`the transfer of a withdrawn ${first} continues for another user`, async (t) => {
    const { s, sent } = await slowSite({ f: SEGMENT });
    const a = new Host(s);
    if (first === 'reader') void a.read('f');
    else await request(s, ALICE, 'f');
    while (sent.chunks < 2) await s.clock.advance(500);
    if (first === 'reader') await request(s, BOB, 'f');
    else void a.read('f', BOB);
    await s.clock.advance(4000);
    if (first === 'reader') a.killReaders('f');
    else await a.cancel(ALICE);
    await s.clock.advance(MINUTE_MS);
    t.strictSame([sent.gets, s.offline('f')], [1, []]);
  });
}

for (const killed of [['x'], ['x', 'y']]) {
  void t.test(`a tape request of two readers, of which ${killed.length} are killed`, async (t) => {
    const { s, tape } = await Scene.withTape(ENCRYPTED);
    await releaseAll(s, ENCRYPTED, { x: 5000, y: 5000, z: 5000 });
    const a = new Host(s);
    await s.clock.advance(20_000);
    tape.resetCounts();
    tape.paused = 'waiting';
    for (const name of ['x', 'y']) void a.read(name);
    await s.clock.advance(5000);
    for (const name of killed) a.killReaders(name);
    await s.clock.advance(10_000);
    tape.paused = null;
    await s.clock.advance(MINUTE_MS);
    t.strictSame([tape.counts.reads, s.offline('x', 'y', 'z')],
      killed.length === 1 ? [1, []] : [0, ['x', 'y', 'z']]);
    t.strictSame(a.warnings, [], 'the decoder does not take a cancellation for corruption');
  });
}

void t.test('the rest of a container on tape follows a reader that was served', async (t) => {
  const s = await Scene.start(TAPE);
  await releaseAll(s, TAPE, { x: 10_000, y: 20_000, z: 20_000 });
  s.far.chunkBytes = 1000;
  s.far.onStep = async ({ key }) => { if (key.startsWith('c/')) await s.clock.sleep(1000); };
  await s.clock.until(new Host(s).read('x'));
  t.strictSame(s.offline('y', 'z'), ['y', 'z']);
  await s.clock.advance(MINUTE_MS);
  t.strictSame(s.offline('y', 'z'), []);
});

for (const [policy, size] of [[PROGRAM, CHUNK], [FOLDER, 4 * SEGMENT], [TAPE, SEGMENT]] as const) {
  void t.test(`two mounts and a request fetch ${size} bytes once`, async (t) => {
    const { s, sent } = await slowSite({ f: size }, policy);
    const reads = (await twoHosts(s)).map((host) => host.read('f'));
    await request(s, ALICE, 'f');
    t.strictSame(await s.clock.until(Promise.all(reads)), [bytesOf('f', size), bytesOf('f', size)]);
    await s.clock.advance(30_000);
    t.strictSame([sent.chunks, claims(s), s.flags('f')], [size / CHUNK, [], '0']);
  });
}

void t.test('a claim lasts while its request waits for a tape drive', async (t) => {
  const { s, tape } = await Scene.withTape(TAPE);
  await releaseAll(s, TAPE, { f: 5000 });
  const hosts = await twoHosts(s);
  tape.resetCounts();
  tape.paused = 'waiting';
  const reads = hosts.map((host) => host.read('f'));
  await s.clock.advance(2 * MINUTE_MS);
  tape.paused = null;
  t.strictSame(await s.clock.until(Promise.all(reads)), [bytesOf('f'), bytesOf('f')]);
  t.equal(tape.inFlightMax.get, 1);
});

const FAULTS: Record<string, (s: Scene, a: Host) => void> = {
  'its reader is killed': (_, a) => { a.killReaders('f'); },
  'its agent is killed': (_, a) => { a.volume.kill(); },
  'its agent is killed with a clock that is ahead'(s, a) {
    a.volume.kill();
    for (const name of claims(s)) s.mount.setXattr(AGENTS_FILE, name, '{"at":9000000000000}');
  },
  'its transfer hangs'({ clock, far }) {
    const { onStep } = far;
    far.onStep = async ({ key }) => {
      if (!key.startsWith('c/')) return;
      far.onStep = onStep;
      await clock.sleep(HOUR_MS);
    };
  },
};

for (const [name, inject] of Object.entries(FAULTS)) {
  void t.test(`another mount takes over a fetch when ${name}`, async (t) => {
    const { s, sent } = await slowSite({ f: SEGMENT });
    const [a, b] = await twoHosts(s);
    void a.read('f');
    await s.clock.advance(2000);
    const read = b.read('f');
    await s.clock.advance(2000);
    t.equal(sent.gets, 1);
    inject(s, a);
    t.strictSame(await s.clock.until(read, 70_000), bytesOf('f', SEGMENT));
    await s.clock.advance(2000);
    t.strictSame([sent.gets, claims(s)], [2, []]);
  });
}
