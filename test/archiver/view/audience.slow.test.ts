/**
 * A shared view grants nothing that a user's `restore` denies, on random histories with interim
 * parts, forks and lost parts.
 */
import assert from 'node:assert/strict';
import t from 'tap';
import { parsePartKey } from '../../../host/archiver/catalogue/part.js';
import type { Protection } from '../../../host/archiver/restore/user/rights.js';
import { archivedProtection } from '../../../host/archiver/restore/user/rights.js';
import type { UserAccess } from '../../../host/archiver/restore/user/user_access.js';
import { seeded } from '../../lib/core.js';
import { nightly } from '../../lib/mounted.js';
import { seedRange } from '../../lib/seeds.js';
import { read } from '../restore/forked_readers.js';
import { archive, rebuildIn, takeover } from '../restore/site.js';
import { ON_DEMAND, Scene, TWO } from '../scene.js';
import type { SimMount } from '../sim_cluster.js';
import { loadDump } from '../sim_tree.js';
import type { Below } from './audience_oracle.js';
import {
  RandomChanges, USERS, describe, itemsOf, kernelOpens, lineOf, restoreAllows,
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
}

class Trial {
  readonly leaks: string[] = [];
  private mount: SimMount;
  private readonly changes: RandomChanges;
  private view!: SharedView;

  private constructor(readonly s: Scene, readonly below: Below, readonly counts: Counts) {
    this.mount = s.mount;
    this.changes = new RandomChanges(simFiles(s.mount), below);
  }

  static async start(seed: number, counts: Counts): Promise<Trial> {
    const s = await Scene.start(`${TWO}${ON_DEMAND}keep: 30d\n`);
    const trial = new Trial(s, seeded(seed), counts);
    for (const area of AREAS) await trial.changes.populate(area);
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
    s.cluster.commitAll();
    const dump = s.cluster.clone();
    const shared = new Set([...s.near.objects.keys(), ...s.far.objects.keys()]);
    await this.record(abandonedParts);

    const away = [...s.near.objects].filter(([key]) => !shared.has(key));
    for (const { objects } of [s.near, s.far]) {
      for (const key of objects.keys()) if (!shared.has(key)) objects.delete(key);
    }

    this.mount = this.view.mount =
      how === 'dump' ? loadDump(dump).mount() : (await rebuildIn(s)).mount;
    this.changes.files = simFiles(this.mount);
    await takeover(s, this.mount.volume(), true);
    await this.record(3);
    for (const [key, object] of away) s.near.objects.set(key, object);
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
    const { s, view, counts } = this;
    await this.change();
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
        }
      });
    }
  }
}

let checks = 0;

/** @param share of the grants of `restore`, which the view must give at least */
function check(title: string, share: number, run: (trial: Trial) => Promise<void>): void {
  const offset = checks++;
  void t.test(title, { timeout: TIMEOUT_MS }, async (t) => {
    const sum = { restore: 0, view: 0, onlyArchivedModes: 0 };
    for (const seed of SEEDS) {
      const trial = await Trial.start(100 * seed + offset, sum);
      await run(trial);
      t.strictSame(trial.leaks.slice(0, 5), [], `seed ${seed}`);
    }

    t.ok(sum.view > share * sum.restore, `the view grants ${sum.view} of ${sum.restore}`);
    t.ok(sum.onlyArchivedModes > 20, `archived modes would leak ${sum.onlyArchivedModes}`);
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
    check(`a ${how} that abandons ${abandonedParts} parts`, 0.4, async (trial) => {
      await trial.record(2);
      await trial.judge();
      await trial.fork(how, abandonedParts);
      await trial.judge();
    });
  }
}

void t.test('a deleted inode whose path had a chown in the abandoned parts', async (t) => {
  const trial = await Trial.start(2703, { restore: 0, view: 0, onlyArchivedModes: 0 });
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
