/** What a sweep costs, logs and checks just before it deletes, and its dry run. */
import t from 'tap';
import { FileCommands } from '../../host/archiver/commands/file_commands.js';
import type { SweepLine } from '../../host/archiver/commands/sweep_now.js';
import { sweepNow } from '../../host/archiver/commands/sweep_now.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { DAY_MS, HOUR_MS, MINUTE_MS, SECOND_MS } from '../../host/archiver/tuning.js';
import { ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import { archived, corruptBlock, runDays, verifyFile } from './scene_steps.js';
import type { SimVolume } from './sim_volume.js';

const KEEP = `${ON_DEMAND}keep: 8h\n`;

/** Containers of one file each, which only wait for the next sweep to be deleted. */
async function expired(policy: string, count: number): Promise<Scene> {
  const s = await Scene.start(policy + KEEP);
  const effects = s.effects.bind(s);
  s.effects = (volume) => ({ ...effects(volume), tuning: { containerBytes: 6000 } });
  const names = Array.from({ length: count }, (_, nr) => `f${nr}`);
  await s.write(...names);
  await s.once();
  for (const name of names) s.mount.unlink(name);
  await s.clock.advance(3 * HOUR_MS);
  await s.once();
  await s.clock.advance(9 * HOUR_MS);
  return s;
}

async function swept(s: Scene, isDryRun = false, volume?: SimVolume):
Promise<{ lines: SweepLine[]; failures: number }> {
  const lines: SweepLine[] = [];
  const failures = await s.with((ctx) => sweepNow(ctx, isDryRun, (l) => lines.push(l)), volume);
  return { lines, failures };
}

/** The objects, and the xattrs of all ledgers. */
function stateOf(s: Scene): string[] {
  return [...s.containers(s.near), ...s.containers(s.far),
    ...[...s.cluster.nodes.values()].filter(({ ino }) => s.cluster.pathsOf(ino)[0]?.includes('/cont'))
      .flatMap(({ xattrs }) => [...xattrs].map(([name, value]) => `${name}=${value.toString()}`))];
}

void t.test('100 deletions share a few commits and listings, and each is logged', async (t) => {
  const s = await expired(ONE, 100);
  const before = [...s.near.objects].filter(([key]) => key.startsWith('c/'));
  t.equal(before.length, 100);
  const [logged, counts, effects] = [[] as string[], { commits: 0, listings: 0 }, s.effects.bind(s)];
  s.effects = (volume) => ({ ...effects(volume), logDeletion: (line) => logged.push(line) });
  const volume = s.mount.volume();
  volume.onStep = (op) => { counts.commits += Number(op === 'sync'); };
  s.near.onStep = ({ op, phase }) => { counts.listings += Number(op === 'list' && phase === 'begin'); };
  await swept(s, false, volume);
  t.strictSame(s.containers(), []);
  t.comment(JSON.stringify(counts));
  t.ok(counts.commits > 0 && counts.commits <= 8, `${counts.commits} commits`);
  t.ok(counts.listings > 0 && counts.listings <= 8, `${counts.listings} listings`);
  t.strictSame(logged.sort(), before.map(([key, { bytes }]) => `target near: deleted ${key} (${
    bytes.length} bytes): its last file went more than 'keep' ago`).sort());
});

void t.test('on a slow target, each deletion follows a recent search and listing', async (t) => {
  const s = await expired(ONE, 20);
  const volume = s.mount.volume();
  const [last, worst] = [{ searchMs: 0, listMs: 0 }, { searchMs: 0, listMs: 0 }];
  volume.onStep = (op) => { if (op === 'search') last.searchMs = s.clock.monotonicMs(); };
  s.near.onStep = async ({ op, phase }) => {
    if (op === 'list') last.listMs = s.clock.monotonicMs();
    if (op !== 'delete' || phase !== 'begin') return;
    for (const what of ['searchMs', 'listMs'] as const) {
      worst[what] = Math.max(worst[what], s.clock.monotonicMs() - last[what]);
    }
    await s.clock.sleep(8 * SECOND_MS);
  };
  await swept(s, false, volume);
  t.strictSame(s.containers(), []);
  t.ok(worst.searchMs < MINUTE_MS && worst.listMs < 6 * SECOND_MS, JSON.stringify(worst));
});

void t.test('the last copy stays if its target falls behind during the first deletion', async (t) => {
  const s = await expired(TWO, 1);
  for (const [target, other] of [[s.near, s.far], [s.far, s.near]] as const) {
    target.onStep = async ({ op, phase }) => {
      if (op !== 'delete' || phase !== 'begin') return;
      other.objects.delete([...other.objects.keys()].filter((k) => k.startsWith('n/0')).sort().at(-1) ?? '');
      await s.clock.sleep(8 * SECOND_MS);
    };
  }
  const { failures } = await swept(s);
  t.strictSame([s.containers(s.near).length + s.containers(s.far).length, failures], [1, 1]);
});

void t.test('a target that refuses deletions does not hold up the other', async (t) => {
  for (const name of ['near', 'far'] as const) {
    const s = await expired(TWO, 3);
    s[name].onStep = ({ op }) => { if (op === 'delete') throw new TargetError('refused', name, 'no'); };
    const { failures } = await swept(s);
    t.strictSame([s.containers(s[name]).length, s.containers(s[name === 'far' ? 'near' : 'far']), failures],
      [3, [], 3]);
  }
});

void t.test('a dry run leaves a lost state of the catalogue alone', async (t) => {
  const s = await expired(ONE, 1);
  const { xattrs } = s.mount.dirty(s.mount.find('.scoutfs-archive/catalogue').ino);
  for (const name of xattrs.keys()) if (name.includes('arc.state.')) xattrs.delete(name);
  const before = [...xattrs];
  await t.rejects(swept(s, true), /lost the catalogue's state/);
  t.strictSame([...s.mount.find('.scoutfs-archive/catalogue').xattrs], before);
});

void t.test('a commit follows the last search, before anything is deleted', async (t) => {
  const s = await expired(ONE, 300);
  const [volume, steps] = [s.mount.volume(), [] as string[]];
  volume.onStep = (op) => { if (op === 'search' || op === 'sync') steps.push(op); };
  s.near.onStep = ({ op }) => { if (op === 'delete') steps.push(op); };
  await swept(s, false, volume);
  t.match(steps.join(' '), /search( sync)+ delete/);
  t.notMatch(steps.join(' '), /search delete/);
});

void t.test('a dry run changes nothing, and names what the sweep then does', async (t) => {
  const s = await expired(TWO, 2);
  await s.write('kept', 'deleted');
  await s.with((ctx) => FileCommands.run(ctx, async (commands) => {
    await ctx.state.settle(ctx.clock);
    await commands.copy(['kept', 'deleted'].map((name) => s.mount.find(name)), () => undefined);
  }));
  s.mount.unlink('deleted');
  s.cluster.commitAll();
  const before = stateOf(s);
  const dry = await swept(s, true);
  t.strictSame(stateOf(s), before);
  t.strictSame(dry.lines.map(({ action, target }) => `${action} ${target}`).sort(),
    ['delete far', 'delete far', 'delete near', 'delete near', 'mark null']);
  t.strictSame(await swept(s), dry);
  t.strictSame([s.containers(s.near).length, s.containers(s.far).length], [2, 2]);
  t.match((await swept(s, true)).lines, [{ action: 'keep', reason: "'keep' has not passed" }]);
});

void t.test('a target whose own catalogue is behind keeps its copy', async (t) => {
  const s = await expired(TWO, 1);
  const parts = [...s.far.objects.keys()].filter((key) => key.startsWith('n/0')).sort();
  s.far.objects.delete(parts.at(-1) ?? '');
  const { lines, failures } = await swept(s);
  t.strictSame([s.containers(s.near).length, s.containers(s.far).length, failures], [0, 1, 1]);
  t.match(lines, [{ action: 'keep', target: 'far', reason: /behind/ }, { action: 'delete' }]);
});

void t.test('a dead container stays for a file that only the volume has', async (t) => {
  const s = await archived(ONE + KEEP);
  const { xattrs } = s.mount.find('a');
  s.mount.unlink('a');
  await s.clock.advance(3 * HOUR_MS);
  await s.once();
  await s.clock.advance(9 * HOUR_MS);
  await s.mount.write('b', bytesOf('a'));
  for (const [name, value] of xattrs) s.mount.dirty(s.mount.find('b').ino).xattrs.set(name, value);
  await swept(s);
  t.equal(s.containers().length, 1);
});

void t.test('a repacked copy stays while its replacement is missing', async (t) => {
  const s = await Scene.start(`${ONE}${ON_DEMAND}keep: 1d\n`);
  await s.write('a');
  for (const name of ['b', 'c', 'd']) await s.mount.write(name, bytesOf(name, 8000));
  await s.once();
  const [original = ''] = s.containers();
  for (const name of ['b', 'c', 'd']) s.mount.unlink(name);
  while (s.containers().length === 1) await runDays(s, 1);
  await s.clock.advance(2 * DAY_MS);
  s.near.objects.delete(s.containers().find((key) => key !== original) ?? '');
  const before = stateOf(s);
  t.match((await swept(s, true)).lines, [{ action: 'keep', key: original, reason: /lacks/ }]);
  t.strictSame(stateOf(s), before, 'a dry run does not mark the bad copy');
  await swept(s);
  t.strictSame(s.containers(), [original]);
});

void t.test('resolve keeps the contents on disk if the kept copy cannot be read', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  corruptBlock(s, 'a');
  t.equal((await verifyFile(s, 'a')).outcome, 'conflict');
  const onDisk = await s.read('a');
  s.corrupt(s.near, 'a');
  await t.rejects(s.with((ctx) =>
    FileCommands.run(ctx, (commands) => commands.resolve(s.mount.find('a').ino, 'copy'))));
  t.strictSame(s.offline('a'), []);
  t.ok((await s.read('a')).equals(onDisk));
});
