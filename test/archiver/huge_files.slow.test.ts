/**
 * A file of any size is released and staged one piece at a time. Here a file has at most two
 * segments, and a piece has 64 KiB in place of 1 GiB.
 */
import { createHash } from 'node:crypto';
import t from 'tap';
import { rebuild } from '../../host/archiver.js';
import { checkPolicyChange, readPolicy } from '../../host/archiver/commands/setup.js';
import { Recovery } from '../../host/archiver/restore/recovery.js';
import { DIFFERS } from '../../host/archiver/stage/conflict.js';
import { PIECES } from '../../host/archiver/state/ledger.js';
import { Context } from '../../host/archiver/store/context.js';
import { HOUR_MS, MINUTE_MS, SECOND_MS } from '../../host/archiver/tuning.js';
import { errnoOf } from '../lib/server.js';
import { memoryScratch } from './catalogue/oracle.js';
import { KEYS } from './codec_rig.js';
import { ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import { corruptBlock, patched, release, stage, startAgent, verifyFile } from './scene_steps.js';
import { SimCluster, contentsOf, countBlocks } from './sim_cluster.js';
import { simRoot } from './sim_tree.js';
import type { SimVolume } from './sim_volume.js';

const PIECE = 65_536;
const SEGMENT = 16 * PIECE;
const SIZE = 18 * PIECE + 100;
const DATA = createHash('shake256', { outputLength: SIZE }).update('huge').digest();

async function copied(policy = ONE, size = SIZE, segmentsMax = 2): Promise<Scene> {
  const s = await Scene.start(policy + ON_DEMAND);
  const effects = s.effects.bind(s);
  s.effects = (volume) => {
    const all = effects(volume);
    return { ...all, tuning: { ...all.tuning, segmentsMax, smallBytes: PIECE / 2 } };
  };
  await s.mount.write('a', DATA.subarray(0, size));
  await s.once();
  return s;
}

const offlinePieces = (s: Scene): number => countBlocks(s.mount.find('a'), 'offline') / 16;
const onlineBlocks = (s: Scene): number => countBlocks(s.mount.find('a'), 'online');

/** A process that runs `before` at each read of the file. */
function reading(s: Scene, before: (offset: number, length: number) => unknown): SimVolume {
  return patched(s, 'a', (file) => {
    const read = file.read.bind(file);
    file.read = async (offset, length) => {
      await before(offset, length);
      return read(offset, length);
    };
  });
}

/** Reads one byte through a new agent. @returns the size of its first request for data */
async function firstFetch(s: Scene, offset: number, mount = s.mount): Promise<number> {
  const get = s.near.get.bind(s.near);
  const lengths: number[] = [];
  s.near.get = (key, range) => {
    if (key.startsWith('c/') && range !== undefined) lengths.push(range.length);
    return get(key, range);
  };
  const agent = s.agent(mount);
  const [byte] = await s.clock.until(mount.read('a', offset, 1), MINUTE_MS);
  agent.kill();
  s.near.get = get;
  return byte === DATA[offset] ? lengths[0] ?? NaN : NaN;
}

function changePieceHashes(s: Scene, change: (value: string) => string | null): void {
  for (const { xattrs } of s.cluster.nodes.values()) {
    for (const [name, value] of [...xattrs].filter(([each]) => each.startsWith(PIECES))) {
      const changed = change(value.toString());
      if (changed === null) xattrs.delete(name);
      else xattrs.set(name, Buffer.from(changed));
    }
  }
}

void t.test('the first space is free after one piece and a few requests', async (t) => {
  for (const segmentsMax of [2, 400]) {
    const s = await copied(ONE, SIZE, segmentsMax);
    const usedBytes = s.cluster.usedBytes();
    const isFull = (): boolean => s.cluster.usedBytes() === usedBytes;
    let [hashedBytes, probes] = [0, 0];
    s.near.onStep = ({ op, key, phase }) => {
      if (op === 'stat' && key.startsWith('c/') && phase === 'begin' && isFull()) probes++;
    };
    const volume = reading(s, (_, length) => { if (isFull()) hashedBytes += length; });
    t.strictSame(await release(s, 'a', volume), { outcome: 'released', bytes: 18 * PIECE + 4096 });
    t.strictSame([hashedBytes, probes, onlineBlocks(s)], [PIECE, Math.min(8, segmentsMax), 0]);
  }
});

void t.test('the first byte needs one piece, also after heal and rebuild', async (t) => {
  const encrypt = `, encrypt: [${KEYS[0].recipient}], recipients: 1, identity: /id`;
  for (const form of ['', ', compress: gzip', encrypt]) {
    const text = TWO.replace('/n', `/n${form}`);
    const s = await copied(text);
    // An encoded target is read in frames of four pieces, and in encrypted chunks of one.
    const bytesMax = form === '' ? PIECE : 6.1 * PIECE;
    for (const key of s.containers()) s.near.objects.delete(key);
    t.match(await release(s, 'a'), { outcome: 'refused' });
    await s.once();
    t.match(await release(s, 'a'), { outcome: 'released' });
    t.ok(await firstFetch(s, 13 * PIECE + 5) <= bytesMax, `healed${form}`);

    await s.clock.advance(HOUR_MS);
    const mount = new SimCluster(s.clock, 2n).mount();
    const volume = mount.volume();
    const effects = { ...s.effects(volume), scratch: memoryScratch, err: () => undefined };
    await s.clock.until((async () => {
      const { policy } = readPolicy(Buffer.from(text), 'policy');
      await using recovery = await Recovery.open(effects, policy, null);
      await rebuild(recovery, volume, text, simRoot(volume), {});
    })());
    t.ok(await firstFetch(s, 14 * PIECE - 1, mount) <= bytesMax, `rebuilt${form}`);
  }
});

void t.test('a corrupt piece is not staged, and the others are', async (t) => {
  const s = await copied();
  await release(s, 'a');
  for (const key of s.containers()) {
    const at = s.near.objects.get(key)?.bytes.indexOf(DATA.subarray(5 * PIECE, 6 * PIECE)) ?? -1;
    if (at >= 0) s.near.corrupt(key, at + PIECE - 1);
  }
  t.equal(await stage(s, 'a'), 'lost');
  t.equal(offlinePieces(s), 1);
  t.ok(contentsOf(s.mount.find('a')).equals(DATA));
});

void t.test('missing or corrupt piece hashes only cost time, until the next release', async (t) => {
  for (const change of [() => null, (text: string) => text.replace(/(?<="hashes":")..../, 'AAAA')]) {
    const s = await copied();
    await release(s, 'a');
    changePieceHashes(s, change);
    t.equal(await firstFetch(s, 0), SEGMENT);
    await s.once();
    t.match(await release(s, 'a'), { outcome: 'released' });
    t.equal(await firstFetch(s, 15 * PIECE), PIECE);
  }
});

void t.test('a mismatch ends the release, and both sides are archived', async (t) => {
  const s = await copied(ONE, 8 * PIECE);
  await s.mount.write('b', bytesOf('b', 8 * PIECE));
  await s.once();
  corruptBlock(s, 'a', 5 * 16);
  const [onDisk, { dataVersion }] = [contentsOf(s.mount.find('a')), s.mount.find('a')];
  // Writers take what the first steps free.
  const volume = reading(s, () => { s.cluster.capacityBytes = s.cluster.usedBytes(); });
  t.strictSame(await release(s, 'a', volume), { outcome: 'refused', reason: DIFFERS });
  t.equal(offlinePieces(s), 5);
  t.match(await verifyFile(s, 'a'), { outcome: 'conflict' });
  await s.setPolicy(`${ONE}${ON_DEMAND}release: {stay: 30s}\n`);
  s.agent();
  await s.clock.advance(2 * MINUTE_MS);
  for (const name of [`${dataVersion}`, `${dataVersion}.1`]) {
    t.ok(s.mount.find('a').xattrs.has(`scoutfs.hide.arc.${name}`), name);
  }
  t.ok((await s.read('a')).equals(onDisk));
});

void t.test('a writer on any mount ends the release', async (t) => {
  for (const isLocal of [true, false]) {
    const s = await copied(ONE, 8 * PIECE);
    const mount = isLocal ? s.mount : s.cluster.mount();
    let write = Promise.resolve();
    // The agent has staged one piece when the release comes to its next step.
    s.near.onStep = ({ op, key, phase }) =>
      (op === 'get' && key.startsWith('c/') && phase === 'begin' ? s.clock.sleep(4000) : undefined);
    s.agent(mount);
    const volume = reading(s, async (offset) => {
      if (offset !== 3 * PIECE) return;
      write = mount.write('a', Buffer.from('x'), 7 * PIECE);
      if (!isLocal) await s.clock.sleep(6000);
    });
    t.match(await release(s, 'a', volume), { reason: /began to use it/ });
    t.equal(offlinePieces(s), isLocal ? 3 : 2);
    await s.clock.until(write, MINUTE_MS);
    t.ok((await s.read('a'))
      .equals(Buffer.from(DATA.subarray(0, 8 * PIECE)).fill('x', 7 * PIECE, 7 * PIECE + 1)));
  }
});

void t.test('a missing copy of the last segment stops a release after one step', async (t) => {
  const s = await copied(TWO, SIZE, 400);
  for (const key of s.containers()) {
    if (s.near.objects.get(key)?.bytes.includes(DATA.subarray(-100))) s.near.objects.delete(key);
  }
  t.match(await release(s, 'a'), { reason: 'its copy on near is missing' });
  t.match(await release(s, 'a'), { reason: 'it has no copy on near' });
  t.equal(offlinePieces(s), 1);
});

void t.test('a long release notices a new policy', async (t) => {
  const s = await copied(ONE, 4 * PIECE);
  const volume = reading(s, async (offset) => {
    await s.clock.sleep(MINUTE_MS);
    if (offset !== 2 * PIECE) return;
    await using ctx = await Context.open(s.effects());
    const text = ONE.replace('[near]', '[near], release: never');
    await ctx.state.setPolicy((await checkPolicyChange(ctx, text, [])).permit);
  });
  await t.rejects(release(s, 'a', volume));
  t.equal(offlinePieces(s), 2);
});

void t.test('after a kill within a step, only that piece is staged again', async (t) => {
  const s = await copied();
  s.mount.volume().releaseRange(s.mount.find('a'), 0, 2.5 * PIECE);
  await s.once();
  let [hashedBytes, stagedBytes] = [0, 0];
  s.cluster.observer.stage = () => { stagedBytes += 4096; };
  await release(s, 'a', reading(s, (_, length) => { hashedBytes += length; }));
  t.strictSame([hashedBytes, stagedBytes, onlineBlocks(s)], [SIZE - 2 * PIECE, PIECE / 2, 0]);
});

void t.test('a reader on a full device waits for the release of one piece', async (t) => {
  const s = await copied();
  s.mount.volume().releaseRange(s.mount.find('a'), 15 * PIECE, Infinity);
  await s.once();
  s.cluster.capacityBytes = s.cluster.usedBytes();
  startAgent(s, reading(s, () => s.clock.sleep(SECOND_MS)));
  t.equal((await s.clock.until(s.mount.read('a', 17 * PIECE, 1), 5 * SECOND_MS))[0], DATA[17 * PIECE]);
});

void t.test('hashing keeps a writer waiting, unless it hangs', async (t) => {
  for (const [readMs, expected] of [[7 * MINUTE_MS, null], [HOUR_MS, 'ENOSPC']] as const) {
    const s = await copied(ONE, PIECE);
    Object.assign(s.cluster, { capacityBytes: s.cluster.usedBytes(), writersWait: true });
    const effects = s.effects.bind(s);
    s.effects = (volume) => {
      const all = effects(volume);
      return { ...all, tuning: { ...all.tuning, pollMs: 30_000, heartbeatMs: MINUTE_MS,
        waiterIdlePollMs: MINUTE_MS } };
    };
    startAgent(s, reading(s, () => s.clock.sleep(readMs)));
    await s.clock.advance(10 * SECOND_MS);
    const write = s.clock.until(s.write('b'), 20 * MINUTE_MS);
    if (expected === null) await t.resolves(write);
    else t.equal(await errnoOf(write), expected);
  }
});
