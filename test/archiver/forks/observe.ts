/**
 * What a user can find out: the contents of a volume, the result of a restore, and the paths and
 * times in a command's output. Commands run on a copy of the world, and so do not affect it.
 */
import { gunzipSync } from 'node:zlib';
import { parseAt } from '../../../host/cli/archive/recovery.js';
import { userFiles } from '../sim/history.js';
import type { SimCluster } from '../sim_cluster.js';
import { contentsOf, countBlocks } from '../sim_cluster.js';
import { archiveFingerprint } from './fingerprint.js';
import type { Outcome } from './process.js';
import * as product from './product.js';
import type { Tree } from './versions.js';
import { UNREADABLE, bytesOf, versionIn } from './versions.js';
import type { World } from './world.js';

export type Recovered = Outcome & { tree: Tree };

const CACHED_RESTORES_MAX = 5000;
/** The results of `restore`. Many worlds have the same objects on their targets. */
const restores = new Map<string, Recovered>();

function treeOf(cluster: SimCluster, prefix = ''): Tree {
  return new Map(userFiles(cluster).map(({ path, node }) => [
    path.slice(prefix.length),
    countBlocks(node, 'offline') > 0 ? UNREADABLE : versionIn(contentsOf(node)),
  ]));
}

/** Reads every file of the current volume, and stages those that are offline. */
export async function readVolume(world: World): Promise<Tree> {
  const online = treeOf(world.volume.cluster);
  if (![...online.values()].includes(UNREADABLE)) return online;

  const probe = world.probe();
  await product.stage(probe);
  return treeOf(probe.volume.cluster);
}

/** What `restore` returns with all targets and the newest kit. */
export async function restored(world: World, atMs?: number): Promise<Recovered> {
  const key = `${archiveFingerprint(world)} ${atMs}`;
  let result = restores.get(key);

  if (result === undefined) {
    const { destination, ...outcome } = await product.restore(world.probe(), atMs);
    result = { ...outcome, tree: treeOf(destination, 'to/') };

    if (restores.size === CACHED_RESTORES_MAX) restores.clear();
    restores.set(key, result);
  }

  const time = atMs === undefined ? '' : ` --at @${atMs / 1000}`;
  world.trace(`  (restore${time}: exit status ${result.status}: ${treeText(result.tree)})`);
  for (const line of result.lines) world.trace(`    ${line}`);
  return result;
}

export function treeText(tree: Tree): string {
  return [...tree].map(([path, version]) => `${path}=${version}`).sort().join(' ');
}

/** The times in the keys of the catalogue parts on all targets, newest first. */
export function partTimes(world: World): number[] {
  const keys = [...world.storages.values()].flatMap(({ objects }) => [...objects.keys()]);
  const times = keys.flatMap((key) => /^n\/\d+\.(\d+)-/.exec(key)?.[1] ?? []).map(Number);
  return [...new Set(times)].sort((a, b) => b - a);
}

/** Whether `tar` would find the version in an unencrypted container. */
export function isOnTarget(world: World, version: string): boolean {
  const bytes = bytesOf(version);
  return [...world.storages.values()].some(({ objects }) =>
    [...objects.values()].some((object) => object.bytes.includes(bytes)));
}

/** Whether one of these plain targets has the version, and a part that names its container. */
export function isCataloguedOn(world: World, version: string, targets: readonly string[]): boolean {
  return targets.some((name) => {
    const objects = [...world.storage(name).objects];
    const ids = objects.filter(([, { bytes }]) => bytes.includes(bytesOf(version)))
      .flatMap(([key]) => /^c\/(\d+)/.exec(key)?.[1] ?? []);

    return objects.filter(([key]) => /^n\/\d.*\.gz$/.test(key))
      .some(([, { bytes }]) => ids.some((id) => gunzipSync(bytes).includes(id)));
  });
}

/** Whether any inode has the version online, also one in the quarantine. */
export function isOnDevice(world: World, version: string): boolean {
  return [...world.volume.cluster.nodes.values()].some((node) =>
    countBlocks(node, 'online') > 0 && versionIn(contentsOf(node)) === version);
}

export function namesPath({ lines }: Outcome, path: string): boolean {
  return lines.some((line) => line.startsWith(`${path}: `));
}

/** Whether the path is in the list of what is newer in the archive. */
export function listsPath({ lines }: Outcome, path: string): boolean {
  return lines.some((line) => line.startsWith('  ') && line.endsWith(`  ${path}`));
}

/** Whether that list has the path as the former name of a file. */
export function listsRename({ lines }: Outcome, path: string): boolean {
  return lines.some((line) => line.startsWith(`  renamed  ${path} -> `));
}

/** The times that the output suggests for `--at`. */
export function namedTimes({ lines }: Outcome): number[] {
  const matches = lines.join('\n').matchAll(/--at[ =](@[\d.]*\d|\d{4}-[\d:.TZ+-]*[\dZ])/g);
  return [...matches].map(([, time = '']) => parseAt(time, 0));
}
