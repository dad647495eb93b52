/** A shared view is root's only while it cannot know the permissions, and holds no volume open. */
import assert from 'node:assert/strict';
import t from 'tap';
import { PATH_BYTES } from '../../../host/api/filesystem.js';
import { READ } from '../../../host/archiver/restore/user/rights.js';
import { LiveVolume } from '../../../host/archiver/view/live_volume.js';
import { Tree } from '../../../host/archiver/catalogue/history/tree.js';
import type { Peer } from '../../../host/env/os/agent_socket.js';
import { errnoError } from '../../../host/observe/errors.js';
import { archive } from '../restore/site.js';
import { ON_DEMAND, Scene, TWO } from '../scene.js';
import { SimCluster } from '../sim_cluster.js';
import type { Item } from './audience_oracle.js';
import { USERS, itemsOf, kernelAllows, lineOf, pathOf } from './audience_oracle.js';
import { SharedView, simFiles } from './audience_site.js';

const POLICY = `${TWO}${ON_DEMAND}keep: 30d\n`;
/** The manual's 5 s, without the kernel's cache. */
const EFFECT_MS = 4000;
const ALL = USERS.map(({ uid }) => uid);
const OWNER = (USERS[0] as Peer).uid;

/** One archived file that all users may read. */
async function start({ hasVolume = true, names = 1 } = {}) {
  const s = await Scene.start(POLICY);
  const files = simFiles(s.mount);
  await files.write('file');
  files.chown('file', OWNER, 3000);
  for (let i = 1; i < names; i++) files.link('file', `name${i}`);
  await archive(s);

  const view = await SharedView.open(s, hasVolume);
  const items = await s.clock.until(itemsOf(view.history.listing));
  const item = items.find((each) => pathOf(each) === 'file') as Item;

  const readers = async (afterMs = EFFECT_MS): Promise<number[]> => {
    await s.clock.advance(afterMs);
    const shown = await s.clock.until(view.audience.protection(item.tree, lineOf(item), OWNER));
    return USERS.filter((user) => kernelAllows(user, shown, READ)).map(({ uid }) => uid);
  };
  return { s, files, view, readers };
}

void t.test('a chmod and a chown take effect while the view is in use', async (t) => {
  const { files, readers } = await start();
  const afterUse = async (): Promise<number[]> => {
    for (let i = 1; i < 20; i++) await readers(EFFECT_MS / 20);
    return readers(EFFECT_MS / 20);
  };
  t.strictSame(await readers(), ALL);

  files.protect('file', 0o600, null);
  t.strictSame(await afterUse(), [OWNER]);
  files.chown('file', OWNER + 1, 3000);
  t.strictSame(await afterUse(), []);
});

void t.test('a chmod under a later name outlasts the deletion', async (t) => {
  const { s, files, readers } = await start();
  files.rename('file', 'other');
  files.protect('other', 0o600, null);
  await archive(s);
  files.removeTree('other');
  t.strictSame(await readers(), [OWNER]);
});

void t.test('a file with many hard links costs few listings of its names', async (t) => {
  const { files, view, readers } = await start({ names: 100 });
  let listings = 0;
  view.onOpen = (volume) => {
    const links = volume.links.bind(volume);
    Object.defineProperty(volume, 'batch', { value: null });
    volume.links = async (ino) => {
      const found = await links(ino);
      listings += Number(found.length > 1);
      return found;
    };
  };

  t.strictSame([await readers(), listings], [ALL, 1], 'one for all names');
  files.link('file', 'another');
  t.strictSame([await readers(), listings], [[OWNER], 1], 'none beyond 100 names');
});

void t.test('a verdict that takes too long ends, and leaves the file to its owner', async (t) => {
  const { s, view, readers } = await start({ names: 100 });
  view.onOpen = (volume) => {
    const openPath = volume.openPath.bind(volume);
    volume.openPath = async (path) => {
      if (String(path).startsWith('name')) await s.clock.sleep(200);
      return await openPath(path);
    };
  };

  const startMs = s.clock.monotonicMs();
  t.strictSame(await readers(0), [OWNER]);
  t.ok(s.clock.monotonicMs() - startMs < 10_000, 'a whole verdict would take 20 s');
});

void t.test('a walk through a deep tree has linear cost', async (t) => {
  const DEPTH = 200;
  // The deepest path needs two lookups.
  const NAME = 'd'.repeat(30);
  const { s, files, view } = await start();
  for (let depth = 1; depth <= DEPTH; depth++) files.mkdir(`${NAME}/`.repeat(depth).slice(0, -1));
  await archive(s);
  await s.clock.advance(EFFECT_MS);
  const items = (await s.clock.until(view.history.refresh().then(itemsOf)))
    .filter(({ entries }) => entries[0]?.name.toString() === NAME);
  t.equal(items.length, DEPTH);

  // The volume is so slow that its answers expire many times during the walk.
  let lookups = 0;
  view.onOpen = (volume) => {
    volume.lookUp = async (dir, path) => {
      lookups++;
      if (path.length > PATH_BYTES) throw errnoError('ENAMETOOLONG');
      await s.clock.sleep(100);

      const from = items.find((each) => lineOf(each).ino === Number(dir));
      const whole = from === undefined ? String(path) : `${pathOf(from)}/${String(path)}`;
      return s.mount.lookup(whole)?.ino ?? null;
    };
  };
  await s.clock.advance(EFFECT_MS);
  const modeOf = async (item: Item): Promise<number> =>
    (await s.clock.until(view.audience.protection(item.tree, lineOf(item), OWNER))).mode;

  const lines = t.capture(Tree.prototype, 'line', Reflect.get(Tree.prototype, 'line'));
  const inodes = t.capture(LiveVolume.prototype, 'inode',
    Reflect.get(LiveVolume.prototype, 'inode'));
  for (const item of items) assert.equal(await modeOf(item), lineOf(item).mode);
  t.ok(lines.calls.length < 5 * DEPTH, `${lines.calls.length} lines of the catalogue`);
  t.ok(inodes.calls.length < 5 * DEPTH, `${inodes.calls.length} inodes of the volume`);
  t.ok(lookups < 1.5 * DEPTH, `${lookups} lookups`);

  const deepest = items.at(-1) as Item;
  files.rename(pathOf(deepest), 'moved');
  files.mkdir(pathOf(deepest));
  files.protect(pathOf(deepest), 0o700, null);
  await s.clock.advance(EFFECT_MS);
  lookups = 0;
  t.equal(await modeOf(deepest) & 0o777, 0o700, 'the directory that has its path now counts');
  t.equal(lookups, 2);

  files.removeTree(pathOf(items[DEPTH / 2] as Item));
  await s.clock.advance(EFFECT_MS);
  lookups = 0;
  t.equal(await modeOf(deepest), lineOf(deepest).mode, 'its path is gone');
  t.equal(lookups, 1);
});

void t.test('a save by rename during a lookup does not hide the heir', async (t) => {
  const { s, files, view, readers } = await start();
  for (const name of ['first', 'second']) {
    await files.write(name);
    files.chown(name, OWNER, 3000);
    files.protect(name, 0o600, null);
  }
  files.rename('first', 'file');

  view.onOpen = (volume) => {
    volume.lookUp = (_, name) => {
      const { ino } = s.mount.find(name.toString());
      if (files.modeOf('second') !== null) files.rename('second', 'file');
      return Promise.resolve(ino);
    };
  };
  t.strictSame(await readers(), [OWNER]);
});

void t.test("one user's many requests do not delay another user", async (t) => {
  const { s, files, view, readers } = await start();
  for (let i = 0; i < 200; i++) await files.write(`many${i}`);
  await archive(s);
  const items = await s.clock.until(view.history.refresh().then(itemsOf));
  await readers();

  view.onOpen = (volume) => {
    const openPath = volume.openPath.bind(volume);
    volume.openPath = async (path) => {
      await s.clock.sleep(20);
      return await openPath(path);
    };
  };
  await s.clock.advance(EFFECT_MS);
  const others = items.map((item) => view.audience.protection(item.tree, lineOf(item), OWNER + 1));
  await s.clock.advance(300);

  const startMs = s.clock.monotonicMs();
  t.strictSame(await readers(0), ALL);
  t.ok(s.clock.monotonicMs() - startMs < 500, 'the other requests take 2 s');
  await s.clock.until(Promise.all(others));
});

void t.test('an idle view has the volume closed', async (t) => {
  const { s, view, readers } = await start();
  await readers();
  t.equal(view.opens, 1);
  await s.clock.advance(100);
  t.equal(view.opens, 0);
});

void t.test('users are denied while the volume is unmounted, replaced or hung', async (t) => {
  const { s, view, readers } = await start();
  t.strictSame(await readers(), ALL);

  view.mount = null;
  t.strictSame(await readers(), [], 'unmounted');
  view.mount = s.mount;
  t.strictSame(await readers(), ALL);
  t.match(view.warnings, [/only root can read/, /available again/]);

  let respond = (): void => undefined;
  view.hang = new Promise((resolve) => { respond = resolve; });
  for (let i = 0; i < 4; i++) t.strictSame(await readers(), [], 'hung');
  t.equal(view.opens, 1, 'the requests do not accumulate');
  respond();
  t.strictSame(await readers(), ALL);

  view.mount = new SimCluster(s.clock, 3n).mount();
  t.strictSame(await readers(), [], 'another volume');
});

void t.test('users are denied while the policy turns their restore off', async (t) => {
  const { s, readers } = await start();
  t.strictSame(await readers(), ALL);
  await s.setPolicy(`${POLICY}users: {restore: off}\n`);
  t.strictSame(await readers(), []);
  await s.setPolicy(POLICY);
  t.strictSame(await readers(), ALL);
});

void t.test('users are denied while the newest part is on no target', async (t) => {
  const { s, files, readers } = await start();
  t.strictSame(await readers(), ALL);

  const before = new Set(s.near.objects.keys());
  files.protect('file', 0o600, null);
  await archive(s);
  files.removeTree('file');

  const away = [...s.near.objects].filter(([key]) => !before.has(key));
  for (const [key] of away) for (const { objects } of [s.near, s.far]) objects.delete(key);
  t.strictSame(await readers(), []);

  for (const [key, object] of away) s.near.objects.set(key, object);
  t.strictSame(await readers(), [OWNER], 'the part has the chmod');
});

void t.test('a chmod in an interim part counts as soon as that is uploaded', async (t) => {
  const { s, files, view, readers } = await start();
  const agent = s.agent(s.mount);
  await s.clock.advance(20_000);
  files.protect('file', 0o600, null);
  await files.write('file');
  await s.clock.advance(20_000);
  files.removeTree('file');
  agent.kill();
  await s.clock.advance(600_000);
  await archive(s);

  // The view lists the targets between the regular part and its interim parts.
  const { headers, unbroken, store } = await s.clock.until(view.history.refresh());
  const keys = [...headers.keys()].filter((id) => !unbroken.has(id))
    .map((id) => store.find(id)?.replicas[0]?.key);
  const late = [...s.near.objects].filter(([key]) => keys.includes(key));
  for (const [key] of late) for (const { objects } of [s.near, s.far]) objects.delete(key);
  await s.clock.until(view.history.refresh());
  t.strictSame(await readers(), ALL, 'no other part has the chmod');

  for (const [key, object] of late) s.near.objects.set(key, object);
  const list = s.near.list.bind(s.near);
  s.near.list = async function* (...args) {
    await s.clock.sleep(100);
    yield* list(...args);
  };
  t.strictSame(await readers(), [OWNER]);
});

void t.test('without a volume, a recorded chmod takes effect within a minute', async (t) => {
  const { s, files, readers } = await start({ hasVolume: false });
  t.strictSame(await readers(0), ALL);

  files.protect('file', 0o600, null);
  await archive(s);
  t.strictSame(await readers(60_000), [OWNER]);
});

for (const hasVolume of [true, false]) {
  void t.test(`a slow listing stalls no other request, volume: ${hasVolume}`, async (t) => {
    const { s, view, readers } = await start({ hasVolume });
    const delayMs = async (afterMs: number): Promise<number> => {
      const startMs = s.clock.monotonicMs() + afterMs;
      t.strictSame(await readers(afterMs), ALL);
      return s.clock.monotonicMs() - startMs;
    };
    await readers();

    const list = s.far.list.bind(s.far);
    s.far.list = async function* (...args) {
      await s.clock.sleep(600_000);
      yield* list(...args);
    };

    // As for the open of a file.
    void view.history.refresh();
    t.ok(await delayMs(1000) < 1000, "another request's listing");

    // Without a volume, only a listing can show a chmod.
    if (!hasVolume) return;
    t.ok(await delayMs(60_000) < 6000, 'the periodic listing');
    t.ok(await delayMs(1000) < 1000, 'the rest of that listing');
  });
}

void t.test('without a volume, active users do not wait for the periodic listing', async (t) => {
  const { s, readers } = await start({ hasVolume: false });
  await readers();

  const list = s.far.list.bind(s.far);
  s.far.list = async function* (...args) {
    await s.clock.sleep(8000);
    yield* list(...args);
  };

  const startMs = s.clock.monotonicMs();
  for (let i = 0; i < 30; i++) t.strictSame(await readers(5000), ALL);
  t.ok(s.clock.monotonicMs() - startMs < 30 * 5000 + 1000);
});
