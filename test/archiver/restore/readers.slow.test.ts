/**
 * Compares each reader of the catalogue's history with `Snapshot`, on random histories with interim
 * parts, diverged branches, and expired, lost and corrupt parts. SCOUTFS_SEEDS=N runs more.
 */
import assert from 'node:assert/strict';
import t from 'tap';
import { firstCompleteAfter, selectHead } from '../../../host/archiver/catalogue/chain.js';
import type { Wanted } from '../../../host/archiver/catalogue/earlier.js';
import { decoded, findEarlier } from '../../../host/archiver/catalogue/earlier.js';
import { Excerpt } from '../../../host/archiver/catalogue/index/excerpt.js';
import type { InodeLine } from '../../../host/archiver/catalogue/line.js';
import { encodeLine, inoOfLine } from '../../../host/archiver/catalogue/line.js';
import { Lineage } from '../../../host/archiver/catalogue/lineage.js';
import { PartStore } from '../../../host/archiver/catalogue/part_store.js';
import { eventsIn } from '../../../host/archiver/catalogue/removal.js';
import type { Entry, Namespace } from '../../../host/archiver/catalogue/snapshot.js';
import { Snapshot } from '../../../host/archiver/catalogue/snapshot.js';
import { History } from '../../../host/archiver/catalogue/history.js';
import { excerptForSearch } from '../../../host/archiver/restore/search_excerpt.js';
import { ALL } from '../../../host/archiver/restore/user/rights.js';
import { UserAccess } from '../../../host/archiver/restore/user/user_access.js';
import { decodePath } from '../../../host/env/os/path_bytes.js';
import { seeded } from '../../lib/core.js';
import { ARCHIVE, DIR, FILE, SYMLINK, keyOf } from '../catalogue/crafted.js';
import { memoryScratch } from '../catalogue/oracle.js';
import { BOB } from '../users/in_process.js';
import { Archive, sourceOf } from './archive.js';
import { History as RandomHistory } from './history.js';

const SEEDS = Number(process.env['SCOUTFS_SEEDS'] ?? 12);
const OPTIONS = { scratch: memoryScratch, warn: () => undefined };

interface Sample {
  seed: number;
  a: Archive;
  store: PartStore;
  lineage: Lineage;
  paths: (readonly Buffer[])[];
  history: History;
  /** One for each readable part. */
  snapshots: Snapshot[];
  hasAllParts: boolean;
}

/** Twelve seeds combine three shapes of history with four kinds of loss. */
async function sampleOf(seed: number): Promise<Sample> {
  const a = new Archive(t);
  const random = new RandomHistory(a, seeded(seed));
  while (random.parts < 25) {
    if (seed % 3 >= 1 && random.parts % 9 === 4) await random.interim();
    if (seed % 3 === 2 && random.parts % 9 === 8) await random.diverge();
    await random.step();
  }

  const victim = 1 + seed % 23;
  if (seed % 4 === 1) random.expire();
  if (seed % 4 === 2) random.lose(victim);
  if (seed % 4 === 3) for (const each of [a.near, a.far]) each.objects.get(keyOf(victim))?.bytes.fill(0);

  const store = await PartStore.list([a.near], ARCHIVE);
  const lineage = await Lineage.allTimelines(store);
  const history = await History.load(lineage, memoryScratch, OPTIONS);
  const snapshots = await Promise.all(
    history.parts.map(({ id }) => Snapshot.load(store, { ...OPTIONS, headId: id })));
  const paths = [...random.paths].map((path) => sourceOf(path).names);
  return { seed, a, store, lineage, paths, history, snapshots, hasAllParts: seed % 4 === 0 };
}

const samples: Sample[] = [];
for (let seed = 1; seed <= SEEDS; seed++) samples.push(await sampleOf(seed));
// Losses and branches leave few views, so some more histories have neither.
for (let i = 1; i <= SEEDS / 6; i++) samples.push(await sampleOf(12 * (SEEDS + i)));

/** @param compare returns the number of its comparisons, so that it cannot pass without any */
function onEachSample(title: string, compare: (sample: Sample) => Promise<number>,
  perSeedMin = 1): void {
  void t.test(title, async (t) => {
    let count = 0;
    for (const sample of samples) {
      await t.resolves(async () => { count += await compare(sample); }, `seed ${sample.seed}`);
    }
    t.ok(count > perSeedMin * SEEDS, `${count} comparisons`);
  });
}

async function walkOf(namespace: Namespace, dir = 1, above: Buffer[] = []):
Promise<(Entry & { path: Buffer[] })[]> {
  const entries = [];
  for await (const entry of namespace.children(dir)) {
    const path = [...above, entry.name];
    if (String(path[0]) === '.scoutfs-archive') continue;
    entries.push({ ...entry, path });
    if (entry.inode.mode === DIR) entries.push(...await walkOf(namespace, entry.inode.ino, path));
  }
  return entries;
}

const isWhole = ({ chain }: Snapshot): boolean => chain.complete && chain.gaps.length === 0;

const textOf = ({ nlink, inode }: Entry): string =>
  `${nlink} ${encodeLine({ ...inode, links: [] })}`;

/** For each part, what its snapshot has at a path. */
function statesIn({ snapshots }: Sample, path: readonly Buffer[]): Promise<(string | null)[]> {
  return Promise.all(snapshots.map(async (snapshot) => {
    const entry = await snapshot.lookup(path);
    return entry && textOf(entry);
  }));
}

onEachSample('the spans of a path are its states in the snapshots', async (s) => {
  for (const path of s.paths) {
    const history = await s.history.lookup(path);
    const states = s.snapshots.map((_, part) => {
      const exists = history?.spans.some(({ from, to }) => from <= part && part < to) === true;
      return exists ? textOf(history.entryAt(part)) : null;
    });
    assert.deepEqual(states, await statesIn(s, path), path.join('/'));
  }
  return s.paths.length;
});

/** The last snapshot with the path; for a file, the last with the latest line of its entry. */
async function lastStateIn({ snapshots }: Sample, path: readonly Buffer[],
  lines: readonly string[][]): Promise<number> {
  let best: { part: number; dir: number | undefined; order: number } | undefined;
  for (const [part, snapshot] of [...snapshots.entries()].reverse()) {
    const entry = await snapshot.lookup(path);
    if (entry === null) continue;

    const dir = path.length === 1 ? 1 : (await snapshot.lookup(path.slice(0, -1)))?.inode.ino;
    if (entry.inode.mode === DIR || (best !== undefined && best.dir !== dir)) {
      return best?.part ?? part;
    }

    const hasName = (inode: InodeLine): boolean =>
      inode.links.some((link) => link.dir === dir && link.name.equals(entry.name));
    const order = lines.slice(0, part + 1).flat().findLastIndex((text) => {
      const inode = inoOfLine(text) === entry.inode.ino ? decoded(text) : null;
      return inode !== null && hasName(inode) &&
        textOf({ ...entry, nlink: inode.links.length, inode }) === textOf(entry);
    });
    if (best === undefined || order > best.order) best = { part, dir, order };
  }
  return best?.part ?? -1;
}

onEachSample('the last state of a path is the last written one in the snapshots', async (s) => {
  const lines = await Promise.all(s.history.parts.map(async (listed) =>
    [...(await s.store.read(listed, () => undefined))?.batches() ?? []].flat()));

  for (const path of s.paths) {
    const states = await statesIn(s, path);
    const last = await lastStateIn(s, path, lines);

    await using narrow =
      await History.load(s.lineage, memoryScratch, { ...OPTIONS, only: [path] });
    for (const history of [s.history, narrow]) {
      const state = (await history.lastStates([path], () => false)).get(path);
      assert.deepEqual([state?.part.id, state?.entries.map(textOf).at(-1)],
        [s.snapshots[last]?.chain.head.id, states[last]], path.join('/'));
    }
  }
  return s.paths.length;
});

onEachSample('a view of the history equals the snapshot of that part', async (s) => {
  let count = 0;
  for (const snapshot of s.snapshots) {
    const view = s.history.viewAt(snapshot.chain.head);
    if (view === null) continue;
    assert.deepEqual([view.chain, view.root, await walkOf(view)],
      [snapshot.chain, snapshot.root, await walkOf(snapshot)]);
    count++;
  }
  return count;
}, 10);

onEachSample('an excerpt gives the same snapshots', async ({ store, paths, snapshots }) => {
  await using excerpt = await Excerpt.load(store, { ...OPTIONS, paths, withTrees: true });
  for (const whole of snapshots) {
    const narrow = await Snapshot.load(excerpt.store, { ...OPTIONS, headId: whole.chain.head.id });
    assert.deepEqual([narrow.chain, await walkOf(narrow)], [whole.chain, await walkOf(whole)]);
  }
  return snapshots.length;
});

onEachSample('the catalogue begins at a snapshot without gaps', async (s) => {
  const numbers = [0, 5, 10, 15];
  for (const number of numbers) {
    const first = await firstCompleteAfter(s.store, number, OPTIONS.warn);
    const heads = s.snapshots.filter(isWhole).map(({ chain }) => chain.head)
      .filter((head) => head.number > number);
    if (s.hasAllParts) assert.equal(first, heads[0]);
    else assert.ok(first === null || heads.includes(first));
  }
  return numbers.length;
});

onEachSample('the search for earlier versions offers each copy that a snapshot has', async (s) => {
  const entries = (await Promise.all(s.snapshots.map((snapshot) => walkOf(snapshot)))).flat();
  const files = entries.filter(({ inode }) => inode.mode === FILE && inode.xattrs.length > 0);
  const missed = new Set(files.map(({ inode }) => ({ inode, path: null })));
  await findEarlier(s.lineage, [...missed], OPTIONS, (wanted, { inode }) =>
    encodeLine({ ...inode, links: [] }) === encodeLine(wanted.inode) && missed.delete(wanted));
  assert.deepEqual([...missed], []);
  return files.length;
});

/** Every line that the search offers, in order. */
async function offersIn(lineage: Lineage, file: Wanted): Promise<unknown[]> {
  const offers: unknown[] = [];
  const searched = await findEarlier(lineage, [file], OPTIONS, (_, earlier) => {
    offers.push({ ...earlier, part: earlier.part.position });
    return false;
  });
  return [...offers, searched];
}

onEachSample('the search for earlier versions is offered the same by its excerpts', async (s) => {
  const files: Wanted[] = [];
  for (const snapshot of s.snapshots.filter((_, i) => i % 5 === 4)) {
    for (const { inode, name, path } of await walkOf(snapshot)) {
      if (inode.mode !== FILE) continue;

      const dir = (await snapshot.lookup(path.slice(0, -1)))?.inode.ino ?? 1;
      const text = Buffer.from(path.map((each) => each.toString('latin1')).join('/'), 'latin1');
      // Each of the three keys must suffice.
      files.push([
        { inode: { ...inode, links: [] }, path: null },
        { inode: { ino: 9999, crtime: 0n, links: [{ dir, name }] }, path: null },
        { inode: { ino: 9999, crtime: 0n, links: [{ dir: 9998, name }] }, path: text },
      ][files.length % 3] as Wanted);
    }
  }

  let count = 0;
  const compare = async (batches: number): Promise<void> => {
    await using recovery = await s.a.open({});
    for (const file of files) {
      await using excerpt = await excerptForSearch(recovery, async function* () { yield file; }, batches);
      assert.ok(excerpt !== null);
      const offers = await offersIn(recovery.history, file);
      assert.deepEqual(await offersIn(recovery.history.readFrom(excerpt.store), file), offers);
      count += offers.length - 1;
    }
  };
  await compare(2);
  await s.a.index();
  await compare(1).finally(() => {
    for (const target of [s.a.near, s.a.far]) {
      for (const key of s.a.tables(target)) target.objects.delete(key);
    }
  });
  return count;
}, 10);

// A symlink needs no copy, so the snapshots alone decide which of its versions can be restored.
onEachSample('versions lists the symlinks of the snapshots without gaps', async (s) => {
  const mtimes = new Map<string, Set<bigint>>();
  for (const snapshot of s.snapshots.filter(isWhole)) {
    // `restore --at` also needs --allow-gaps if a missing part may have been the newest then.
    const { gaps } = await selectHead(s.store, { ...OPTIONS, atMs: snapshot.chain.head.timeMs });
    if (gaps.length > 0) continue;

    for (const { path, inode } of await walkOf(snapshot)) {
      if (inode.mode !== SYMLINK) continue;
      const text = path.map(decodePath).join('/');
      mtimes.set(text, (mtimes.get(text) ?? new Set<bigint>()).add(inode.mtime));
    }
  }

  for (const [path, wanted] of mtimes) {
    const { versions } = await s.a.versions(path);
    const symlinks = versions.filter(({ inode }) => inode.mode === SYMLINK);
    assert.deepEqual(new Set(symlinks.map(({ inode }) => inode.mtime)), wanted, path);
  }
  return mtimes.size;
});

onEachSample('a user may restore all of the newest snapshot, which is public', async (s) => {
  if (!s.hasAllParts) return 0;
  const all = (): Promise<number> => Promise.resolve(ALL);
  const access = new UserAccess(BOB, { rights: all, ofInode: all, ofSuccessor: all,
    at: async () => null, ownerOf: async () => null });
  await using recovery = await s.a.open({ forUser: { access, log: OPTIONS.warn } });
  await recovery.narrow({ paths: s.paths, withTrees: true });

  const newest = s.snapshots.at(-1) as Snapshot;
  const entries = await walkOf(newest);
  for (const { inode, path } of entries) {
    assert.ok(await access.allows('read', inode, path, newest.chain.head.number), path.join('/'));
  }
  return entries.length;
});

/** `DIR/NAME PART KIND INO` for each name that a line has and the next line of its inode lacks. */
async function droppedNames(store: PartStore): Promise<string[]> {
  const namesOf = (inode: InodeLine | null): string[] =>
    inode?.links.map(({ dir, name }) => `${dir}/${name.toString('hex')}`) ?? [];
  const names = new Map<number | null, string[]>();
  const dropped: string[] = [];
  for (const listed of store.parts) {
    const part = await store.read(listed, () => undefined);
    if (part?.header.previous === null) names.clear();
    for (const text of [...part?.batches() ?? []].flat()) {
      const ino = inoOfLine(text);
      const before = names.get(ino) ?? [];
      const after = namesOf(decoded(text));
      const kind = after.every((name) => before.includes(name)) ? 'deleted' : 'moved';
      for (const name of before) {
        if (!after.includes(name)) dropped.push(`${name} ${listed.number} ${kind} ${ino}`);
      }
      names.set(ino, after);
    }
  }
  return dropped;
}

onEachSample('the events of names are the differences between successive lines', async (s) => {
  const found: string[] = [];
  for (let dir = 1; dir < 100; dir++) {
    for await (const { name, part, kind, ino } of eventsIn(s.history, dir, 0, Infinity)) {
      if (kind !== 'deleted' && kind !== 'moved') continue;
      found.push(`${dir}/${name} ${s.history.parts[part]?.number} ${kind} ${ino}`);
    }
  }
  assert.deepEqual(found.sort(), (await droppedNames(s.store)).sort());
  return found.length;
});
