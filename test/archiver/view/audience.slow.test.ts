/**
 * A shared view grants nothing that a user's `restore` denies, on random histories with interim
 * parts, forks and lost parts. After a recovery, it still gives owners their history.
 */
import assert from 'node:assert/strict';
import t from 'tap';
import { parsePartKey } from '../../../host/archiver/catalogue/part.js';
import { rebuild } from '../../../host/archiver/recovery/rebuild.js';
import type { Protection } from '../../../host/archiver/restore/user/rights.js';
import { archivedProtection } from '../../../host/archiver/restore/user/rights.js';
import type { UserAccess } from '../../../host/archiver/restore/user/user_access.js';
import { seeded } from '../../lib/core.js';
import { nightly } from '../../lib/mounted.js';
import { seedRange } from '../../lib/seeds.js';
import { read } from '../restore/forked_readers.js';
import { archive, command, rebuildIn, takeover } from '../restore/site.js';
import { ON_DEMAND, Scene, TWO } from '../scene.js';
import type { SimMount } from '../sim_cluster.js';
import { SimCluster } from '../sim_cluster.js';
import { loadDump, simRoot } from '../sim_tree.js';
import type { Below, Files } from './audience_oracle.js';
import {
  RandomChanges, USERS, describe, itemsOf, kernelOpens, lineOf, pathOf, pickWith, restoreAllows,
} from './audience_oracle.js';
import { SharedView, simFiles } from './audience_site.js';

const SEEDS = seedRange(nightly() ? 40 : 1);
const AREAS = ['0', '1', '2', '3', '4'];
const TIMEOUT_MS = 1_800_000;

t.setTimeout(TIMEOUT_MS);

/** How many verdicts grant access. */
interface Counts {
  restore: number;
  view: number;
  onlyArchivedModes: number;
  /** Of the user's own files, at times before the last recovery. */
  ownByRestore: number;
  ownByView: number;
}

const noCounts = (): Counts =>
  ({ restore: 0, view: 0, onlyArchivedModes: 0, ownByRestore: 0, ownByView: 0 });

const ROUTES = ['rebuild', 'dump', 'rebuild --at'] as const;
type Route = (typeof ROUTES)[number];

class Trial {
  readonly leaks: string[] = [];
  private mount: SimMount;
  private readonly changes: RandomChanges;
  private view!: SharedView;
  private recoveredMs = 0;

  private constructor(readonly s: Scene, readonly below: Below, readonly counts: Counts) {
    this.mount = s.mount;
    this.changes = new RandomChanges(simFiles(s.mount), below);
  }

  static async start(seed: number, counts: Counts, { areas = AREAS, hasOneCrtime = false } = {}):
  Promise<Trial> {
    const s = await Scene.start(`${TWO}${ON_DEMAND}keep: 30d\n`);
    const trial = new Trial(s, seeded(seed), counts);
    for (const area of areas) await trial.changes.populate(area);

    // As on a real volume, some inodes share a crtime, and `restore` can confuse those.
    for (const [i, node] of [...s.cluster.nodes.values()].entries()) {
      if (!hasOneCrtime) node.crtimeNs -= BigInt(Math.floor(i / 3));
    }
    await archive(s);
    trial.view = await SharedView.open(s);
    return trial;
  }

  async change(): Promise<void> {
    for (const area of [...AREAS, ...AREAS]) {
      await this.s.clock.advance(1);
      await this.changes.change(area);
    }
  }

  async record(parts: number): Promise<void> {
    for (let i = 0; i < parts; i++) {
      await this.change();
      await archive(this.s, this.mount);
    }
  }

  /** An agent copies versions that are gone before its next part. */
  async recordWithAgent(): Promise<void> {
    const agent = this.s.agent(this.mount);
    for (let step = 0; step < 4; step++) {
      await this.change();
      await this.s.clock.advance(20_000);
    }
    agent.kill();
    await this.s.clock.advance(600_000);
    await this.record(1);
  }

  /** The parts since the fork are on a target that is away during the recovery. */
  async fork(how: 'rebuild' | 'dump', abandonedParts: number): Promise<void> {
    const { s } = this;
    const dump = this.dump();
    const shared = new Set([...s.near.objects.keys(), ...s.far.objects.keys()]);
    await this.record(abandonedParts);

    const away = [...s.near.objects].filter(([key]) => !shared.has(key));
    for (const { objects } of [s.near, s.far]) {
      for (const key of objects.keys()) if (!shared.has(key)) objects.delete(key);
    }

    await this.replaceVolume(how === 'dump' ? loadDump(dump).mount() : (await rebuildIn(s)).mount);
    await this.record(3);
    for (const [key, object] of away) s.near.objects.set(key, object);
  }

  /** The dump, and the time of `--at`, are before the changes. All targets are available. */
  async recover(route: Route, change: () => Promise<unknown>): Promise<void> {
    const { s } = this;
    const atMs = await archive(s, this.mount);
    const dump = this.dump();
    await change();

    await this.replaceVolume(route === 'dump' ? loadDump(dump).mount()
      : await this.rebuilt(route === 'rebuild' ? {} : { atMs }));
    await archive(s, this.mount);
  }

  get files(): Files {
    return this.changes.files;
  }

  archive(): Promise<number> {
    return archive(this.s, this.mount);
  }

  /** Unlike `rebuildIn` and earlier releases, it does not reuse inode numbers. */
  private async rebuilt(options: { atMs?: number }): Promise<SimMount> {
    const cluster = new SimCluster(this.s.clock, this.mount.cluster.fsid + 1n);
    const mount = Object.assign(cluster, { skipsInos: true }).mount();
    const volume = mount.volume();
    await command(this.s, options,
      (recovery, { policyText }) => rebuild(recovery, volume, policyText, simRoot(volume)));
    return mount;
  }

  private dump(): SimCluster {
    this.mount.cluster.commitAll();
    return this.mount.cluster.clone();
  }

  private async replaceVolume(mount: SimMount): Promise<void> {
    this.recoveredMs = Number(this.s.cluster.nowNs() / 1_000_000n);
    this.mount = this.view.mount = mount;
    this.changes.files = simFiles(mount);
    await takeover(this.s, mount.volume(), true);
  }

  async damagePart(number: number, how: 'lost' | 'corrupt'): Promise<void> {
    for (const { objects } of [this.s.near, this.s.far]) {
      for (const [key, { bytes }] of objects) {
        if (parsePartKey(key)?.number !== number) continue;
        if (how === 'lost') objects.delete(key);
        else bytes.fill(0);
      }
    }

    // A view that has read the part still knows its changes.
    if (how === 'corrupt') this.view = await SharedView.open(this.s);
  }

  get interimParts(): number {
    const { headers, unbroken } = this.view.history.listing;
    return headers.size - unbroken.size;
  }

  /** The same view judges each time, so its caches must follow the changes. */
  async judge(): Promise<void> {
    await this.change();
    await this.compare();
  }

  /** @returns `UID PATH` for each file and directory that the view gives at some time */
  async compare(): Promise<Set<string>> {
    const { s, view, counts } = this;
    const granted = new Set<string>();
    await s.clock.advance(4000);
    const items = await s.clock.until(view.history.refresh().then(itemsOf));

    const shown = new Map<string, Protection>();
    await s.clock.until((async () => {
      for (const item of items) {
        const line = lineOf(item);
        const protection = await view.audience.protection(item.tree, line, 0);
        shown.set(`${item.tree.head.id} ${line.ino}`, protection);
      }
    })());

    for (const user of USERS) {
      await read({ s, mount: this.mount }, { user }, async (recovery) => {
        await recovery.narrow({ paths: [[]], withTrees: true });
        for (const item of items) {
          const lines = [item.root, ...item.entries.map(({ inode }) => inode)];
          const byRestore = await restoreAllows(recovery.access as UserAccess, item);
          const byView = kernelOpens(user,
            lines.map(({ ino }) => shown.get(`${item.tree.head.id} ${ino}`) as Protection));

          if (byView && !byRestore) this.leaks.push(describe(user, item));
          counts.restore += Number(byRestore);
          counts.view += Number(byView);
          counts.onlyArchivedModes +=
            Number(!byRestore && kernelOpens(user, lines.map(archivedProtection)));

          const isOwn = lineOf(item).uid === user.uid && item.tree.head.timeMs < this.recoveredMs;
          counts.ownByRestore += Number(isOwn && byRestore);
          counts.ownByView += Number(isOwn && byView);
          if (byView) granted.add(`${user.uid} ${pathOf(item)}`);
        }
      });
    }
    return granted;
  }
}

let checks = 0;

/**
 * @param share of the grants of `restore`, which the view must give at least. Most paths have
 *   had several owners here, so half of that is enough for owners' times before a recovery.
 */
function check(title: string, share: number, run: (trial: Trial) => Promise<void>): void {
  const offset = checks++;
  void t.test(title, { timeout: TIMEOUT_MS }, async (t) => {
    const sum = noCounts();
    for (const seed of SEEDS) {
      const trial = await Trial.start(100 * seed + offset, sum);
      await run(trial);
      t.strictSame(trial.leaks.slice(0, 5), [], `seed ${seed}`);
    }

    t.ok(sum.view > share * sum.restore, `the view grants ${sum.view} of ${sum.restore}`);
    t.ok(sum.onlyArchivedModes > 20, `archived modes would leak ${sum.onlyArchivedModes}`);
    t.ok(sum.ownByView >= share / 2 * sum.ownByRestore,
      `from before a recovery, owners get ${sum.ownByView} of ${sum.ownByRestore}`);
  });
}

check('one chain', 0.8, async (trial) => {
  for (const parts of [2, 1, 4]) {
    await trial.record(parts);
    await trial.judge();
  }
});

check('interim parts', 0.7, async (trial) => {
  for (let round = 0; round < 2 || trial.interimParts === 0; round++) {
    assert(round < 10, 'the agent writes interim parts');
    await trial.recordWithAgent();
    await trial.judge();
  }
});

for (const how of ['rebuild', 'dump'] as const) {
  for (const abandonedParts of [0, 4]) {
    check(`a ${how} that abandons ${abandonedParts} parts`, 0.5, async (trial) => {
      await trial.record(2);
      await trial.judge();
      await trial.fork(how, abandonedParts);
      await trial.judge();
    });
  }
}

void t.test('a deleted inode whose path had a chown in the abandoned parts', async (t) => {
  const trial = await Trial.start(2703, noCounts(), { hasOneCrtime: true });
  await trial.record(2);
  await trial.judge();
  await trial.fork('rebuild', 4);
  await trial.judge();
  t.strictSame(trial.leaks, []);
});

for (const how of ['lost', 'corrupt'] as const) {
  check(`a ${how} part`, 0.4, async (trial) => {
    await trial.record(4);
    await trial.judge();
    await trial.damagePart(3 + trial.below(3), how);
    await trial.judge();
    await trial.record(2);
    await trial.judge();
  });
}

for (const route of ROUTES) {
  check(`a ${route}, and a second recovery`, 0.5, async (trial) => {
    for (const each of [route, pickWith(trial.below)(ROUTES)]) {
      await trial.recover(each, () => trial.record(2));
      await trial.judge();
      await trial.record(2);
      await trial.judge();
    }
  });

  void t.test(`owners keep their history after a ${route}`, async (t) => {
    const trial = await Trial.start(1, noCounts(), { areas: [] });
    const create = async (name: string): Promise<void> => {
      await trial.s.clock.advance(1);
      await trial.files.write(`home/${name}`);
      trial.files.chown(`home/${name}`, 2001, 3000);
      trial.files.protect(`home/${name}`, 0o640, null);
    };
    trial.files.mkdir('home');
    for (const name of ['kept', 'deleted', 'deleted later', 'given away']) await create(name);
    await trial.archive();
    trial.files.removeTree('home/deleted');

    await trial.recover(route, async () => {
      await create('late');
      await trial.archive();
    });
    trial.files.rename('home', 'users');
    trial.files.removeTree('users/deleted later');
    trial.files.chown('users/given away', 2003, 3001);
    await trial.archive();

    const granted = [...await trial.compare()];
    t.strictSame(trial.leaks, []);
    t.strictSame(granted.filter((each) => each.startsWith('2001 home/')).sort(),
      ['deleted', 'deleted later', 'kept', 'late'].map((name) => `2001 home/${name}`));
    t.ok(granted.includes('2002 home/kept'), 'the group keeps a file that has come back');
  });
}
