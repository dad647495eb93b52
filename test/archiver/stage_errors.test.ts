/** Staging under races and errors: a reader gets the right bytes, waits, or gets an error. */
import { Readable } from 'node:stream';
import t from 'tap';
import { unmapOffline } from '../../host/api/staging.js';
import { whileServing } from '../../host/archiver/agent/serving.js';
import { WaiterService } from '../../host/archiver/agent/waiters.js';
import { MINUTE_MS } from '../../host/archiver/tuning.js';
import { Context } from '../../host/archiver/store/context.js';
import { releaseFile } from '../../host/archiver/reclaim/release_all.js';
import { Evidence } from '../../host/archiver/reclaim/release_evidence.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { asScoutfsError, errnoError } from '../../host/observe/errors.js';
import { errnoOf } from '../lib/server.js';
import { KEYS } from './codec_rig.js';
import { AT_ONCE, FLAGS, ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import {
  archived, failing, firstLedger, patched, release, stage, startAgent,
} from './scene_steps.js';
import { countBlocks } from './sim_cluster.js';
import type { SimVolume } from './sim_volume.js';

const LARGE = 40_000;
const SMALL_DEVICE_BYTES = 1 << 20;

/** A process that runs `action` before its first call `op`. */
function before(s: Scene, op: string, action: () => unknown): SimVolume {
  const volume = s.mount.volume();
  volume.onStep = async (each) => {
    if (each !== op) return;
    volume.onStep = null;
    await action();
  };
  return volume;
}

void t.test('two processes stage the same segment', async (t) => {
  const s = await archived(ONE + AT_ONCE, LARGE);
  await using other = await Context.open(s.effects());
  const volume = before(s, 'move', () => new StageService(other).stageFiles([s.mount.find('a').ino]));
  t.equal(await stage(s, 'a', volume), 'done');
  t.ok((await s.read('a')).equals(bytesOf('a', LARGE)));
});

void t.test('errors of the volume are not mistaken for success or for a bad copy', async (t) => {
  const s = await archived(ONE + AT_ONCE, LARGE);
  for (const [op, errno, outcome] of [['move', 'EINVAL', 'error'], ['move', 'EAGAIN', 'retry'],
    ['write temp', 'EDQUOT', 'retry']] as const) {
    t.equal(await stage(s, 'a', before(s, op, () => { throw errnoError(errno); })), outcome, errno);
  }
  t.equal(await stage(s, 'a', failing(s, firstLedger(s), 'getXattr', 'EIO')), 'error');
  t.match((await s.status()).targets, [{ badCopies: 0 }]);
});

void t.test('a reader survives a transient write error, but not a permanent one', async (t) => {
  for (const durationMs of [300, Infinity]) {
    const s = await archived(ONE + AT_ONCE);
    const endMs = s.clock.monotonicMs() + durationMs;
    startAgent(s, failing(s, 'a', 'stage', 'EIO', () => s.clock.monotonicMs() < endMs));
    if (durationMs === Infinity) t.equal(await errnoOf(s.read('a')), 'EIO');
    else t.ok((await s.read('a')).equals(bytesOf('a')));
  }
});

void t.test('a stage request that keeps failing ends with the failure flag', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  s.mount.setXattr('a', FLAGS, '1');
  startAgent(s, failing(s, 'a', 'stage', 'EIO'));
  await s.clock.advance(MINUTE_MS);
  t.equal(s.flags('a'), '2');
  t.match(await s.status(), { queued: 0, failed: { files: 1 } });
});

void t.test('the first execve of a released program fails, and the agent stages it', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  await release(s, 'a');
  startAgent(s, failing(s, 'a', 'stage', 'ETXTBSY', () => s.mount.waiters.size > 0));
  t.equal(await errnoOf(s.read('a')), 'ETXTBSY');
  await s.clock.advance(2000);
  t.strictSame(s.offline('a'), []);
});

void t.test('offline blocks outside the segments read as zeros', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  for (const offset of [0, 1 << 20]) await s.mount.write('a', bytesOf('a'), offset);
  const expected = await s.read('a');
  await s.once();
  s.mount.find('a').blocks.set(100, { bytes: Buffer.alloc(4096, '!'), state: 'offline' });
  t.equal(await stage(s, 'a'), 'done');
  t.ok((await s.read('a')).equals(expected));
});

/** A sparse file that is larger than the data device, as a repair leaves it without its extents. */
async function withOfflineHoles(): Promise<[Scene, Buffer]> {
  const s = await Scene.start(ONE + AT_ONCE);
  for (const offset of [0, 2 * SMALL_DEVICE_BYTES]) await s.mount.write('a', bytesOf('a'), offset);
  const contents = await s.read('a');
  await s.once();

  s.cluster.capacityBytes = SMALL_DEVICE_BYTES;
  const { blocks, size } = s.mount.find('a');
  const bytes = Buffer.alloc(4096, '!');
  for (let nr = 0; nr * 4096 < size; nr++) blocks.set(nr, { bytes, state: 'offline' });
  return [s, contents];
}

void t.test('offline holes become holes again, whatever the apparent size', async (t) => {
  for (const byReader of [false, true]) {
    const [s, contents] = await withOfflineHoles();
    if (byReader) startAgent(s, s.mount.volume());
    else t.equal(await stage(s, 'a'), 'done');

    t.ok((await s.read('a')).equals(contents));
    t.ok(s.mount.find('a').blocks.size < 10, 'no zeros are written');
  }
});

void t.test('a file that cannot get holes gets zeros, unless they cannot fit', async (t) => {
  for (const errno of ['ENOTTY', 'EPERM'] as const) {
    const [s, contents] = await withOfflineHoles();
    const withoutPunch = (): SimVolume => failing(s, 'a', 'punch', errno);
    t.equal(await stage(s, 'a', withoutPunch()), 'error');
    t.equal(countBlocks(s.mount.find('a'), 'online'), 0, 'the device is not filled in vain');

    const { blocks } = s.mount.find('a');
    for (let nr = blocks.size - 10; nr >= 20; nr--) blocks.delete(nr);
    t.equal(await stage(s, 'a', withoutPunch()), 'done');
    t.ok((await s.read('a')).equals(contents));
  }
});

void t.test('a partly staged segment is released only once it can be compared', async (t) => {
  const s = await archived(ONE + AT_ONCE, LARGE);
  await s.once();
  s.mount.find('a').blocks.set(0, { bytes: bytesOf('a', 4096), state: 'online' });
  await release(s, 'a', before(s, 'move', () => { throw errnoError('EIO'); }));
  t.equal(countBlocks(s.mount.find('a'), 'online'), 1);
  await release(s, 'a');
  t.equal(countBlocks(s.mount.find('a'), 'online'), 0);
});

void t.test('a file that is rewritten while its stage is planned is not lost', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  const volume = before(s, 'list hidden', async () => {
    await s.mount.truncate('a', 0);
    s.mount.find('a').xattrs.clear();
  });
  await using ctx = await Context.open(s.effects(volume));
  volume.batch = null;
  t.strictSame(await new StageService(ctx).plan(s.mount.find('a').ino), []);
});

void t.test('a lost ledger means a wait while the catalogue is unreachable', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  s.mount.unlink(firstLedger(s));
  s.near.failing = 'down';
  t.equal(await stage(s, 'a'), 'retry');
  s.near.failing = null;
  t.equal(await stage(s, 'a'), 'done');
});

void t.test('a record from the catalogue is not used for another version', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  const node = s.mount.find('a');
  node.xattrs.clear();
  t.match(await s.with(async (ctx) => {
    await ctx.mender.findRecords([node.ino]);
    node.dataVersion++;
    node.dataSeq++;
    return await new StageService(ctx).plan(node.ino);
  }), { outcome: 'lost' });
  s.agent();
  t.equal(await errnoOf(s.read('a')), 'EIO');
});

void t.test('a writer of a released file waits until other files have made room', async (t) => {
  const s = await archived(ONE + ON_DEMAND, 300_000);
  await release(s, 'a');
  await s.mount.write('b', bytesOf('b', 300_000));
  s.cluster.capacityBytes = 450_000;
  s.agent();
  await s.clock.until(s.mount.write('a', Buffer.from('x')), 10 * MINUTE_MS);
  t.strictSame(s.offline('a', 'b'), ['b']);
  t.ok((await s.read('a')).equals(bytesOf('a', 300_000).fill('x', 0, 1)));
});

void t.test('an agent stages although it cannot write its heartbeat', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  const volume = s.mount.volume();
  volume.onStep = (op) => { if (op.startsWith('setxattr')) throw errnoError('ENOSPC'); };
  startAgent(s, volume);
  t.ok((await s.read('a')).equals(bytesOf('a')));
});

void t.test('a release that blocks on a file does not delay the release pass', async (t) => {
  const s = await archived(ONE + ON_DEMAND, LARGE);
  const node = s.mount.find('a');
  // Another agent releases the file just before this one reads it, and the target then fails.
  const volume = patched(s, 'a', (file) => {
    const read = file.read.bind(file);
    file.read = (...range) => {
      file.read = read;
      volume.releaseRange(node, 0, Infinity);
      s.near.failing = 'down';
      return read(...range);
    };
  });
  await using ctx = await Context.open(s.effects(volume));
  const [stager, evidence] = [new StageService(ctx), await Evidence.gather(ctx)];
  await s.clock.until(whileServing(ctx, new WaiterService(ctx, stager, 'own'), async () => {
    for (let attempt = 0; attempt < 2; attempt++) {
      t.match(await releaseFile(ctx, stager, node.ino, evidence, { waitedFor: new Set() }),
        { outcome: 'unreachable' });
    }
    s.near.failing = null;
  }), 5 * MINUTE_MS);
});

void t.test('a cold copy is not thawed without its key', async (t) => {
  const s = await Scene.start(`targets: {far: {folder: /f, encrypt: [${KEYS[0].recipient}], `
    + `recipients: 1, identity: /id}}\n${AT_ONCE}`, true);
  await s.write('a');
  await s.once();
  s.secrets.set('/id', KEYS[1].identity);
  t.equal(await stage(s, 'a'), 'retry');
  t.strictSame(s.containers(s.far).map((key) => s.far.objects.get(key)?.state), ['cold']);
});

void t.test('a mount that cannot stage with low metadata space names that device', async (t) => {
  for (const size of [5000, LARGE]) {
    const s = await archived(ONE + AT_ONCE, size);
    const volume = s.mount.volume();
    let endMs = Infinity;
    volume.onStep = (op) => {
      const allocates = /^(stage|create|write temp|setxattr|removexattr)/.test(op);
      if (allocates && s.clock.monotonicMs() < endMs) throw errnoError('ENOSPC');
    };
    const { ino } = s.mount.find('a');
    t.match((await s.with((ctx) => new StageService(ctx).stageFiles([ino]), volume)).get(ino),
      { reason: /^the metadata device is full/ });
    startAgent(s, volume);
    t.equal(await errnoOf(s.read('a')), 'ENOSPC');
    await s.clock.advance(MINUTE_MS);
    endMs = s.clock.monotonicMs() + 5000;
    t.ok((await s.read('a')).equals(bytesOf('a', size)), 'a short shortage fails no reader');
  }
});

void t.test('a short lack of metadata space fails no reader of a slow target', async (t) => {
  const s = await archived(ONE + AT_ONCE, 5000);
  const volume = s.mount.volume();
  let endMs: number | undefined;
  s.near.onStep = async ({ op, key, phase }) => {
    if (op !== 'get' || phase !== 'begin' || !key.startsWith('c/')) return;
    await s.clock.sleep(MINUTE_MS);
    endMs ??= s.clock.monotonicMs() + 2000;
  };
  volume.onStep = (op) => {
    if (/^(stage|create)/.test(op) && s.clock.monotonicMs() < (endMs ?? 0)) throw errnoError('ENOSPC');
  };
  startAgent(s, volume);
  await t.resolves(s.clock.until(s.mount.read('a'), 10 * MINUTE_MS));
});

void t.test('staging fails over from a bad copy that cannot be marked', async (t) => {
  const s = await archived(TWO + AT_ONCE);
  s.corrupt(s.near, 'a');
  const volume = s.mount.volume();
  volume.onStep = (op) => { if (op.startsWith('setxattr')) throw errnoError('ENOSPC'); };
  t.equal(await stage(s, 'a', volume), 'done');
});

void t.test('each corrupt file of a container is reported with its own member', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  const files = Object.entries({ a: 5000, b: 5000, c: 9000, d: 9000 });
  for (const [name, size] of files) await s.mount.write(name, bytesOf(name, size));
  await s.once();
  t.equal(s.containers().length, 1);

  const { bytes } = s.near.objects.get(s.containers()[0] ?? '') as { bytes: Buffer };
  const members =
    files.map(([name]) => ({ ino: s.mount.find(name).ino, at: bytes.indexOf(bytesOf(name)) }));
  for (const [name] of files) s.corrupt(s.near, name);

  const results = await s.with((ctx) => new StageService(ctx).stageFiles(members.map((m) => m.ino)));
  for (const { ino, at } of members) t.match(results.get(ino), { reason: RegExp(`member at ${at}$`) });
});

void t.test("the release before upstream's MOVE_BLOCKS takes only offline ranges", async (t) => {
  /** @param layout a block each: offline, online or a hole */
  const released = async (layout: string): Promise<unknown> => {
    let result: unknown = null;
    const extents = layout.split('').flatMap((kind, nr) => (kind === ' ' ? []
      : { offset: BigInt(nr * 4096), length: 4096n, unknown: kind === '-' }));
    await unmapOffline({ extents: () => Readable.from(extents),
      release: async (range) => { result = range; } }, { offset: 0, length: 9000 }, 7n)
      .catch((e: unknown) => { result ??= asScoutfsError(e).errno; });
    return result;
  };
  t.strictSame(await released('---#'), { offset: 0, length: 3 * 4096, dataVersion: 7n });
  for (const layout of ['#--', '--#', '- -', '--']) t.equal(await released(layout), 'EINVAL');
});
