/** What an administrator does with devices: backups, loads, rollbacks and new volumes. */
import { recordVersion } from '../../../host/tools/repair/archived.js';
import { userFiles } from '../sim/history.js';
import { countBlocks } from '../sim_cluster.js';
import { loadDump } from '../sim_tree.js';
import type { DataDevice } from './data_device.js';
import { readBlocks } from './data_device.js';
import { readVolume, treeText } from './observe.js';
import { unreadablePaths } from './versions.js';
import type { Recovering, Volume, World } from './world.js';

/** The volume that is on the devices from which a backup was taken. */
export function backupSource(world: World, backup = world.backup): Volume | undefined {
  return [world.volume, world.other]
    .find((each): each is Volume => each?.device.name === backup?.device.name);
}

export const newestDump = (world: World): Volume => world.laterDump ?? world.backup as Volume;

export function takeBackup(world: World): void {
  world.backup = world.copyOf(world.volume);
  world.laterDump = null;
}

export function takeDump(world: World): void {
  world.laterDump = world.copyOf(world.volume);
}

/** Makes `next` the current volume. Of the others, the last one that was used stays available. */
export function moveTo(world: World, next: Volume): void {
  world.other = [world.volume, world.other].find((each) =>
    each !== null && each.isUsed && each.device.name !== next.device.name) ?? null;
  world.volume = next;
  world.catalogued = null;
}

/** Reads the current volume after something other than its own commands may have damaged files. */
async function noteDamage(world: World): Promise<void> {
  const { volume } = world;
  const meant = new Map([...volume.tree, ...volume.damaged]);

  volume.tree = await readVolume(world);
  world.trace(`  (volume: ${treeText(volume.tree)})`);

  volume.damaged = new Map([...meant].filter(([path, version]) =>
    volume.tree.get(path) !== version));
  volume.changes = volume.changes.filter(({ path }) => !volume.damaged.has(path));
}

/** Returns to the other volume. The owner may have moved the data of its offline files. */
export async function switchToOther(world: World): Promise<void> {
  world.switchVolumes();
  await noteDamage(world);
}

async function mountWith(world: World, metadata: Volume, device: DataDevice): Promise<void> {
  const { rid } = world.newVolume('mounted');
  const volume = { ...metadata, device, rid, unreadableBefore: unreadablePaths(metadata.tree) };
  readBlocks(volume.cluster, volume.addresses, device);

  moveTo(world, volume);
  world.commit();
  await noteDamage(world);
}

/** `load-metadata`, beside the old data device or with `--offline` on a new one. */
export async function load(world: World, offline: boolean): Promise<void> {
  const backup = newestDump(world);
  const blank = world.newVolume('loaded');
  const cluster = loadDump(backup.cluster, { offline, clock: world.clock });

  const { device } = offline ? blank : backupSource(world, backup) as Volume;
  const metadata = { ...backup, name: blank.name, cluster, isUsed: false };
  await mountWith(world, metadata, device);
}

/**
 * Rolls devices back to their snapshots. Nothing shows a rollback of both. After that of one, the
 * server advances the counters as a load does (`test/mounted/rollback.test.ts`), unless the volume
 * has committed nothing since the snapshot.
 */
export async function rollBack(world: World, what: 'both' | 'meta' | 'data'): Promise<void> {
  const snapshot = world.copyOf(world.backup as Volume);
  const present = backupSource(world) as Volume;

  const metadata = what === 'data' ? present : snapshot;
  const { device } = what === 'meta' ? present : snapshot;

  const isDetected = what !== 'both' &&
    present.cluster.committedSeq !== snapshot.cluster.committedSeq;
  if (isDetected) metadata.cluster = loadDump(metadata.cluster, { clock: world.clock });
  await mountWith(world, metadata, device);
}

/**
 * `repair` with a blank data device. A file with a record of its contents goes offline, and any
 * other with online data is removed.
 */
export async function repairWithoutData(world: World): Promise<Recovering['losses']> {
  const { volume } = world;
  const online = userFiles(volume.cluster).filter(({ node }) => countBlocks(node, 'online') > 0);
  const losses = online.map(({ path, node, node: { ino, uid, gid, xattrs, dataVersion } }) => {
    const hasRecord = [...xattrs.keys()].map(recordVersion).includes(Number(dataVersion));
    if (hasRecord) return { kind: 'offline', ino: Number(ino), path };

    const removed = { uid, gid, size: BigInt(node.size), project: 0n, crtime: node.crtimeNs,
      mtime: node.mtimeNs, ctime: node.ctimeNs };
    return { kind: 'removed', ino: Number(ino), path, removed };
  });

  for (const { kind, path } of losses) if (kind === 'removed') world.mount.unlink(path);
  world.commit();

  const cluster = loadDump(volume.cluster, { offline: true, clock: world.clock });
  const { device } = world.newVolume('repaired');
  world.volume = { ...volume, device };
  await mountWith(world, { ...volume, cluster }, device);
  return losses;
}
