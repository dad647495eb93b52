/** What the agent asks of targets and volume does not grow with the archive's age or size. */
import t from 'tap';
import type { Maintained, MaintainOptions } from '../../host/archiver/catalogue/catalogue.js';
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { Context } from '../../host/archiver/store/context.js';
import { Keeper } from '../../host/archiver/agent/keeper.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import type { MemoryTarget } from './memory_target.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import { contentsOf } from './sim_cluster.js';

/** An archive with so many parts before its current base. */
async function aged(parts: number, policy: string): Promise<Scene> {
  const s = await Scene.start(policy);
  for (let nr = 0; nr <= parts; nr++) {
    await s.write(`old${nr % 3}`);
    s.cluster.commitAll();
    if (nr === parts) await s.clock.advance(8 * DAY_MS);
    await s.with((ctx) => ctx.catalogue.write({ drain: true }));
  }
  return s;
}

/** Counts the entries that listings of the catalogue return from now on. */
function countListed(s: Scene): { entries: number } {
  const count = { entries: 0 };
  const list = s.near.list.bind(s.near);
  s.near.list = async function* (prefix, after) {
    for await (const entry of list(prefix, after)) {
      count.entries++;
      yield entry;
    }
  };
  return count;
}

void t.test('ownership checks, surveys and new parts list no old parts', async (t) => {
  const listed: number[] = [];
  for (const parts of [15, 45]) {
    const s = await aged(parts, `${ONE}${ON_DEMAND}keep: forever\n`);
    const count = countListed(s);
    await s.write('new');
    s.cluster.commitAll();
    await s.with(async (ctx) => {
      await ctx.checkOwner();
      await ctx.catalogue.write();
      t.ok((await ctx.catalogue.survey()).targets.get('near')?.seq);
    });
    listed.push(count.entries);
  }
  t.equal(listed[1], listed[0]);
});

void t.test('maintenance with nothing to do lists no old parts', async (t) => {
  const listed: number[][] = [];
  for (const parts of [15, 45]) {
    const s = await aged(parts, `${ONE}${ON_DEMAND}keep: 365d\n`);
    const count = countListed(s);
    await s.with((ctx) => ctx.catalogue.maintain({ keepMs: null, isForRelease: true }));
    const forRelease = count.entries;
    await s.with(async (ctx) => {
      const keeper = new Keeper(ctx);
      await keeper.maintainCatalogue(false);
      count.entries = 0;
      await keeper.maintainCatalogue(false);
    });
    listed.push([forRelease, count.entries]);
  }
  t.strictSame(listed, [[9, 9], [9, 9]]);
});

void t.test('maintenance still fills and deletes old parts', async (t) => {
  const s = await aged(15, `${TWO}${ON_DEMAND}keep: forever\n`);
  const partsOf = ({ objects }: MemoryTarget): string[] =>
    [...objects.keys()].filter((key) => key.startsWith('n/0')).sort();
  const lose = (...indexes: number[]): void => {
    const keys = partsOf(s.far);
    for (const i of indexes) s.far.objects.delete(keys.at(i) ?? '');
  };
  await using ctx = await s.clock.until(Context.open(s.effects()));
  const maintain = (o: Partial<MaintainOptions> = {}): Promise<Maintained> =>
    s.clock.until(ctx.catalogue.maintain({ keepMs: null, ...o }));
  lose(0);
  s.far.failing = 'down';
  await maintain();
  s.far.failing = null;
  await s.clock.advance(HOUR_MS);
  t.equal((await maintain()).filled, 1, 'on a target that the last pass could not list');
  lose(0, -1);
  t.equal((await maintain()).filled, 2, 'at once if the current chain has a gap too');
  lose(0);
  t.equal((await maintain({ verify: true })).filled, 1, 'in an audit');
  lose(0);
  await s.clock.advance(DAY_MS);
  t.equal((await maintain()).filled, 1, 'otherwise after a day');

  s.far.failing = 'down';
  for (let nr = 0; nr < 12; nr++) {
    if (nr === 2) s.far.failing = null;
    await s.write('new');
    s.cluster.commitAll();
    await s.clock.advance(nr === 2 ? HOUR_MS : MINUTE_MS);
    await using other = await s.clock.until(
      Context.open({ ...s.effects(), catalogue: { baseIntervalMs: nr === 2 ? 1 : 7 * DAY_MS } }));
    await s.clock.until(other.catalogue.write({ drain: true }));
  }
  t.equal((await maintain()).filled, 2, 'those that a target missed just before a new base');
  await maintain({ keepMs: 0, neededParts: () => Promise.resolve(new Set()) });
  t.equal(partsOf(s.near).length, 10, 'expired parts are deleted at once');
});

void t.test('a foreign part is noticed in an old archive', async (t) => {
  const s = await aged(15, `${ONE}${ON_DEMAND}keep: forever\n`);
  const [key = '', object] = [...s.near.objects].filter(([each]) => each.startsWith('n/0')).at(-1) ?? [];
  if (object !== undefined) s.near.objects.set(key.replace(/\d{12}/, '000000005000'), object);
  await t.rejects(s.with((ctx) => ctx.checkOwner()), /another volume wrote catalogue part 5000/);
});

void t.test('deleting a container does not search the target for uploads', async (t) => {
  const s = await Scene.start(`${ONE}${ON_DEMAND}keep: 0s\n`);
  await s.write('a');
  await s.once();
  s.mount.unlink('a');
  const searches: string[] = [];
  const unfinished = s.near.unfinished.bind(s.near);
  s.near.unfinished = (prefix) => {
    searches.push(prefix);
    return unfinished(prefix);
  };
  for (let day = 0; day < 4; day++) {
    await s.clock.advance(DAY_MS);
    await s.once();
  }
  t.strictSame([s.containers(), searches.filter((prefix) => prefix.startsWith('c/'))], [[], []]);
});

void t.test('small files are copied, released and staged without being opened', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  const names = Array.from({ length: 300 }, (_, nr) => `f${nr}`);
  await s.write(...names);
  const inos = new Set(names.map((name) => s.mount.find(name).ino));
  const volume = s.mount.volume();
  const opened: bigint[] = [];
  const open = volume.open.bind(volume);
  volume.open = (ino) => {
    if (inos.has(ino)) opened.push(ino);
    return open(ino);
  };
  t.strictSame([await s.once(volume), s.offline(...names)], [[], names]);
  await s.with((ctx) => new StageService(ctx).stageFiles([...inos]), volume);
  t.strictSame([s.offline(...names), opened], [[], []]);
  t.strictSame(names.map((name) => contentsOf(s.mount.find(name))), names.map((n) => bytesOf(n)));
});
