/**
 * How often and in which units file data is hashed (archive-behaviour.md, "Hashing"). A piece has
 * 64 KiB here.
 */
import { createHash } from 'node:crypto';
import { setImmediate as nextTurn } from 'node:timers/promises';
import t from 'tap';
import { PIECES } from '../../host/archiver/state/ledger.js';
import { PieceHasher } from '../../host/archiver/state/piece_hashes.js';
import { Pipeline } from '../../host/env/pipeline.js';
import { KEYS } from './codec_rig.js';
import { ON_DEMAND, Scene } from './scene.js';
import { corruptBlock, release, stage, verifyFile } from './scene_steps.js';
import { contentsOf } from './sim_cluster.js';

const PIECE = 65_536;
const DATA = createHash('shake256', { outputLength: 8 * PIECE + 100 }).update('data').digest();
const ENCRYPTED = `, encrypt: [${KEYS[0].recipient}], recipients: 1, identity: /id`;

const sha256 = (data: string | Buffer): string => createHash('sha256').update(data).digest('hex');

async function written(form = '', data = DATA): Promise<Scene> {
  const s = await Scene.start(`targets: {near: {folder: /n${form}}}\n${ON_DEMAND}`);
  s.tuning = { pieceBytes: PIECE, segmentBytes: 16 * PIECE };
  await s.mount.write('a', data);
  return s;
}

/** Observes the Hash objects of node:crypto. One of them can use only one core. */
async function hashedDuring(work: () => Promise<unknown>):
Promise<{ totalBytes: number; longestBytes: number }> {
  const prototype =
    Object.getPrototypeOf(createHash('sha256')) as { update: (data: Uint8Array) => unknown };
  const { update } = prototype;
  const lengths = new Map<object, number>();
  prototype.update = function (data) {
    lengths.set(this, (lengths.get(this) ?? 0) + data.length);
    return update.call(this, data);
  };
  await work().finally(() => { prototype.update = update; });
  return { totalBytes: [...lengths.values()].reduce((a, b) => a + b, 0),
    longestBytes: Math.max(...lengths.values()) };
}

void t.test('the read-back costs no SHA-256 pass', async (t) => {
  const cases = [['', 2 * PIECE, 2], ['', 8 * PIECE, 3], [ENCRYPTED, 8 * PIECE, 4]] as const;
  for (const [form, size, passes] of cases) {
    const s = await written(form, DATA.subarray(0, size));
    const { totalBytes } = await hashedDuring(() => s.once());
    t.strictSame([s.copied('a'), Math.round(totalBytes / size)], [['a'], passes]);
  }
});

void t.test('the read-back finds a flipped bit anywhere in an object', async (t) => {
  for (const form of ['', ENCRYPTED]) {
    for (const share of [0, 0.5, 1]) {
      const s = await written(form, DATA.subarray(0, PIECE));
      s.near.onStep = ({ op, key, phase }) => {
        if (op !== 'put' || phase !== 'done' || !key.startsWith('c/')) return;
        s.near.corrupt(key, Math.floor(share * ((s.near.objects.get(key)?.bytes.length ?? 0) - 1)));
      };
      await s.once();
      t.strictSame([s.copied('a'), s.containers()], [[], []]);
    }
  }
});

void t.test('stage and verification hash each piece separately, and once', async (t) => {
  const s = await written();
  await s.once();
  await release(s, 'a');
  for (const step of [stage, verifyFile]) {
    const { totalBytes, longestBytes } = await hashedDuring(() => step(s, 'a'));
    t.strictSame([Math.round(totalBytes / DATA.length), longestBytes], [1, PIECE], step.name);
  }
  t.ok(contentsOf(s.mount.find('a')).equals(DATA));

  corruptBlock(s, 'a', 8 * PIECE / 4096);
  t.match(await verifyFile(s, 'a'), { outcome: 'conflict' });
});

void t.test('a segment with a corrupt last piece is not staged', async (t) => {
  const s = await written();
  await s.once();
  await release(s, 'a');
  const [key = ''] = s.containers();
  s.near.corrupt(key, s.near.objects.get(key)?.bytes.indexOf(DATA.subarray(-50)) ?? -1);
  t.strictSame([await stage(s, 'a'), s.offline('a')], ['lost', ['a']]);
});

void t.test("the segment's SHA-256 overrules miscalculated piece hashes", async (t) => {
  const s = await written();
  await s.once();
  const hashes = Buffer.alloc(9 * 32).toString('base64');
  const check = sha256(`${sha256(DATA)} ${DATA.length} ${PIECE} ${hashes}`);
  for (const { xattrs } of s.cluster.nodes.values()) {
    for (const name of [...xattrs.keys()].filter((each) => each.startsWith(PIECES))) {
      xattrs.set(name, Buffer.from(JSON.stringify({ bytes: PIECE, hashes, check })));
    }
  }

  t.match(await verifyFile(s, 'a'), { outcome: 'good' });
  t.match(await release(s, 'a'), { outcome: 'released' });
  t.equal(await stage(s, 'a'), 'done');
  t.ok(contentsOf(s.mount.find('a')).equals(DATA));
});

void t.test('pieces keep eight threads busy, unless the buffers are used up', async (t) => {
  for (const [budgetBytes, expected] of [[100 * PIECE, 9], [0, 2]] as const) {
    const pipeline = new Pipeline({ budgetBytes });
    const ends: ((digest: string) => void)[] = [];
    pipeline.hash = () => ({ update: () => undefined, ready: () => undefined,
      digest: () => new Promise((resolve) => ends.push(resolve)) });
    Object.defineProperty(pipeline, 'threadsMax', { value: 8 });

    const hasher = new PieceHasher(pipeline, 100 * PIECE, PIECE);
    do hasher.update(DATA.subarray(0, PIECE));
    while (await Promise.race([hasher.ready().then(() => true), nextTurn()]) === true);
    t.equal(ends.length, expected);

    for (const end of ends) end('');
    await nextTurn();
    t.equal(pipeline.budget.reservedBytes, 0);
  }
});
