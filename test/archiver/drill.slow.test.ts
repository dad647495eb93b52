/**
 * A drill passes on a healthy archive, whenever its owner expires, repacks or purges data, and
 * fails if a copy is lost. The owner's work reaches the targets before one of the drill's requests.
 */
import assert from 'node:assert/strict';
import { hash } from 'node:crypto';
import t from 'tap';
import { LossReport } from '../../host/admin/operations/loss_report.js';
import type { ArchiveFacts } from '../../host/admin/recover/archive.js';
import { chooseRoute } from '../../host/admin/recover/decision.js';
import { runDrillChecks } from '../../host/admin/recover/drill_checks.js';
import type { FileJournal } from '../../host/admin/recover/file_steps.js';
import { orRefuse } from '../../host/admin/recover/survey.js';
import { Context, purge, readTenure, verifyDumps } from '../../host/archiver.js';
import { DAY_MS, HOUR_MS } from '../../host/archiver/tuning.js';
import { nightly } from '../lib/mounted.js';
import { memoryScratch } from './catalogue/oracle.js';
import { newestDump } from './forks/devices.js';
import { hostOf } from './sim_host.js';
import { KEEP_MS, realKit } from './forks/kit.js';
import type { Effects } from './forks/process.js';
import { runProcess } from './forks/process.js';
import * as product from './forks/product.js';
import { beginRecovery, continueRecovery } from './forks/recover.js';
import { startWorld } from './forks/starts.js';
import { remove, write } from './forks/users.js';
import { World } from './forks/world.js';
import { MemoryTarget } from './memory_target.js';
import { loadDump } from './sim_tree.js';

const POINTS = nightly() ? Infinity : 16;

interface Drilled {
  status: number | string;
  text: string;
  requests: number;
  /** Whether its volume is marked as one that never writes to a target. */
  isTrial: boolean;
}

interface Options {
  /** When the targets change from `before` to `after`: before that request, or at that step. */
  point?: number | 'dump' | 'reading';
  atMs?: number;
  perTarget?: number;
  /** The volume's backup serves as the dump. */
  hasDump?: boolean;
  /** Of a lifecycle rule on every target. */
  expiresMs?: number;
}

function chooseForBlankDevices(archive: ArchiveFacts, { atMs, hasDump = false }: Options):
FileJournal {
  const blank = { path: 'image', contents: { kind: 'blank' } } as const;
  const at = atMs === undefined ? null : { text: '', ms: atMs };
  const hasOpenTips = archive.hasOpenTips && at === null;
  const route = orRefuse(chooseRoute(
    { meta: blank, data: blank, repair: null, standing: null, hasDump, hasOpenTips, knownFsids: [] },
    { force: false, hasTime: at !== null }));

  return {
    route, at, hasOpenTips, head: archive.head, meta: 'image', phase: 'volume', startedMs: 0,
    answers: { isOriginalGone: false, lostTargets: [], rollback: null },
    isRestarted: false, doubtsData: false,
  };
}

async function drill(before: World, after = before, o: Options = {}): Promise<Drilled> {
  const { point = 'reading', atMs, perTarget = null } = o;
  const world = after.next();
  const show = ({ storages }: World): void => {
    for (const [name, storage] of storages) world.storage(name).copyFrom(storage, 'mirror');
  };
  show(before);

  const kit = realKit(world.kit);
  const printed: string[] = [];
  const report = new LossReport(null, { err: (line) => printed.push(line) });
  const writes: string[] = [];
  let requests = 0;
  let isTrial = false;

  const { status, lines } = await runProcess(world, 'recover --drill', async (given) => {
    const effects: Effects = { ...given, openTarget(spec) {
      const target = given.openTarget(spec);
      assert(target instanceof MemoryTarget);
      target.expiresMs = o.expiresMs ?? null;
      target.onStep = async ({ op, key, phase }) => {
        if (!['get', 'list', 'stat', 'locate'].includes(op)) writes.push(`${op} ${key}`);
        if (phase === 'begin' && requests++ === point) show(after);
        if (point === 'dump' && op === 'get' && key.startsWith('d/')) show(after);
      };
      return target;
    } };

    await runDrillChecks({
      kit, report, atMs, kitPath: 'KIT', mount: '/mnt', dir: '/mnt', notes: [],
      withHost: ({ err }, use) => use(hostOf(effects, err)),
      recoveryEffects: () => effects,
      removeVolume: async () => undefined,
      async createVolume(recovery, archive) {
        const { unreadable } = await verifyDumps(recovery, archive.dumps.slice(-1));
        for (const { reason } of unreadable) report.add('failure', reason);

        const journal = chooseForBlankDevices(archive, o);
        const cluster = journal.route.volume === 'load'
          ? loadDump(newestDump(world).cluster, { offline: true, clock: world.clock })
          : world.newVolume('drill').cluster;
        const { fsid } = cluster;
        // As `load-metadata --copy` does.
        if (journal.route.volume === 'load') Object.assign(cluster, { fsid: fsid + 1000n });

        effects.volume = cluster.mount().volume();
        return { journal, fsid, text: journal.route.volume };
      },
      print(line) { if (point === 'reading' && line.startsWith('Reading')) show(after); },
      isInterrupted: () => false,
    }, perTarget);

    isTrial = (await readTenure(effects.volume))?.isDrill === true;
    if (report.hasFailures) return 1;
    return report.hasLosses ? 4 : 0;
  });

  assert.deepEqual(writes, [], 'a drill writes to no target');
  return { status, requests, isTrial,
    text: [...lines, ...printed, ...report.notes].join('\n') };
}

async function changed(from: World, change: (world: World) => unknown, waitMs = 0): Promise<World> {
  const world = from.next(waitMs);
  await change(world);
  await product.runOnce(world);
  return world;
}

async function afterSweeps(from: World, count: number, waitMs = KEEP_MS + HOUR_MS): Promise<World> {
  let world = from;
  for (let nr = 0; nr < count; nr++) world = await changed(world, () => undefined, waitMs);
  return world;
}

const purging = (path: string) => async (world: World): Promise<void> => {
  remove(world, path);
  const { status } = await runProcess(world, 'purge', async (effects) => {
    await using ctx = await Context.open(effects);
    const { isComplete } = await purge(ctx, { shown: path, existing: 0, names: [Buffer.from(path)] },
      { confirm: true, scratch: memoryScratch, onLine: () => undefined });
    return isComplete ? 0 : 1;
  });
  assert.equal(status, 0);
};

const removing = (...paths: string[]) => (world: World): void => {
  for (const path of paths) remove(world, path);
};

/** The keys on one target that `other` lacks. */
const keysOnlyIn = (world: World, other: World, prefix: string): string[] =>
  [...world.storage('near').objects.keys()]
    .filter((key) => key.startsWith(prefix) && !other.storage('near').objects.has(key));

function without(from: World, keys: readonly string[], targets = ['near']): World {
  assert(keys.length > 0);
  const world = from.next();
  for (const name of targets) for (const key of keys) world.storage(name).objects.delete(key);
  return world;
}

const archived = await startWorld('archived');
/** `alone` has a container of its own. */
const start = await changed(archived, (world) => write(world, 'alone'));
const deleted = await afterSweeps(await changed(start, removing('alone')), 1, DAY_MS);
const expired = await afterSweeps(deleted, 2);
const repacked = await changed(start, purging('draft'));

const CHANGES: readonly [title: string, after: World, deletedPrefix: string][] = [
  ['a container expires', expired, 'c/'],
  ['a sweep has not catalogued its deletion',
    without(deleted.next(KEEP_MS), keysOnlyIn(start, archived, 'c/')), 'c/'],
  ['a sweep repacks', await afterSweeps(await changed(start, removing('draft', 'erased')), 4), 'c/'],
  ['a purge deletes a container', await changed(start, purging('alone')), 'c/'],
  ['a purge repacks', repacked, 'c/'],
  ['catalogue parts expire', await afterSweeps(deleted, 4, 31 * DAY_MS), 'n/0'],
];

/** The numbers of some requests of an undisturbed drill. */
async function pointsOf(hasDump: boolean): Promise<number[]> {
  const { status, requests, text } = await drill(start, start, { hasDump });
  assert.equal(status, 0, text);
  assert.match(text, hasDump ? /Route.*: load. Roll forward/ : /Route.*: mkfs. Rebuild/);

  const stride = Math.max(1, Math.floor(requests / POINTS));
  return Array.from({ length: Math.ceil(requests / stride) }, (_, i) => i * stride);
}

const ROUTES = [
  { name: 'a rebuild', hasDump: false, points: await pointsOf(false) },
  { name: 'a dump', hasDump: true, points: await pointsOf(true) },
];

for (const { name, hasDump, points } of ROUTES) {
  for (const [title, after, prefix] of CHANGES) {
    void t.test(`a drill of ${name} passes while ${title}`, async (t) => {
      t.ok(keysOnlyIn(start, after, prefix).length > 0, 'the owner has deleted something');

      for (const point of points) {
        const { status, text } = await drill(start, after, { point, hasDump });
        t.equal(status, 0, `before request ${point}`, { text });
      }
    });
  }

  void t.test(`a drill of ${name} is not repeated while the owner only archives`, async (t) => {
    const after = await changed(start, async (world) => {
      remove(world, 'draft');
      await write(world, 'later');
    });

    for (const point of points) {
      const { status, text } = await drill(start, after, { point, hasDump });
      t.strictSame([status, /repeats/.test(text)], [0, false], `before request ${point}`, { text });
    }
  });

  void t.test(`a drill of ${name} fails for a missing copy that no sample reads`, async (t) => {
    const olderThanDump = keysOnlyIn(start, new World(), 'c/').sort().slice(0, 1);

    for (const lost of [keysOnlyIn(start, archived, 'c/'), olderThanDump]) {
      const world = without(start, lost, ['near', 'far']);
      t.match(await drill(world, world, { hasDump, perTarget: 0 }),
        { status: 1, text: /failure: .* cannot get the archived version/ });
    }
  });

  void t.test(`no repetition of ${name} hides a lost copy`, async (t) => {
    const after = without(repacked, keysOnlyIn(start, archived, 'c/'));
    const before = without(start, keysOnlyIn(start, archived, 'c/'));

    for (const point of points) {
      const { status } = await drill(before, after, { point, hasDump });
      t.equal(status, 1, `before request ${point}`);
    }
  });
}

void t.test('a drill neither claims the archive, nor leaves a volume that could', async (t) => {
  t.match(await drill(start), { status: 0, isTrial: true });

  const { text } = await drill(start, start, { hasDump: true });
  t.match(text, /Rolled forward/);
  t.notMatch(text, /Adopted the archive|owns its archive/);
});

async function withDump(day: number, contents = 'dump'): Promise<World> {
  const world = start.next();
  const key = `d/1-202311${day}T000000Z.${hash('sha256', 'dump')}.dump`;
  await world.storage('near').open('near', () => undefined).put(key, [Buffer.from(contents)]);
  return world;
}

void t.test('a drill passes while its dump expires, and fails for a corrupt one', async (t) => {
  const before = await withDump(10);
  t.match(await drill(before, await withDump(11), { point: 'dump' }),
    { status: 0, text: /repeats/ });
  t.match(await drill(before, await withDump(11, 'junk'), { point: 'dump' }), { status: 1 });
});

void t.test('a drill fails for a copy that is lost while it runs', async (t) => {
  const own = keysOnlyIn(start, archived, 'c/');
  const losses = {
    'of an existing file': without(start, own),
    'beside a purge': without(repacked, own),
    "of a deleted file, within 'keep'": without(deleted, own),
    'that has replaced another': without(repacked, keysOnlyIn(repacked, start, 'c/')),
    'together with its catalogue part':
      without(start, [...own, ...keysOnlyIn(start, archived, 'n/0')], ['near', 'far']),
  };

  for (const [title, after] of Object.entries(losses)) {
    t.match(await drill(start, after), { status: 1, text: /failure: .* is bad or gone/ }, title);
  }
});

void t.test('a drill of an earlier time needs only the files of that time', async (t) => {
  const purged = await changed(start, purging('alone'));
  t.match(await drill(start, purged, { atMs: start.nowMs }), { status: 1 });
  t.match(await drill(start, purged, { atMs: start.nowMs, perTarget: 0 }),
    { status: 1, text: /alone/ }, 'also if only the sample of files shows the loss');

  const justExpired = without(deleted.next(KEEP_MS), keysOnlyIn(start, archived, 'c/'));
  t.match(await drill(deleted, justExpired, { atMs: deleted.nowMs }), { status: 0 });
});

async function recoveredAt(from: World, atMs: number): Promise<World> {
  return changed(from, async (world) => {
    world.past = { ...world.past, atMs };
    assert(await beginRecovery(world, { lost: 'both', rollback: null, isPast: true }));
    await continueRecovery(world);
  });
}

void t.test('after recover --at, a drill passes and advises no roll-forward', async (t) => {
  const world = await recoveredAt(start, start.past.atMs);
  const { status, text } = await drill(world);
  t.equal(status, 4, 'with a loss', { text });
  t.notMatch(text, /roll-forward|catch-up/);

  for (const { lines } of [await product.status(world), await product.restore(world)]) {
    t.match(lines.find((line) => line.includes('--roll-forward')), /replaces files/);
  }

  await product.discard(world);
  t.match(await drill(world), { status: 0 });
});

void t.test('also if a container has expired between that time and the recovery', async (t) => {
  const good = await changed(deleted, (world) => write(world, 'db'), 1.5 * DAY_MS);
  const bad = await changed(good, (world) => write(world, 'db'), DAY_MS);
  t.ok(keysOnlyIn(good, bad, 'c/').length > 0);

  const { status, text } = await drill(await recoveredAt(bad, good.nowMs));
  t.equal(status, 4, 'with a loss', { text });
});

void t.test('a drill fails for a fork that the owner has not seen', async (t) => {
  const world = await changed(await startWorld('lagging'), async (next) => {
    assert(await beginRecovery(next, { lost: 'both', rollback: null, ignoresDump: true }));
    await continueRecovery(next);
  });

  world.regainTargets();
  t.match(await drill(world), { status: 1, text: /has forked/ });
});

void t.test('a drill fails with the date on which a lifecycle rule deletes data', async (t) => {
  t.match(await drill(start, start, { expiresMs: Date.UTC(2099, 0, 31) }),
    { status: 1, text: /lifecycle rule "r1" .* 2099-01-31/ });
});
