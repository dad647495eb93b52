/** Combinations of faults in which the simulation (`sim/`) has found a loss of data. */
import t from 'tap';
import { findEarlier } from '../../host/archiver/catalogue/earlier.js';
import { Context, DAY_MS } from '../../host/archiver/context.js';
import { Stager } from '../../host/archiver/stage.js';
import { namespaceOf, snapshotOf } from './catalogue/oracle.js';
import type { MemoryTarget } from './memory_target.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';

function has(s: Scene, target: MemoryTarget, name: string): boolean {
  return s.containers(target).some((key) => target.objects.get(key)?.bytes.includes(bytesOf(name)));
}

async function runDaily(s: Scene, days: number): Promise<void> {
  for (let day = 0; day < days; day++) {
    await s.clock.advance(DAY_MS);
    await s.once();
  }
}

async function save(s: Scene, path: string, contents: string): Promise<void> {
  await s.mount.write(`${path}~`, bytesOf(contents));
  s.mount.rename(`${path}~`, path);
}

function writeCatalogue(s: Scene): Promise<unknown> {
  s.cluster.commitAll();
  return s.with((ctx) => ctx.catalogue.write({ drain: true }));
}

void t.test('a part that a target has stored with a flipped bit permits no release', async (t) => {
  const s = await Scene.start(TWO + AT_ONCE);
  await s.write('a');
  s.far.onStep = ({ op, key }) => { s.far.corruptPuts = op === 'put' && key.startsWith('n/'); };
  await s.once();
  t.strictSame([s.copied('a'), s.offline('a')], [['a'], []]);
  s.far.onStep = null;
  s.far.corruptPuts = false;
  await s.once();
  t.strictSame(s.offline('a'), ['a']);
});

void t.test('a target that has missed a part keeps a complete catalogue', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  const { id } = await s.status();
  const seenByFar = async (): Promise<unknown[]> => {
    const snapshot = await snapshotOf([s.far], id);
    const paths = [...(await namespaceOf(snapshot)).values()].flatMap((found) => found.paths);
    return [snapshot.chain.gaps, paths.filter((path) => !path.startsWith('.')).sort()];
  };
  await s.write('a');
  await s.once();
  await s.clock.advance(8 * DAY_MS);
  s.far.failing = 'down';
  await writeCatalogue(s);
  s.far.failing = null;
  await s.write('b');
  await writeCatalogue(s);
  t.strictSame(await seenByFar(), [[], ['a']], 'not a part of the new base, which it lacks');
  await s.once();
  t.strictSame(await seenByFar(), [[], ['a', 'b']]);
});

void t.test('a version stays while its replaced successor lacks a copy', async (t) => {
  const s = await Scene.start(`${TWO}after: 0s\nkeep: 2d\n`);
  const refuseContainers = (target: MemoryTarget): void => {
    target.onStep = ({ op, key }) => {
      target.capacityBytes = op === 'put' && key.startsWith('c/') ? 0 : Infinity;
    };
  };
  await save(s, 'doc', 'first');
  await s.once();
  refuseContainers(s.far);
  await save(s, 'doc', 'second');
  await s.once();
  refuseContainers(s.near);
  await save(s, 'doc', 'third');
  await runDaily(s, 6);
  t.strictSame([has(s, s.near, 'second'), has(s, s.far, 'first')], [true, true]);
});

void t.test('an earlier version is not taken from a directory that had the name', async (t) => {
  const s = await Scene.start(`${ONE}after: 0s\nkeep: 2d\n`);
  for (const dir of ['a', 'b']) {
    s.mount.mkdir(dir);
    await save(s, `${dir}/doc`, `in ${dir}`);
    await s.once();
  }
  const { ino } = s.mount.find('a/doc');
  s.mount.rename('b', 'c');
  s.mount.rename('a', 'b');
  await save(s, 'b/doc', 'new');
  await writeCatalogue(s);
  const node = s.mount.find('b/doc');
  const links = [{ dir: Number(s.mount.find('b').ino), name: Buffer.from('doc') }];
  const wanted = { path: Buffer.from('b/doc'),
    inode: { ino: Number(node.ino), crtime: node.crtimeNs, links } };
  let found = 0;
  await s.with(async (ctx) => findEarlier(await ctx.catalogue.list(), [wanted],
    { warn() { t.fail(); } }, (_, { inode }) => (found = inode.ino) > 0));
  t.equal(found, Number(ino));
});

void t.test('the sweep restores a ledger that has lost its xattrs', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  await s.write('a');
  await s.once();
  const ledger = [...s.cluster.nodes.values()]
    .find(({ ino }) => /containers\/..\//.test(s.cluster.pathsOf(ino)[0] ?? ''));
  ledger?.xattrs.clear();
  await runDaily(s, 1);
  t.ok([...ledger?.xattrs.keys() ?? []].some((name) => name.includes('.arc.copy.near:')));
});

void t.test('an agent with an outdated policy does not give a file up', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  await using outdated = await Context.open(s.effects());
  await s.setPolicy(TWO.replace('[near, far]', '[far]') + AT_ONCE);
  await s.write('a');
  await s.once();
  t.strictSame(s.offline('a'), ['a']);
  await t.rejects(s.clock.until(new Stager(outdated).stageFiles([s.mount.find('a').ino])));
  t.ok(outdated.stop.stopped, 'it continues with the new policy instead');
});
