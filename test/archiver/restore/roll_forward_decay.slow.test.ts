/** A conflict that was found after the dump comes back with both of its sides. */
import t from 'tap';
import { resolveConflict } from '../../../host/archiver/commands/resolve.js';
import { restore } from '../../../host/archiver/restore/restore.js';
import { verifyOnline } from '../../../host/archiver/stage/conflict.js';
import { StageService } from '../../../host/archiver/stage/stage.js';
import { QUARANTINE_DIR } from '../../../host/archiver/volume/state_paths.js';
import { ONE, ON_DEMAND, Scene } from '../scene.js';
import { runDays } from '../scene_steps.js';
import type { SimCluster, SimMount } from '../sim_cluster.js';
import { loadDump, simFileSystem } from '../sim_tree.js';
import { adoptIn, archive, command, put, takeover, textsOf, treeOf, withKills } from './site.js';

const KEEP = `${ON_DEMAND}keep: 1d\n`;
const FORWARD = { rollForward: true };

function decay(mount: SimMount): void {
  const bytes = Buffer.concat([Buffer.from('DECAY')], 4096);
  mount.find('scan').blocks.set(0, { bytes, state: 'online' });
}

/** Dumps from before the conflict, from before its second copy, and from after that. */
async function decayed(policy = ONE): Promise<{ s: Scene; dumps: SimCluster[] }> {
  const s = await Scene.start(policy + KEEP);
  const dumps: SimCluster[] = [];
  const dump = (): void => {
    s.cluster.commitAll();
    dumps.push(s.cluster.clone());
  };

  await put(s.mount, { scan: 'SOUND' });
  await archive(s);
  dump();

  decay(s.mount);
  await s.with((ctx) => verifyOnline(ctx, new StageService(ctx), s.mount.find('scan').ino));
  dump();

  await archive(s);
  dump();

  s.mount.setXattr('scan', 'user.note', 'later');
  await archive(s);
  return { s, dumps };
}

/** What the file has after `keep`, and then after `resolve --keep copy`. */
async function sidesOf(s: Scene, mount: SimMount): Promise<unknown[]> {
  const text = async (): Promise<unknown> => textsOf(await treeOf(s, mount))['scan'];
  await takeover(s, mount.volume());
  await runDays(s, 3, mount.volume());

  const disk = await text();
  await s.with((ctx) => resolveConflict(ctx, new StageService(ctx), mount.find('scan').ino, 'copy'),
    mount.volume());
  return [disk, await text()];
}

void t.test('with any dump, with and without the data device', async (t) => {
  for (const [nr, offline] of [0, 1, 2].flatMap((n) => [[n, true], [n, false]] as const)) {
    const { s, dumps } = await decayed(nr === 0 ? ONE.replace(']}', '], release: never}') : ONE);
    const mount = loadDump(dumps[nr] as SimCluster, { offline }).mount();
    if (!offline) decay(mount);

    const what = `dump ${nr}, offline: ${offline}`;
    t.strictSame((await adoptIn(s, mount, FORWARD)).openTips, [], what);
    t.equal(mount.lookup(QUARANTINE_DIR), undefined, what);
    t.strictSame(await sidesOf(s, mount), ['DECAY', 'SOUND'], what);
  }
});

void t.test('after a kill', async (t) => {
  const kills = await withKills(17, async (killAt, survive) => {
    const { s, dumps } = await decayed();
    const mount = loadDump(dumps[0] as SimCluster, { offline: true }).mount();
    await survive(adoptIn(s, mount, { ...FORWARD, killAt }));

    t.strictSame((await adoptIn(s, mount, FORWARD)).openTips, [], `kill at ${killAt}`);
    t.strictSame(await sidesOf(s, mount), ['DECAY', 'SOUND'], `kill at ${killAt}`);
  });
  t.ok(kills > 5);
});

void t.test('the tip stays open if the earlier copy is missing', async (t) => {
  const { s, dumps } = await decayed();
  for (const [key, { bytes }] of s.near.objects) {
    if (key.startsWith('c/') && bytes.includes('SOUND')) s.near.objects.delete(key);
  }

  const mount = loadDump(dumps[0] as SimCluster, { offline: true }).mount();
  t.match(await adoptIn(s, mount, FORWARD), { status: 1, openTips: { length: 1 } });
});

void t.test('recover gives both sides to a file that a repair has removed', async (t) => {
  const { s } = await decayed();
  await put(s.mount, { other: 'other' });
  await archive(s);
  const losses = ['scan', 'other'].map((name) => ({ kind: 'removed' as const, newPath: null,
    ino: Number(s.mount.find(name).ino), paths: [Buffer.from(`/${name}`)], inodeRanges: [] }));
  s.mount.unlink('scan');
  s.mount.unlink('other');

  await command(s, {}, (recovery, ctx, volume) => restore(recovery, {
    sources: [], isList: true, losses, to: undefined, overwrite: false,
    released: ctx, releasesOnlyConflicts: true,
    mount: { volume, path: '/', written: null }, fileSystem: simFileSystem(volume),
  }));
  t.strictSame(s.offline('scan', 'other'), ['scan'], 'the other file is online, as it was');
  t.strictSame(await sidesOf(s, s.mount), ['DECAY', 'SOUND']);
});

void t.test('a conflict comes back whichever of its xattrs a repair has lost', async (t) => {
  const patterns = [/conflict$/, /arc\.\d+$/, /arc\.\d+\.1$/, /conflict$|arc\.\d+$|totl/];
  for (const [lost, state] of patterns.flatMap((p) => [[p, 'online'], [p, 'offline']] as const)) {
    const { s } = await decayed();
    const { ino, xattrs, blocks } = s.mount.find('scan');
    if (state === 'offline') blocks.set(0, { bytes: Buffer.alloc(4096), state });
    const names = [...xattrs.keys()].filter((name) => lost.test(name));
    for (const name of names) xattrs.delete(name);
    t.not(names.length, 0);

    const losses = [{ kind: 'xattrs' as const, ino: Number(ino), paths: [Buffer.from('/scan')],
      newPath: null, inodeRanges: [] }];
    await command(s, {}, (recovery, _, volume) => restore(recovery, {
      sources: [], isList: true, losses, to: undefined, overwrite: false,
      mount: { volume, path: '/', written: null }, fileSystem: simFileSystem(volume),
    }));
    await adoptIn(s, s.mount);
    t.strictSame(await sidesOf(s, s.mount), ['DECAY', 'SOUND'], `${String(lost)} ${state}`);
  }
});

void t.test('a restore after a repair gives advice that fits the file it has made', async (t) => {
  for (const [isReleased, advice] of [[false, /with --at$/], [true, /archive resolve/]] as const) {
    const { s } = await decayed();
    const losses = [{ kind: 'removed' as const, ino: Number(s.mount.find('scan').ino),
      paths: [Buffer.from('/scan')], newPath: null, inodeRanges: [] }];
    s.mount.unlink('scan');

    const { report } = await command(s, {}, (recovery, ctx, volume) => restore(recovery, {
      sources: [], isList: true, losses, to: undefined, overwrite: false,
      released: isReleased ? ctx : undefined,
      mount: { volume, path: '/', written: null }, fileSystem: simFileSystem(volume),
    }));
    t.equal(report.problemCount, 1);
    t.match(report.problems, [{ kind: 'conflict', reason: advice }]);
  }
});
