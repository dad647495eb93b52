/** What users do in the current volume. Each change is recorded for the oracle. */
import { dirname } from 'node:path';
import { LOAD_GAP } from '../../../host/core/load_gap.js';
import { countBlocks } from '../sim_cluster.js';
import { bytesOf } from './versions.js';
import type { Change, World } from './world.js';

function record(world: World, change: Change): void {
  const { volume } = world;
  world.trace(`  ${volume.name}: ${change.kind} ${change.path}`);

  volume.changes = [...volume.changes.filter(({ path }) => path !== change.path), change];
  volume.isUsed = true;
  world.commit();
}

/** The user gives up the contents of a path. @returns the version that it should have had */
function supersede({ versions, volume }: World, path: string): string {
  const shown = volume.tree.get(path) ?? '';
  const meant = volume.damaged.get(path) ?? shown;

  for (const version of [shown, meant]) {
    if (versions.isOwn(path, version)) versions.superseded.add(version);
  }

  volume.tree = new Map([...volume.tree].filter(([each]) => each !== path));
  volume.damaged = new Map([...volume.damaged].filter(([each]) => each !== path));
  return meant;
}

/** Creates a file, or overwrites it in place. An offline file is truncated first. */
export async function write(world: World, path: string): Promise<void> {
  const { mount, volume } = world;
  supersede(world, path);
  const version = world.versions.add(path, world.nowMs);

  const old = mount.lookup(path);
  const oldSeq = old?.dataSeq;
  if (old !== undefined && countBlocks(old, 'offline') > 0) await mount.truncate(path, 0);
  await mount.write(path, bytesOf(version));

  // The data version jumps at the first change after a load, as in `InodeRec.newDataVersion`.
  const node = mount.find(path);
  const gap = node.dataSeq - (oldSeq ?? node.dataSeq);
  if (gap >= LOAD_GAP) node.dataVersion += gap;

  volume.tree = new Map(volume.tree).set(path, version);
  record(world, { kind: 'write', path, version });
}

export function remove(world: World, path: string): void {
  const { mount, versions, volume, volume: { tree } } = world;
  const version = supersede(world, path);
  const directoryMode = mount.find(dirname(path)).mode;
  versions.deletions.set(version, { path, tree, directoryMode, cataloguedMs: Infinity });
  volume.putBack = volume.putBack.filter((each) => each !== path);

  mount.unlink(path);
  record(world, { kind: 'delete', path, version });
}

function rename(world: World, from: string, to: string): void {
  const { versions, volume } = world;
  const moved = (tree: typeof volume.tree): typeof volume.tree =>
    new Map([...tree].map(([path, version]) => [path === from ? to : path, version]));

  world.mount.rename(from, to);
  versions.paths.set(to, from);
  volume.tree = moved(volume.tree);
  volume.damaged = moved(volume.damaged);
  volume.changes = volume.changes.filter(({ path }) => path !== from);
  record(world, { kind: 'rename', path: to, version: volume.tree.get(to) ?? '' });
}

export function chmod(world: World, path: string, mode: number): void {
  const { mount } = world;
  const node = mount.dirty(mount.find(path).ino);

  node.mode = (node.mode & ~0o7777) | mode;
  node.ctimeNs = mount.cluster.nowNs();
  record(world, { kind: 'chmod', path, mode });
}

export function isIntact({ versions, volume }: World, path: string): boolean {
  return versions.isOwn(path, volume.tree.get(path) ?? '') && !volume.damaged.has(path);
}

/** One change of each kind, as far as the volume has the files for it. */
export async function changeFiles(world: World): Promise<void> {
  const { versions } = world;

  const victim = ['erased', 'thesis', 'released'].find((path) => isIntact(world, path));
  if (victim !== undefined) remove(world, victim);

  // The tree has one name for each inode, and rename(2) ignores two hard links of one file.
  const isNameFree = world.mount.lookup('final') === undefined;
  if (isIntact(world, 'draft') && isNameFree) rename(world, 'draft', 'final');

  const hasDirectory = world.mount.lookup('staff') !== undefined;
  if (hasDirectory) chmod(world, 'staff', 0o700);

  await write(world, `${hasDirectory ? 'staff/' : ''}new${versions.written.size}`);
  await write(world, 'db');
}
