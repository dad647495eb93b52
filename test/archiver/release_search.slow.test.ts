/** The release pass on a volume where few inodes can be released. A batch has 20 inodes here. */
import t from 'tap';
import { initArchive, readPolicy } from '../../host/archiver/commands/setup.js';
import { STATE } from '../../host/archiver/state/keys.js';
import { ReleaseGaps } from '../../host/archiver/state/release_gaps.js';
import { HOUR_MS, MINUTE_MS, SECOND_MS } from '../../host/archiver/tuning.js';
import { errnoOf } from '../lib/server.js';
import { countCalls } from './call_counts.js';
import { ONE, ON_DEMAND, Scene, bytesOf } from './scene.js';
import { startAgent } from './scene_steps.js';
import type { SimBatch } from './sim_batch.js';
import type { SimNode } from './sim_cluster.js';
import type { SimVolume } from './sim_volume.js';

const EMPTY_FILES = 400;
const FILE_BYTES = 60_000;

function init(s: Scene): Promise<unknown> {
  const policy = Buffer.from(`${ONE}${ON_DEMAND}verify_online: {every: never}\n`);
  return s.clock.until(initArchive(s.effects(), readPolicy(policy, 'policy')));
}

async function start(pollMs = SECOND_MS, s = new Scene(false)): Promise<Scene> {
  const effects = s.effects.bind(s);
  s.effects = (volume) => {
    const all = effects(volume);
    return { ...all, tuning: { ...all.tuning, batchFiles: 20, pollMs, heartbeatMs: 10 * pollMs,
      waiterIdlePollMs: HOUR_MS }, catalogue: { limits: { inodes: 80, sliceInodes: 20 } } };
  };
  await init(s);
  return s;
}

function addEmpty(s: Scene, dir: string, count = EMPTY_FILES): SimNode[] {
  s.mount.mkdir(dir);
  return Array.from({ length: count }, (_, i) => {
    const node = s.mount.create(`${dir}/${i}`);
    if (i % 10 === 9) s.mount.commit();
    return node;
  });
}

async function addCopied(s: Scene, name: string): Promise<void> {
  await s.mount.write(name, bytesOf(name, FILE_BYTES));
  await s.once();
}

/** A process that needs this long for each of the inodes. */
function slowOn(s: Scene, nodes: readonly SimNode[], eachMs: number): SimVolume {
  const [volume, slow] = [s.mount.volume(), new Set(nodes.map(({ ino }) => ino))];
  const batch = volume.batch as SimBatch;
  const describe = batch.describe.bind(batch);
  batch.describe = async (inos, dataBytesMax) => {
    await s.clock.sleep(eachMs * inos.filter((ino) => slow.has(ino)).length);
    return describe(inos, dataBytesMax);
  };
  return volume;
}

/** Starts an agent on a full device, and writes a file. */
async function writeWhenFull(s: Scene, volume: SimVolume, limitMs: number): Promise<void> {
  Object.assign(s.cluster, { capacityBytes: s.cluster.usedBytes() + 4096, writersWait: true });
  startAgent(s, volume);
  await s.clock.advance(SECOND_MS / 2);
  await s.clock.until(s.write('new'), limitMs);
}

/** As in a volume of an earlier release. */
const forgetGaps = (s: Scene): Promise<boolean> =>
  s.with((ctx) => ctx.state.remove(STATE.gaps));

void t.test('the oldest file is found between long runs of others', async (t) => {
  const s = await start();
  const empty = addEmpty(s, 'd');
  await addCopied(s, 'old');
  empty.push(...addEmpty(s, 'e', 100));
  await addCopied(s, 'young');
  const volume = s.mount.volume();
  const counts = countCalls(volume, empty);
  await writeWhenFull(s, volume, MINUTE_MS);
  t.strictSame(s.offline('old', 'young'), ['old']);
  t.ok(counts.described + counts.opens < 40, JSON.stringify(counts));
});

void t.test('a writer learns without a walk that nothing can be freed', async (t) => {
  const s = await start();
  const volume = s.mount.volume();
  const counts = countCalls(volume, addEmpty(s, 'd'));
  await s.once();
  t.equal(await errnoOf(writeWhenFull(s, volume, 20 * SECOND_MS)), 'ENOSPC');
  t.ok(counts.described + counts.opens < 40, JSON.stringify(counts));
});

void t.test('before the gaps are known, the newest files are found', async (t) => {
  for (const newer of [0, 30]) {
    const s = await start();
    const empty = addEmpty(s, 'd');
    await addCopied(s, 'a');
    addEmpty(s, 'e', newer);
    await s.once();
    await forgetGaps(s);
    // The whole walk would take five minutes.
    await t.resolves(writeWhenFull(s, slowOn(s, empty, 400), 80 * SECOND_MS), `${newer} newer`);
  }
});

void t.test('after init, the first release waits for no walk of the volume', async (t) => {
  const s = new Scene(false);
  const empty = addEmpty(s, 'd');
  s.mount.mkdir('e');
  await s.mount.write('e/a', bytesOf('a', FILE_BYTES));
  s.mount.commit();
  await start(SECOND_MS, s);
  await writeWhenFull(s, slowOn(s, empty, 400), 120 * SECOND_MS);
  t.strictSame(s.offline('e/a'), ['e/a']);
});

void t.test('a writer outlasts a slow walk', async (t) => {
  const s = await start(30 * SECOND_MS);
  const empty = addEmpty(s, 'd', 100);
  await addCopied(s, 'a');
  empty.push(...addEmpty(s, 'e', 100));
  await s.once();
  await forgetGaps(s);
  const startMs = s.clock.monotonicMs();
  await writeWhenFull(s, slowOn(s, empty, 7 * SECOND_MS), HOUR_MS);
  t.ok(s.clock.monotonicMs() - startMs > 11 * MINUTE_MS);
});

void t.test('the largest gaps are kept, and fit into their xattr', async (t) => {
  const s = await start();
  const at = (nr: number) => ({ seq: 2n ** 64n - 9999n + BigInt(nr), ino: 2n ** 64n - 1n });
  const stored = await s.with(async (ctx) => {
    const gaps = await ReleaseGaps.read(ctx);
    for (let nr = 0; nr < 1000; nr++) {
      gaps.end = at(2 * nr);
      gaps.add(at(2 * nr + 1), nr === 700 ? 7e9 : 1e9);
    }
    await gaps.save(ctx.state);
    return ctx.state.file.getXattr(STATE.gaps.xattr);
  });
  t.match(String(stored), ',7000000000]');
});
