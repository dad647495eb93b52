/**
 * The stored children of a directory, compared with a plain Set, under kills, concurrent agents
 * and agents of the previous release. Pages are tiny. `SCOUTFS_SEED=n` runs one random history.
 */
import t from 'tap';
import type { Listed, Tail } from '../../../host/archiver/catalogue/children.js';
import { Children } from '../../../host/archiver/catalogue/children.js';
import { InoSet } from '../../../host/archiver/catalogue/ino_set.js';
import type { Inode } from '../../../host/archiver/volume/volume.js';
import type { Random } from '../../../host/env/random.js';
import { seededRandom } from '../../lib/treespace.js';
import { ReleasedChildren } from './released_children.js';

const DIR = 7;
const PAGE_CHARS = 48;
const KILLED = new Error('killed');

class Store {
  readonly xattrs = new Map<string, Buffer>();
  /** Such as `get 7.index`. */
  readonly calls: string[] = [];

  /** @param before runs before each call; it can delay the call, or throw */
  file(before: () => Promise<void> = async () => undefined): Inode {
    const call = async (verb: string, name: string): Promise<void> => {
      await before();
      this.calls.push(`${verb} ${name.replace(/.*dir\./, '')}`);
    };
    const file: Pick<Inode, 'getXattr' | 'setXattr' | 'removeXattr'> = {
      getXattr: (name) => call('get', name).then(() => this.xattrs.get(name) ?? null),
      removeXattr: (name) => call('remove', name).then(() => this.xattrs.delete(name)),
      setXattr: async (name, value, only) => {
        await call('set', name);
        if (only !== undefined && this.xattrs.has(name) === (only === 'create')) return false;
        this.xattrs.set(name, Buffer.from(value));
        return true;
      },
    };
    return file as Inode;
  }
}

/** A directory in which every name has one byte. */
class Directory {
  /** The position of each child. */
  readonly entries = new Map<number, bigint>();
  /** The children at each tail that a listing has returned. */
  readonly listed = new Map<string, string>();
  private next = 0n;

  create(ino: number): void {
    this.entries.set(ino, ++this.next);
  }

  after(position: bigint): InoSet {
    return InoSet.of([...this.entries].flatMap(([ino, at]) => (at > position ? ino : [])));
  }

  /** Omits the names up to `from` if all of them still exist. */
  list(from: Tail | null): Listed {
    const tail = { size: this.entries.size, next: this.next };
    this.listed.set(`${tail.size}/${tail.next}`, String(this.after(0n)));
    const inos = this.after(from?.next ?? 0n);
    return from !== null && from.size + [...inos].length === tail.size
      ? { inos, after: from, tail } : { inos: this.after(0n), tail };
  }
}

class History {
  readonly store = new Store();
  readonly directory = new Directory();
  readonly violations: string[] = [];
  readonly random: Random;
  private top = 1;

  constructor(readonly seed: number) {
    this.random = seededRandom(seed);
  }

  /** Mostly above all earlier numbers. */
  newIno(): number {
    const { random } = this;
    return random.below(3) === 0 ? 1 + random.below(this.top) : this.top += 1 + random.below(6);
  }

  changeDirectory(): void {
    const { directory, random } = this;
    for (let n = random.below(8) === 0 ? 20 : random.below(3); n > 0; n--) {
      const ino = this.newIno();
      if (!directory.entries.has(ino)) directory.create(ino);
    }
    const inos = [...directory.entries.keys()];
    if (random.below(10) === 0) directory.entries.delete(inos[random.below(inos.length + 1)] ?? 0);
  }

  /** What the collector does for one part. `change` gets the inodes that must and may be stored. */
  async part(file: Inode, change = { more: InoSet.EMPTY, less: InoSet.EMPTY }): Promise<void> {
    const { directory, random } = this;
    // A child with a line, which the listing lacks.
    const extra = InoSet.of(random.below(10) === 0 ? [this.newIno()] : []);
    const released = random.below(10) === 0 && new ReleasedChildren(file, random, PAGE_CHARS);
    const children = new Children(file, random, PAGE_CHARS);
    if (!released && random.below(8) === 0) {
      change.more = extra;
      return children.add(DIR, extra, null);
    }
    const peeked = released ? null : await children.peek(DIR);
    let listing = directory.list(peeked?.isPartial === true ? peeked.tail : null);
    if (listing.after === undefined) {
      const known = await (released || children).load(DIR);
      listing = directory.list(null);
      change.less = known.inos.minus(listing.inos).minus(extra);
    }
    const more = change.more = listing.inos.union(extra);
    if (released) await released.update(DIR, (inos) => inos.union(more), listing);
    else await children.add(DIR, more, listing);
    if (change.less.isEmpty) return;
    await (released || children).update(DIR, (inos) => inos.minus(change.less), listing);
  }

  /** Checks that both releases can read the set, and that it equals the listing of its tail. */
  async check(): Promise<InoSet> {
    const copy = new Store();
    for (const [name, value] of this.store.xattrs) copy.xattrs.set(name, value);
    const children = new Children(copy.file(), this.random, PAGE_CHARS);
    const known = await children.load(DIR);
    const old = await new ReleasedChildren(copy.file(), this.random, PAGE_CHARS).load(DIR);
    this.expect(String(old.inos) === String(known.inos), 'the releases read different sets');
    this.expect(!known.inos.isEmpty || old.pages.length === 0, 'the pages are unreadable');
    for (const { tail } of [known, old, await children.peek(DIR)]) {
      this.expect(tail === null ||
        this.directory.listed.get(`${tail.size}/${tail.next}`) === String(known.inos),
      'the tail does not match the set');
    }
    return known.inos;
  }

  expect(holds: boolean, what: string): void {
    if (!holds) this.violations.push(`seed ${this.seed}: ${what}`);
  }
}

async function ignoreKill(work: Promise<void>): Promise<boolean> {
  return work.then(() => true, (e: unknown) => {
    if (e !== KILLED) throw e;
    return false;
  });
}

async function oneAgentAtATime(h: History): Promise<void> {
  let model = new Set<number>();
  for (let round = 0; round < 100; round++) {
    h.changeDirectory();
    let calls = h.random.below(3) === 0 ? h.random.below(1 << h.random.below(8)) + 3 : Infinity;
    const change = { more: InoSet.EMPTY, less: InoSet.EMPTY };
    const isComplete = await ignoreKill(h.part(h.store.file(async () => {
      if (calls-- <= 0) throw KILLED;
    }), change));
    const stored = await h.check();
    const wanted = new Set([...model, ...change.more].filter((ino) => !change.less.has(ino)));
    const required = isComplete ? wanted : [...model].filter((ino) => wanted.has(ino));
    h.expect([...required].every((ino) => stored.has(ino)), 'a child is lost');
    h.expect([...stored].every((ino) => wanted.has(ino) || (!isComplete && model.has(ino))),
      'the set has a wrong child');
    model = new Set(stored);
  }
}

async function concurrentAgents(h: History): Promise<void> {
  const agent = async (): Promise<void> => {
    for (let round = 0; round < 30; round++) {
      h.changeDirectory();
      await ignoreKill(h.part(h.store.file(async () => {
        // A long stall lets the other agent complete several parts.
        const turns = h.random.below(h.random.below(12) === 0 ? 2000 : 8);
        for (let turn = 0; turn < turns; turn++) await Promise.resolve();
        if (h.random.below(150) === 0) throw KILLED;
      })));
      await h.check();
    }
  };
  await Promise.all([agent(), agent()]);
}

for (const [name, run] of [
  ['kills and alternating releases lose no child and leave no wrong tail', oneAgentAtATime],
  ['concurrent agents leave a readable set and no wrong tail', concurrentAgents],
] as const) {
  t.test(name, async (t) => {
    const only = process.env['SCOUTFS_SEED'];
    const seeds = only === undefined ? Array.from({ length: 25 }, (_, i) => i + 1) : [Number(only)];
    const violations: string[] = [];
    let inPlace = 0;
    for (const seed of seeds) {
      const h = new History(seed);
      await run(h);
      violations.push(...h.violations.slice(0, 1));
      inPlace += h.store.calls.filter((call) => /^set .*lock$/.test(call)).length;
    }
    t.strictSame(violations.slice(0, 3), []);
    if (only === undefined) t.ok(inPlace > 5 * seeds.length, 'additions in place ran');
  });
}

t.test('another agent can run between any two calls of an addition or a load', async (t) => {
  const inos = InoSet.of(Array.from({ length: 40 }, (_, i) => 10 * (i + 1)));
  const [first, second] = [InoSet.of([13]), InoSet.of([16])];
  const lost = [];
  for (let step = 0; step < 12; step++) {
    for (const mode of ['both add', 'addition and rewrite', 'load and rewrite']) {
      const [store, random] = [new Store(), seededRandom(1)];
      const other = new Children(store.file(), random, PAGE_CHARS);
      await other.add(DIR, inos, null);
      let [calls, wanted] = [0, inos];
      const children = new Children(store.file(async () => {
        if (calls++ !== step) return;
        if (mode === 'both add') await other.add(DIR, second, null);
        else await other.update(DIR, (old) => old.union(second), null);
        if (mode !== 'load and rewrite') wanted = wanted.union(second);
      }), random, PAGE_CHARS);
      if (mode !== 'load and rewrite') {
        wanted = wanted.union(first);
        await children.add(DIR, first, null);
      }
      const known = await (mode === 'load and rewrite' ? children : other).load(DIR);
      if (!wanted.minus(known.inos).isEmpty) lost.push(`${mode}, call ${step}`);
    }
  }
  t.strictSame(lost, []);
});

t.test('a set in one xattr takes the same calls and bytes as in the last release', async (t) => {
  const [store, oldStore, random] = [new Store(), new Store(), seededRandom(1)];
  const children = new Children(store.file(), random);
  const released = new ReleasedChildren(oldStore.file(), random, 60_000);
  for (const inos of [[3], [3, 9], [3, 9]].map((each) => InoSet.of(each))) {
    const listing = { inos, tail: { size: inos.end, next: 5n } };
    await children.peek(DIR);
    await children.add(DIR, inos, listing);
    await released.load(DIR);
    await released.update(DIR, (old) => old.union(inos), listing);
  }
  t.strictSame([store.calls, store.xattrs], [oldStore.calls, oldStore.xattrs]);
});

t.test('a growing directory is rarely rewritten, and its removal leaves no xattr', async (t) => {
  const [store, directory] = [new Store(), new Directory()];
  const children = new Children(store.file(), seededRandom(1), PAGE_CHARS);
  for (let ino = 2; ino <= 2000; ino += 2) {
    if (ino === 1000) store.calls.length = 0;
    directory.create(ino);
    const known = await children.peek(DIR);
    const listing = directory.list(known.isPartial ? known.tail : null);
    await children.add(DIR, listing.inos, listing);
  }
  t.ok(store.calls.filter((call) => call === `set ${DIR}`).length <= 4, 'new generations');
  t.equal(String((await children.load(DIR)).inos), String(directory.after(0n)));
  await children.update(DIR, () => InoSet.EMPTY, null);
  t.strictSame([...store.xattrs.keys()], []);
});

t.test('a set with too many pages for an index keeps its tail in the head', async (t) => {
  const store = new Store();
  const children = new Children(store.file(), seededRandom(1), PAGE_CHARS);
  const inos = InoSet.of(Array.from({ length: 20_000 }, (_, i) => 1 + 2 * i));
  const tail = { size: 1, next: 2n };
  await children.add(DIR, inos, { inos, tail });
  const known = await children.peek(DIR);
  t.strictSame([String(known.inos), known.tail, known.isPartial], [String(inos), tail, false]);
});
