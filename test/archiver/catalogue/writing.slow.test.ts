/**
 * Writing and maintaining the catalogue on a simulated cluster.
 * `SCOUTFS_SEED=n SCOUTFS_SEEDS=1` runs one random history.
 */
import t from 'tap';
import type { CatalogueDeps } from '../../../host/archiver/catalogue/catalogue.js';
import { Catalogue } from '../../../host/archiver/catalogue/catalogue.js';
import { Children } from '../../../host/archiver/catalogue/children.js';
import { describeOpen } from '../../../host/archiver/catalogue/describe.js';
import { takeOver } from '../../../host/archiver/catalogue/enter_parts.js';
import { InoSet } from '../../../host/archiver/catalogue/ino_set.js';
import { PartStore } from '../../../host/archiver/catalogue/part_store.js';
import { importLedgers, markMissingCopies } from '../../../host/archiver/recovery/ledgers.js';
import {
  DEAD, createLedgerFile, ledgerPath, objectName, readLedger,
} from '../../../host/archiver/state/ledger.js';
import { STATE_DIR } from '../../../host/archiver/volume/state_paths.js';
import { State } from '../../../host/archiver/state/state.js';
import type { Inode } from '../../../host/archiver/volume/volume.js';
import type { Clock } from '../../../host/env/clock.js';
import { randomFrom } from '../../../host/env/random.js';
import { ScoutfsError, errnoError } from '../../../host/observe/errors.js';
import { nightly } from '../../lib/mounted.js';
import { SEEDED, seedRange } from '../../lib/seeds.js';
import { MemoryTarget } from '../memory_target.js';
import type { SimMount } from '../sim_cluster.js';
import { S_IFDIR, S_IFMT, SimCluster } from '../sim_cluster.js';
import type { SimVolume } from '../sim_volume.js';
import { namespaceOf, snapshotOf } from './oracle.js';

const ARCHIVE = 'test';
const DAY_MS = 24 * 3600_000;

const neededParts = async () => new Set<number>();

/** Whether the catalogue on some target has an inode's last change. */
async function coveredBy(catalogue: Catalogue) {
  const targets = [...(await catalogue.survey()).targets.values()];
  return (node: { ino: bigint; metaSeq: bigint }) => targets.some(({ seq, failed }) =>
    seq > 0n && node.metaSeq <= seq && !failed.includes(Number(node.ino)));
}

class World {
  nowMs = 1e12;
  readonly warnings: string[] = [];
  readonly clock: Clock = {
    now: () => ({ sec: Math.floor(this.nowMs / 1000), nsec: this.nowMs % 1000 * 1e6 }),
    monotonicMs: () => this.nowMs, after: () => ({ cancel: () => undefined }),
    sleep: async () => undefined,
  };
  readonly cluster = new SimCluster(this.clock);
  readonly mount = this.cluster.mount();

  constructor(private seed: number,
    readonly targets: [MemoryTarget, MemoryTarget] =
    [new MemoryTarget('near'), new MemoryTarget('far', true)]) {}

  static async create(...args: ConstructorParameters<typeof World>): Promise<World> {
    const world = new World(...args);
    await State.create(world.mount.volume());
    return world;
  }

  readonly below = (n: number): number => (this.seed = this.seed * 48271 % 0x7fffffff) % n;

  deps(more: Partial<CatalogueDeps> = {}): CatalogueDeps {
    return { volume: this.mount.volume(), targets: this.targets, archiveId: ARCHIVE,
      uptime: () => ({ boot: 'host', ms: this.nowMs }),
      clock: this.clock, log: { warn: (text) => this.warnings.push(text), info: () => undefined },
      random: randomFrom((n) => Uint8Array.from({ length: n }, () => this.below(256))), ...more };
  }

  catalogue(more: Partial<CatalogueDeps> = {}): Catalogue {
    return new Catalogue(this.deps(more));
  }

  /** Commits and writes all that is due. @returns the number of lines */
  async write(more: Partial<CatalogueDeps> = {}): Promise<number> {
    this.nowMs += 1000;
    this.cluster.commitAll();
    return (await this.catalogue(more).write({ drain: true })).lines;
  }

  /** `INO PATH` for each name in the volume. */
  names(): string[] {
    return [...this.cluster.nodes.keys()].flatMap((ino) => this.cluster.pathsOf(ino)
      .filter((path) => !path.startsWith(STATE_DIR)).map((path) => `${ino} ${path}`)).sort();
  }

  async catalogued(targets: MemoryTarget[] = this.targets, atMs?: number): Promise<string[]> {
    const snapshot = await snapshotOf(targets, ARCHIVE, atMs);
    const found = [...await namespaceOf(snapshot)];
    return [...snapshot.chain.gaps, ...found.flatMap(([ino, { paths }]) =>
      paths.filter((path) => !path.startsWith(STATE_DIR)).map((path) => `${ino} ${path}`))].sort();
  }

  keys(target: MemoryTarget): string[] {
    return [...target.objects.keys()].sort();
  }
}

function changeSomething(w: World, mount: SimMount): void {
  const paths = w.names().map((name) => name.slice(name.indexOf(' ') + 1));
  const isDir = (path: string): boolean =>
    [...w.cluster.nodes.values()].some((node) => (node.mode & S_IFMT) === S_IFDIR &&
      w.cluster.pathsOf(node.ino)[0] === path);
  const any = (): string => paths[w.below(Math.max(1, paths.length))] ?? 'none';
  const fresh = (): string => {
    const dir = any();
    return `${isDir(dir) ? `${dir}/` : ''}${'n'.repeat(1 + w.below(3))}${w.below(4)}`;
  };
  const path = any();
  const removeTree = (): void => {
    for (const each of paths.filter((p) => p === path || p.startsWith(`${path}/`))
      .sort().reverse()) mount.unlink(each);
  };
  const actions = [
    () => mount.create(fresh()), () => mount.create(fresh()), () => mount.create(fresh()),
    () => mount.mkdir(fresh()), () => mount.mkdir(fresh()), () => { mount.rename(path, fresh()); },
    () => { mount.rename(path, fresh()); }, () => { if (!isDir(path)) mount.link(path, fresh()); },
    () => { mount.setXattr(path, 'user.x', String(w.below(99))); }, () => { mount.commit(); },
    () => { mount.unlink(path); }, () => { if (paths.length > 25) removeTree(); },
  ];
  try {
    actions[w.below(actions.length)]?.();
  } catch (e) {
    if (!(e instanceof ScoutfsError)) throw e;
  }
}

/** @returns the violations, and how many inodes the oracle has checked */
async function randomHistory(seed: number): Promise<{ violations: string[]; checked: number }> {
  const w = await World.create(seed * 7919);
  const mounts = [w.mount, w.cluster.mount()];
  // A single agent finds every deletion without a later base.
  const isAlone = seed % 3 === 1;
  const options = { baseIntervalMs: isAlone ? DAY_MS : 4000, limits: { inodes: 6, removals: 3,
    smallDirectoryBytes: 4, ...seed % 2 === 0 && { sliceInodes: 2, listedBytes: 8 } } };
  const covered = new Set<bigint>();
  const violations: string[] = [];
  let checked = 0;
  const agent = (index: number): Promise<unknown> => new Promise((resolve, reject) => {
    const mount = mounts[index] ?? w.mount;
    const volume = mount.volume();
    const killAfter = w.below(3) === 0 ? w.below(250) : Infinity;
    let steps = 0;
    volume.onStep = () => {
      if (w.below(25) === 0) changeSomething(w, mounts[w.below(2)] ?? mount);
      if (steps++ < killAfter) return;
      volume.kill();
      if (w.below(2) === 0 && index === 1) {
        mount.crash();
        mounts[1] = w.cluster.mount();
      }
      resolve(null);
    };
    const catalogue = w.catalogue({ volume, ...options });
    (w.below(3) > 0 ? catalogue.write() : catalogue.writeInBackground({ inodes: 6, isWanted: () => true }))
      // Without a queue, two agents that repeat their parts would void each other's indefinitely.
      .then(() => (index === 1 ? catalogue.writeDeferred(() => undefined) : undefined))
      .then(() => catalogue.maintain({ keepMs: 2000, neededParts }))
      .then(resolve, reject);
  });
  for (let round = 0; round < 25; round++) {
    w.nowMs += 1000;
    for (let n = w.below(8); n > 0; n--) changeSomething(w, mounts[w.below(2)] ?? w.mount);
    if (w.below(3) > 0) w.cluster.commitAll();
    await Promise.all(!isAlone && w.below(4) === 0 ? [agent(0), agent(1)] : [agent(w.below(2))]);
    const covers = await coveredBy(w.catalogue());
    const nodes = w.cluster.committedNodes();
    for (const name of w.names()) {
      const node = nodes.get(BigInt(parseInt(name, 10)));
      if (node !== undefined && covers(node)) covered.add(node.ino);
    }
    if (covered.size === 0) continue;
    // An inode that was once covered may have been released, and may change at any time after.
    const namespace = await namespaceOf(await snapshotOf(w.targets, ARCHIVE));
    for (const ino of [...covered].filter((each) => nodes.has(each))) {
      checked++;
      if (!namespace.has(Number(ino))) violations.push(`round ${round}: inode ${ino} is lost`);
    }
  }
  await w.write(options);
  await w.catalogue(options).writeDeferred(() => undefined);
  const [got, wanted] = [(await w.catalogued()).join('\n'), w.names().join('\n')];
  if (got !== wanted) violations.push(`at rest the catalogue has\n${got}\ninstead of\n${wanted}`);
  violations.push(...w.targets.flatMap((target) => target.overwritten));
  return { violations, checked };
}

t.test('random changes, kills and two agents lose no inode and end exact', SEEDED, async (t) => {
  const seeds = seedRange(nightly() ? 1000 : 8);
  let checked = 0;
  for (const seed of seeds) {
    const run = await randomHistory(seed);
    t.strictSame(run.violations.slice(0, 3), [], `seed ${seed}`);
    checked += run.checked;
  }
  t.ok(checked > 50 * seeds.length, 'the oracle ran');
});

function counting(w: World): { volume: SimVolume; calls: () => number } {
  const volume = w.mount.volume();
  let calls = 0;
  volume.onStep = () => { calls++; };
  return { volume, calls: () => calls };
}

t.test('the cost of a change does not depend on the size of its directory', async (t) => {
  const costs = [];
  for (const files of [1000, 4000]) {
    const w = await World.create(1);
    w.mount.mkdir('big');
    for (let i = 0; i < files; i++) w.mount.create(`big/file${i}`);
    await w.write();
    t.equal(await w.write(), 0, 'no part without a change');
    w.mount.create('big/one more');
    w.mount.setXattr('big/file7', 'user.x', '1');
    const { volume, calls } = counting(w);
    const added = await w.write({ volume });
    w.mount.unlink('big/file5');
    w.mount.rename('big/file6', 'big/file8');
    costs.push({ calls: calls(), added, removed: await w.write() });
    t.strictSame(await w.catalogued(), w.names());
  }
  t.strictSame(costs[1], costs[0]);
  t.match(costs[0], { added: 4, removed: 5 }, 'the changed inodes and their ancestors');
});

/** Makes `volume` count the bytes that are read from and written to the sets of children. */
function countChildrenBytes(volume: SimVolume): { read: number; written: number } {
  const bytes = { read: 0, written: 0 };
  const openPath = volume.openPath.bind(volume);
  volume.openPath = async (path) => {
    const file = await openPath(path);
    if (file === null || path !== `${STATE_DIR}/children`) return file;
    const [get, set] = [file.getXattr.bind(file), file.setXattr.bind(file)];
    file.getXattr = async (name) => {
      const value = await get(name);
      bytes.read += value?.length ?? 0;
      return value;
    };
    file.setXattr = (name, value, only) => {
      bytes.written += value.length;
      return set(name, value, only);
    };
    return file;
  };
  return bytes;
}

const WITH_TAILS = { smallDirectoryBytes: 0 };

/** The directory `big` has the file `first`, and `count` more known children. */
async function withKnownChildren(count: number):
Promise<{ w: World; children: Children; dir: number }> {
  const w = await World.create(1);
  w.mount.mkdir('big');
  w.mount.create('big/first');
  await w.write({ limits: WITH_TAILS });
  // The names before the stored tail are not read, so they need not exist.
  const dir = Number(w.mount.find('big').ino);
  const file = await w.deps().volume.openPath(`${STATE_DIR}/children`);
  if (file === null) throw errnoError('ENOENT');
  const children = new Children(file, w.deps().random);
  const known = await children.load(dir);
  const inos = known.inos.union(InoSet.of(Array.from({ length: count }, (_, i) => 1e6 + 2 * i)));
  await children.update(dir, () => inos, { inos, tail: known.tail });
  return { w, children, dir };
}

t.test('a new name reads and writes at most one page of known children', async (t) => {
  for (const count of [1000, 200_000]) {
    const { w, children, dir } = await withKnownChildren(count);
    for (const name of ['second', 'third']) {
      const { ino } = w.mount.create(`big/${name}`);
      const volume = w.mount.volume();
      const bytes = countChildrenBytes(volume);
      await w.write({ volume, limits: WITH_TAILS });
      t.ok(bytes.read < 32_000 && bytes.written < 32_000 && bytes.written > 0,
        `${count} children: ${JSON.stringify(bytes)}`);
      t.ok((await children.load(dir)).inos.has(Number(ino)));
    }
  }
});

t.test('a deletion is found in a directory whose children are in pages', async (t) => {
  const { w, children, dir } = await withKnownChildren(16_000);
  t.ok((await children.peek(dir)).isPartial);
  w.mount.create('big/second');
  await w.write({ limits: WITH_TAILS });
  w.mount.unlink('big/second');
  await w.write({ limits: WITH_TAILS });
  t.strictSame(await w.catalogued(), w.names());
});

t.test('a new small directory is not listed, and its deletions are still found', async (t) => {
  const w = await World.create(1);
  await w.write();
  const dir = w.mount.mkdir('new');
  for (const name of ['a', 'b']) w.mount.create(`new/${name}`);

  const volume = w.mount.volume();
  const [open, listed] = [volume.open.bind(volume), new Set<bigint>()];
  volume.open = async (ino) => {
    const file = await open(ino);
    if (file === null) return null;
    const entries = file.entries.bind(file);
    return Object.assign(file, { entries(from?: bigint) {
      listed.add(ino);
      return entries(from);
    } });
  };
  await w.write({ volume });
  t.strictSame([listed.has(1n), listed.has(dir.ino)], [true, false]);

  w.mount.unlink('new/a');
  await w.write();
  t.strictSame(await w.catalogued(), w.names());
});

t.test('the next listing restores a lost set of known children', async (t) => {
  const w = await World.create(1);
  await w.write();
  const dir = w.mount.mkdir('old');
  w.mount.create('old/a');
  await w.write();

  await using file = await w.mount.volume().openPath(`${STATE_DIR}/children`) as Inode;
  await new Children(file, w.deps().random).update(Number(dir.ino), () => InoSet.EMPTY, null);
  w.mount.create('old/b');
  await w.write();

  w.mount.unlink('old/a');
  await w.write();
  t.strictSame(await w.catalogued(), w.names());
});

t.test('a directory with scattered inode numbers spans several xattrs', async (t) => {
  const w = await World.create(1);
  const file = await w.deps().volume.openPath(`${STATE_DIR}/children`);
  if (file === null) throw errnoError('ENOENT');
  const children = new Children(file, w.deps().random);
  const set = InoSet.of(Array.from({ length: 50_000 }, (_, i) => 1 + 3 * i));
  await children.update(7, () => set, null);
  t.equal(String((await children.load(7)).inos), String(set));
  t.equal((await file.hiddenXattrNames()).length, 11, 'head, index, 7 pages and 2 empty ones');
  await children.update(7, () => InoSet.EMPTY, null);
  t.strictSame(await file.hiddenXattrNames(), []);
});

t.test('a file in a directory that keeps changing has its path', async (t) => {
  const w = await World.create(1);
  const idle = w.cluster.mount();
  idle.create('elsewhere');
  await w.write();
  w.mount.mkdir('busy');
  const file = w.mount.create('busy/file');
  w.mount.commit();
  idle.setXattr('elsewhere', 'user.x', 'holds the committed sequence number back');
  w.mount.create('busy/later');
  w.mount.commit();
  await w.catalogue().write();
  t.ok((await coveredBy(w.catalogue()))(file));
  t.ok((await w.catalogued()).includes(`${file.ino} busy/file`));
});

t.test('nothing is covered until a target has returned the part intact', async (t) => {
  const w = await World.create(1);
  const [near, far] = w.targets;
  w.mount.create('a');
  near.corruptPuts = true;
  far.failing = 'down';
  await t.rejects(w.write(), { code: 'CATALOGUE_NOT_WRITTEN' });
  t.equal((await w.catalogue().coverage()).seq, 0n);
  far.failing = null;
  await w.write();
  t.strictSame(await w.catalogued([far]), w.names());
  near.corruptPuts = false;
  t.match(await w.catalogue().maintain({ keepMs: null, verify: true }), { filled: 1, corrupt: 0 });
  t.strictSame(await w.catalogued([near]), w.names());
});

t.test('a lagging target is filled, and a lost part starts a new base', async (t) => {
  const w = await World.create(1);
  const [near, far] = w.targets;
  for (const name of ['a', 'b', 'c']) {
    far.failing = name === 'b' ? 'down' : null;
    w.mount.create(name);
    await w.write();
  }
  t.strictSame(await w.catalogued([far]), w.names().slice(0, 1), 'it gets no part after a gap');
  t.equal((await w.catalogue().maintain({ keepMs: DAY_MS })).filled, 2);
  t.strictSame(await w.catalogued([far]), w.names());

  near.objects.delete(w.keys(near)[1] ?? '');
  far.failing = 'down';
  t.strictSame((await w.catalogue().maintain({ keepMs: DAY_MS })).lost, [], 'one target is down');
  far.failing = null;
  far.objects.delete(w.keys(far)[1] ?? '');
  t.equal((await w.catalogue().maintain({ keepMs: DAY_MS })).lost.length, 1);
  t.equal((await w.catalogue().coverage()).seq, 0n, 'releases stop');
  await w.write();
  t.strictSame(await w.catalogued(), w.names());
});

t.test('parts are deleted when a later base has been complete for keep', async (t) => {
  const w = await World.create(1);
  const [near, far] = w.targets;
  const history = new Map<number, string[]>();
  const foreign = 'n/000000000001.0000000000001-0000000000000000.gz';
  for (let day = 0; day < 24; day++) {
    w.nowMs += DAY_MS;
    w.mount.create(`day${day}`);
    if (day > 0 && day % 3 === 0) w.mount.unlink(`day${day - 1}`);
    await w.write();
    history.set(w.nowMs, w.names());
    t.equal(await w.catalogue().coveredFor(0), (await w.catalogue().coverage()).seq);
    if (day === 16) near.objects.set(foreign, { bytes: Buffer.of(), state: 'warm' });
    far.failing = day === 12 ? 'down' : null;
    await w.catalogue().maintain({ keepMs: 5 * DAY_MS, neededParts });
  }
  const numbers = (target: MemoryTarget): number[] =>
    w.keys(target).map((k) => parseInt(k.slice(2), 10));
  t.strictSame(numbers(far), [15, 16, 17, 18, 19, 20, 21, 22, 23, 24]);
  t.strictSame(numbers(near), [1, ...numbers(far)], 'an unknown object stays');
  for (const [timeMs, names] of [...history].slice(-6)) {
    t.strictSame(await w.catalogued(w.targets, timeMs), names);
  }
  t.equal(await w.catalogue().coveredFor(20 * DAY_MS), 0n);
});

t.test('an inode that cannot be read is not covered and does not stop the others', async (t) => {
  const w = await World.create(1);
  const [bad, good] = [w.mount.create('bad'), w.mount.create('good')];
  const volume = w.mount.volume();
  const links = volume.links.bind(volume);
  if (volume.batch !== null) volume.batch.refuses = (ino) => ino === bad.ino;
  volume.links = (ino) => ino === bad.ino ? Promise.reject(errnoError('EIO')) : links(ino);
  await w.write({ volume });
  t.strictSame([bad, good].map(await coveredBy(w.catalogue())), [false, true]);
  t.match(w.warnings, [new RegExp(`cannot read inode ${bad.ino}`)]);
  await w.write();
  t.strictSame(await w.catalogued(), w.names());
  t.strictSame((await w.catalogue().status()).failed, []);
});

t.test('a volume that did not write the newest part writes nothing until it adopts', async (t) => {
  const original = await World.create(1);
  original.mount.create('a');
  await original.write();
  const clone = await World.create(2, original.targets);
  clone.mount.create('b');
  t.match(await clone.catalogue().ownership(), { owned: false, reason: /archive adopt/ });
  await t.rejects(clone.write(), { code: 'ARCHIVE_NOT_OWNER' });
  await t.rejects(clone.catalogue().maintain({ keepMs: 0 }), { code: 'ARCHIVE_NOT_OWNER' });
  t.strictSame(await original.catalogued(), original.names());

  t.equal(await takeOver(clone.deps(), await PartStore.list(clone.targets, ARCHIVE)), 1);
  await clone.write();
  t.strictSame(await clone.catalogued(), clone.names());
  t.strictSame(await clone.catalogued(clone.targets, original.nowMs), original.names());
  t.equal((await original.catalogue().ownership()).owned, false);
});

t.test('adopting merges ledgers, restarts grace periods and finds deleted copies', async (t) => {
  const newer = await World.create(1);
  const older = await World.create(2, newer.targets);
  const copy = { size: 1, sha256: '0'.repeat(64), gaps: [], written: 1, verified: 1 };
  const set = async (w: World, id: bigint, name: string, value: object): Promise<void> => {
    await createLedgerFile(w.deps().volume, id);
    w.mount.setXattr(ledgerPath(id), name, JSON.stringify(value));
  };
  const near = (fact: Parameters<typeof objectName>[0], key: string): string =>
    objectName(fact, { target: 'near', key });
  await set(older, 1n, near('put', 'c/first'), { since: 1 });
  await set(older, 2n, near('copy', 'c/deleted'), copy);
  await set(newer, 1n, near('copy', 'c/first'), copy);
  await set(newer, 1n, near('old', 'c/first'), { since: 1, seq: '1' });
  await set(newer, 1n, near('copy', 'c/second'), copy);
  await set(newer, 1n, DEAD, { since: 1 });
  for (const key of ['c/first', 'c/second']) await newer.targets[0].put(key, [Buffer.of(1)]);
  await newer.write();

  const deps = older.deps();
  await importLedgers(deps, await snapshotOf(newer.targets, ARCHIVE));
  t.equal(await markMissingCopies(deps, older.targets), 1);
  const [merged, deleted] = [await readLedger(deps.volume, 1n), await readLedger(deps.volume, 2n)];
  t.strictSame([merged?.dead, merged?.uploads, merged?.copies.map((c) => [c.key, c.old, c.bad])],
    [null, [], [['c/first', { since: older.nowMs }, null], ['c/second', null, null]]]);
  t.strictSame([deleted?.repair, deleted?.copies[0]?.bad?.reason],
    [true, 'not found on the target']);
});

t.test('mass read errors fail the part, and the next part has every inode', async (t) => {
  const w = await World.create(1);
  for (let i = 0; i < 1100; i++) w.mount.create(`f${i}`);
  const volume = w.mount.volume();
  if (volume.batch !== null) volume.batch.refuses = () => true;
  volume.links = () => Promise.reject(errnoError('EIO'));
  await t.rejects(w.write({ volume }), { code: 'CATALOGUE_FAILED' });
  t.equal((await w.catalogue().coverage()).seq, 0n);
  await w.write();
  t.equal((await w.catalogued()).join(), w.names().join());
});

t.test('a file that changes while it is described keeps its record, and no holes', async (t) => {
  const w = await World.create(1);
  const node = Object.assign(w.mount.create('f'), { size: 8192 });
  w.mount.setXattr('f', 'scoutfs.hide.arc.1', '{}');
  const volume = w.mount.volume();
  await using file = await volume.open(node.ino) as Inode;
  t.strictSame((await describeOpen(volume, file))?.inode.holes, [[0n, 8192n]]);
  const getXattr = file.getXattr.bind(file);
  file.getXattr = (name) => {
    node.xattrs.clear();
    node.xattrs.set('scoutfs.hide.arc.1.1', Buffer.from('{}'));
    return getXattr(name);
  };
  file.extents = async () => {
    node.dataVersion++;
    return [];
  };
  const line = (await describeOpen(volume, file))?.inode;
  t.strictSame([line?.holes, line?.xattrs.map(({ name }) => String(name))],
    [[], ['scoutfs.hide.arc.1.1']]);
});
