/** What the manager concludes from the errors of a network mount, and from its write cache. */
import t from 'tap';
import { containerOfKey, readLedger } from '../../host/archiver/state/ledger.js';
import { probeCopy } from '../../host/archiver/store/objects.js';
import { Unreadable } from '../../host/archiver/store/unreadable.js';
import { verifyCopies } from '../../host/archiver/store/verify.js';
import type { TargetError } from '../../host/archiver/targets/target.js';
import {
  NetworkReadError, UnavailableError, UnlistedError,
} from '../../host/archiver/targets/target.js';
import { awaitUpload } from '../../host/archiver/targets/write_cache.js';
import { HOUR_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { SimClock } from '../lib/simclock.js';
import type { MemoryTarget } from './memory_target.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';

const RELEASING = 'release: {idle: 1m}\n';

async function withFile(policy: string): Promise<Scene> {
  const s = await Scene.start(policy);
  await s.write('a');
  await s.once();
  return s;
}

function failReads(target: MemoryTarget, keys: readonly string[], error: TargetError): void {
  target.onStep = ({ op, key }) => {
    const isRead = op === 'get' || (op === 'stat' && error instanceof UnlistedError);
    if (isRead && keys.includes(key)) throw error;
  };
}

function hideUploads(target: MemoryTarget, isHidden: () => boolean): void {
  Object.assign(target, { checkUploaded: () => (isHidden()
    ? Promise.reject(new UnavailableError(target.name, 'write cache')) : Promise.resolve()) });
}

/** Runs `archive verify` and the probe of a release. @returns whether the first copy is bad */
function isMarkedBad(s: Scene): Promise<boolean> {
  const id = containerOfKey(s.containers()[0] ?? '') ?? 0n;
  return s.with(async (ctx) => {
    const copies = async () => (await readLedger(ctx.volume, id))?.copies ?? [];
    // The second round follows the reads of all other containers.
    for (let i = 0; i < 2; i++) await verifyCopies(ctx, ctx.targets.all, [], () => undefined);
    for (const copy of await copies()) await probeCopy(ctx, id, copy);
    return (await copies()).some(({ bad }) => bad !== null);
  });
}

void t.test('a reader waits for a stale listing, and no copy is marked bad', async (t) => {
  const s = await withFile(ONE + AT_ONCE);
  t.strictSame(s.offline('a'), ['a']);
  failReads(s.near, s.containers(), new UnlistedError('near', 'not found'));
  t.equal(await isMarkedBad(s), false);

  s.agent();
  const read = s.mount.read('a');
  await s.clock.advance(MINUTE_MS);
  t.hasStrict((await s.status()).targets, [{ badCopies: 0 }]);

  s.near.onStep = null;
  t.strictSame(await s.clock.until(read, MINUTE_MS), bytesOf('a'));
});

void t.test('a new copy that is not listed prevents a release, and is bad later', async (t) => {
  const s = await withFile(TWO + ON_DEMAND + RELEASING);
  failReads(s.near, s.containers(), new UnlistedError('near', 'not found'));
  await s.clock.advance(2 * MINUTE_MS);
  t.match((await s.once()).join(), /not released: near does not show its new copy/);
  t.strictSame([s.offline('a'), await isMarkedBad(s)], [[], false]);

  await s.clock.advance(10 * MINUTE_MS);
  t.equal(await isMarkedBad(s), true);
});

void t.test('EIO marks a copy bad only while other containers can be read', async (t) => {
  const s = await withFile(ONE + ON_DEMAND);
  await s.write('b');
  await s.once();
  const error = new NetworkReadError('near', 'I/O error');

  // The marker still comes from the mount's cache.
  failReads(s.near, s.containers(), error);
  for (const waitMs of [0, 0, 2 * HOUR_MS]) {
    await s.clock.advance(waitMs);
    t.equal(await isMarkedBad(s), false, `an outage, ${waitMs} ms later`);
  }

  failReads(s.near, s.containers().slice(0, 1), error);
  t.equal(await isMarkedBad(s), true);
});

void t.test('a container from the read cache does not show that reads work', async (t) => {
  const s = await withFile(ONE + ON_DEMAND);
  await s.write('b');
  await s.once();
  const [uncached = '', ...cached] = s.containers();
  Object.assign(s.near, { isCached: (key: string) => Promise.resolve(cached.includes(key)) });

  failReads(s.near, [uncached], new NetworkReadError('near', 'I/O error'));
  for (const waitMs of [0, 2 * HOUR_MS]) {
    await s.clock.advance(waitMs);
    t.equal(await isMarkedBad(s), false, `an outage, ${waitMs} ms later`);
  }

  cached.length = 0;
  t.equal(await isMarkedBad(s), true);
});

void t.test('a recent transfer does not show that reads work', async (t) => {
  const s = await withFile(ONE + ON_DEMAND);
  await s.write('b');
  await s.once();
  const id = containerOfKey(s.containers()[0] ?? '') ?? 0n;
  const error = new NetworkReadError('near', 'I/O error');
  failReads(s.near, s.containers(), error);

  /** A write cache accepts uploads during the outage. */
  const judge = () => s.with(async (ctx) => {
    ctx.targets.get('near').transferredMs = ctx.clock.monotonicMs();
    const [copy] = (await readLedger(ctx.volume, id))?.copies ?? [];
    return copy && await new Unreadable(ctx, true).note(id, copy, error);
  });

  await judge();
  await s.clock.advance(2 * HOUR_MS);
  t.equal(await judge(), 'unreachable');

  failReads(s.near, s.containers().slice(0, 1), error);
  Object.assign(s.near, { isCached: () => Promise.reject(new UnavailableError('near', 'down')) });
  t.equal(await judge(), 'unreachable', 'nor does a failed look at the cache');

  Object.assign(s.near, { isCached: undefined });
  t.equal(await judge(), 'bad');
});

void t.test('on an idle site, a reader of an unreadable copy gets an error', async (t) => {
  const s = await withFile(ONE + AT_ONCE);
  await s.write('b');
  await s.once();
  t.strictSame(s.offline('a'), ['a']);
  const error = new NetworkReadError('near', 'I/O error');

  failReads(s.near, s.containers().slice(0, 1), error);
  await s.with((ctx) => verifyCopies(ctx, ctx.targets.all, [], () => undefined));
  await s.clock.advance(2 * HOUR_MS);

  failReads(s.near, s.containers(), error);
  // The interval at which a waiting reader has its copy judged.
  s.tuning = { thawPollMs: MINUTE_MS / 4 };
  s.agent();
  let outcome = 'waits';
  s.mount.read('a').then(() => { outcome = 'read'; }, (e: unknown) => { outcome = String(e); });
  await s.clock.advance(MINUTE_MS);
  t.equal(outcome, 'waits', 'not during an outage');

  failReads(s.near, s.containers().slice(0, 1), error);
  await s.clock.advance(MINUTE_MS);
  t.hasStrict((await s.status()).targets, [{ badCopies: 1 }]);
  t.match(outcome, /EIO|I\/O error/);
});

void t.test('a copy that may be in a write cache cannot replace a target', async (t) => {
  const s = await withFile(TWO + AT_ONCE);
  t.strictSame(s.offline('a'), ['a']);
  let isHidden = true;
  hideUploads(s.near, () => isHidden);
  await t.rejects(s.setPolicy(ONE + AT_ONCE), /target far/);

  isHidden = false;
  await t.resolves(s.setPolicy(ONE + AT_ONCE));
});

void t.test('a copy that may be in a write cache permits no release alone', async (t) => {
  for (const [policy, offline] of [[ONE, []], [TWO, ['a']]] as const) {
    const s = await Scene.start(policy + AT_ONCE);
    let isHidden = true;
    hideUploads(s.near, () => isHidden);
    await s.write('a');
    await s.once();
    t.strictSame([s.copied('a'), s.offline('a')], [['a'], offline]);

    isHidden = false;
    await s.once();
    t.strictSame(s.offline('a'), ['a'], 'after a mount without the cache');
  }
});

void t.test('the wait for an upload', async (t) => {
  /** @param offsetAt rclone's read offset by minute; null once the upload is complete */
  async function wait(sizeBytes: number, offsetAt: (minute: number) => number | null) {
    const clock = new SimClock();
    const startMs = clock.monotonicMs();
    const minute = (): number => Math.floor((clock.monotonicMs() - startMs) / MINUTE_MS);
    let reports = 0;
    const failure = await clock.until(awaitUpload(() => {
      const offset = offsetAt(minute());
      return Promise.resolve({ state: offset === null ? 'uploaded' : 'pending',
        offsets: [`${offset} file`] });
    }, sizeBytes, clock, () => { reports++; }), HOUR_MS);
    return { isUploaded: failure === null, minutes: minute(), reports };
  }

  t.strictSame(await wait(2 ** 30, (minute) => (minute < 20 ? minute : null)),
    { isUploaded: true, minutes: 20, reports: 20 }, 'outlasts the timeout of one call');
  t.hasStrict(await wait(2 ** 30, (minute) => Math.min(minute, 2)),
    { isUploaded: false, minutes: 7 }, 'ends without progress');
  t.hasStrict(await wait(2 ** 20, (minute) => minute % 2),
    { isUploaded: false, minutes: 6 }, 'ends although rclone keeps retrying');
});
