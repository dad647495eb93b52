/** The files, steps and checks that the scripted tests of `archive purge` share. */
import type { Test } from 'tap';
import type { Context, PurgeLine, Source } from '../../host/archiver.js';
import { Recovery, purge, restore } from '../../host/archiver.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { DAY_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { nowMs } from '../../host/observe/archive/stored.js';
import { memoryScratch } from './catalogue/oracle.js';
import { decodedContainers } from './purge_steps.js';
import type { Scene } from './scene.js';
import { bytesOf } from './scene.js';
import type { SimMount } from './sim_cluster.js';
import { SimCluster, contentsOf } from './sim_cluster.js';
import { simFileSystem } from './sim_tree.js';

export const SECRET = bytesOf('secret');
/** It keeps its container more than half in use. Its name begins with the purged one. */
export const OTHER = { path: 'xy', bytes: bytesOf('other', 30_000) };

export const sourceOf = (shown: string): Source => ({ shown, existing: 0,
  names: shown.split('/').filter((name) => name !== '').map((name) => Buffer.from(name)) });

export async function purgeIn(ctx: Context, path = 'x', confirm = true) {
  const lines: PurgeLine[] = [];
  const result = await purge(ctx, sourceOf(path),
    { confirm, scratch: memoryScratch, onLine: (line) => lines.push(line) });
  return { ...result, lines, remains: lines.filter(({ action }) => action === 'remain') };
}

export const purged = (s: Scene, path?: string, confirm?: boolean) =>
  s.with((ctx) => purgeIn(ctx, path, confirm));

/** The targets that have the secret, once for each object. */
export async function holders(s: Scene): Promise<string[]> {
  const objects = await s.with((ctx) => decodedContainers(ctx, [s.near, s.far]));
  return [...objects].flatMap(([name, bytes]) =>
    (bytes.includes('<secret>') ? name.split(' ', 1) : []));
}

export async function assertErased(t: Test, s: Scene, path?: string): Promise<void> {
  t.not((await holders(s)).length, 0, 'a target had the data');
  t.match(await purged(s, path), { isComplete: true, remains: { length: 0 } });
  t.strictSame(await holders(s), [], 'no target has the data');
}

/** Archives `x`, `xy` and more files in one container. @returns a time at which they existed */
export async function fill(s: Scene, ...more: string[]): Promise<number> {
  await s.mount.write('x', SECRET);
  await s.mount.write(OTHER.path, OTHER.bytes);
  await s.write(...more);
  await s.once();
  await s.clock.advance(MINUTE_MS);
  return nowMs(s.clock) - 1;
}

export async function runAfter(s: Scene, ...days: number[]): Promise<void> {
  for (const each of days) {
    await s.clock.advance(each * DAY_MS);
    await s.once();
  }
}

export const recoveryOf = (ctx: Context, atMs?: number): Promise<Recovery> => Recovery.open(
  { ...ctx.effects, scratch: memoryScratch, err: () => undefined }, ctx.policy, null, { atMs });

export async function staged(s: Scene, mount: SimMount, path: string): Promise<string> {
  await s.with((ctx) => new StageService(ctx).stageFiles([mount.find(path).ino]), mount.volume());
  return contentsOf(mount.find(path)).toString();
}

/** `restore --policy`, which has only the targets. */
export function restored(s: Scene, path: string, atMs?: number): Promise<string | undefined> {
  return s.with(async (ctx) => {
    const mount = new SimCluster(s.clock).mount();
    await using recovery = await recoveryOf(ctx, atMs);
    await restore(recovery, { sources: [sourceOf(path)], isList: true, to: 'to', overwrite: false,
      mount: null, fileSystem: simFileSystem(mount.volume()) });
    const node = mount.lookup(`to/${path}`);
    return node && contentsOf(node).toString();
  });
}
