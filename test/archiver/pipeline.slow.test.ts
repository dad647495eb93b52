/** File data on its way through real worker threads and directories, with poisoned buffers. */
import crypto from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { runOnce } from '../../host/archiver/agent/once.js';
import { initArchive, readPolicy } from '../../host/archiver/commands/setup.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import type { Effects } from '../../host/archiver/store/context.js';
import { Context } from '../../host/archiver/store/context.js';
import { openTarget } from '../../host/archiver/targets/open.js';
import { MountedBatch } from '../../host/archiver/volume/mounted_batch.js';
import type { BatchCalls } from '../../host/archiver/volume/volume.js';
import type { Filesystem } from '../../host/api/filesystem.js';
import { realTargetIo } from '../../host/env/archive_io.js';
import { realEnv } from '../../host/env/env.js';
import { programUrl } from '../../host/env/paths.js';
import { runInline } from '../../host/env/pipeline/task.js';
import { Workers } from '../../host/env/pipeline/workers.js';
import { strictPipeline } from '../lib/strict_pipeline.js';
import { KEYS } from './codec_rig.js';
import { MIB, noise } from './conformance.js';
import { AT_ONCE, Scene, bytesOf } from './scene.js';

const CHUNK_BYTES = 256 << 10;
const FILES = Object.entries({
  large: Buffer.concat([noise(3 * MIB + 1), Buffer.alloc(MIB / 2), bytesOf('text', MIB / 2)]),
  medium: bytesOf('medium', 100_000), small: bytesOf('small', 100),
});
const workers = new Workers(programUrl('archiver/pool/worker_main.js'),
  { threadsMax: 2, jobBytesMin: 1024, startBytes: 0 });

/** What this thread has hashed, encrypted and decrypted. */
let loopBytes = 0;
type Updating = Record<string, { prototype: { update: (...args: { length: number }[]) => unknown } }>;
for (const name of ['Hash', 'Cipheriv', 'Decipheriv']) {
  const { prototype, prototype: { update } } = (crypto as unknown as Updating)[name] as Updating[''];
  prototype.update = function (...args) {
    loopBytes += args[0]?.length ?? 0;
    return update.apply(this, args);
  };
}

for (const budgetBytes of [0, 8 * CHUNK_BYTES]) {
  t.test(`copy, release, stage and heal with a budget of ${budgetBytes} bytes`, async (t) => {
    const [s, dir] = [new Scene(false), t.testdir({ near: {}, far: {} })];
    const pipeline = strictPipeline(CHUNK_BYTES, budgetBytes, workers);
    const effects: Effects = { ...s.effects(), pipeline, tuning: { smallBytes: CHUNK_BYTES / 2 },
      openTarget: (spec) => openTarget(spec, { ...realEnv, io: { ...realTargetIo, pipeline } }) };
    // The simulated clock cannot wait for threads, so it follows the real one, too slowly for a stall.
    const ticks = setInterval(() => void s.clock.advance(1), 10);
    t.teardown(() => { clearInterval(ticks); });
    await initArchive(effects, readPolicy(Buffer.from(`${AT_ONCE}rules: [{copies: [near, far]}]
targets: {near: {folder: ${dir}/near}, far: {folder: ${dir}/far, compress: gzip, identity: /id,
  encrypt: [${KEYS[0].recipient}, ${KEYS[1].recipient}]}}`), 'policy'));
    for (const [name, bytes] of FILES) await s.mount.write(name, bytes);
    const names = FILES.map(([name]) => name);
    await using ctx = await Context.open(effects);
    loopBytes = 0;
    await runOnce(ctx);
    // The second round reads what the first has healed.
    for (const lost of ['near', 'far']) {
      t.strictSame(s.offline(...names), names);
      fs.rmSync(join(dir, lost, 'c'), { recursive: true });
      await new StageService(ctx).stageFiles(names.map((name) => s.mount.find(name).ino));
      t.strictSame(s.offline(...names), []);
      for (const [name, bytes] of FILES) t.ok(bytes.equals(await s.mount.read(name)), name);
      for (let pass = 0; pass < 2 && lost === 'near'; pass++) await runOnce(ctx);
    }
    t.ok(loopBytes < MIB / 4, `the event loop has processed ${loopBytes} bytes`);
    t.ok(pipeline.buffers.allocations < 24, `${pipeline.buffers.allocations} buffers`);
    t.equal(pipeline.budget.reservedBytes, 0);
  });
}

t.test('a batch is fetched through all slots but one', async (t) => {
  const s = await Scene.start(`targets: {near: {folder: /n, parallel: 8}}\n${AT_ONCE}`);
  await s.mount.write('f', bytesOf('f', 12 * 65_536));
  await s.once();
  let [running, peak] = [0, 0];
  s.near.onStep = async ({ op, key, phase }) => {
    if (op !== 'get' || phase !== 'begin' || !key.startsWith('c/')) return;
    peak = Math.max(peak, ++running);
    await s.clock.sleep(1000);
    running--;
  };
  await s.with((ctx) => new StageService(ctx).stageFiles([s.mount.find('f').ino]));
  t.strictSame([peak, s.offline('f')], [7, []]);
});

t.test('small files do not wait for a busy thread one by one', async (t) => {
  const s = await Scene.start('targets: {near: {folder: /n}}\nafter: 0s');
  const names = Array.from({ length: 8 }, (_, nr) => `f${nr}`);
  for (const name of names) await s.mount.write(name, bytesOf(name, 5000));
  let [running, peak] = [0, 0];
  s.pipeline = strictPipeline(8192, 0);
  s.pipeline.run = async (task, args, job) => {
    peak = Math.max(peak, ++running);
    await s.clock.sleep(1000);
    running--;
    return runInline(task, args, job);
  };

  // The data from a batch call is hashed without a thread.
  const volume = s.mount.volume();
  volume.batch = null;
  await s.once(volume);
  t.strictSame([peak, s.copied(...names)], [names.length, names]);
});

t.test('batch calls reserve only as much memory as the files need', async (t) => {
  const s = await Scene.start('targets: {near: {folder: /n}}\nafter: 0s');
  await s.mount.write('f', bytesOf('f', 300));
  const volume = s.mount.volume();
  const batch = volume.batch as BatchCalls;
  const calls = t.capture(batch, 'describe', batch.describe.bind(batch));
  await s.once(volume);
  t.equal(Math.max(...calls().map(({ args }) => args[1])), 300);
});

t.test("a file's name and xattrs do not keep the data of its batch in memory", async (t) => {
  const reply = Buffer.alloc(65_536, 'x');
  const name = reply.subarray(0, 5);
  const inode = { mode: 0o100644, data: reply, links: [{ name }], xattrs: [{ name, value: name }] };
  const mount = { describeInodes: () => Promise.resolve([{ inode }]) } as unknown as Filesystem;
  const [state] = await new MountedBatch(mount).describe([2n], reply.length);
  for (const kept of [state?.links[0]?.name, state?.xattrs.get('xxxxx')?.value]) {
    t.ok(kept?.equals(name) === true && kept.buffer !== reply.buffer);
  }
});
