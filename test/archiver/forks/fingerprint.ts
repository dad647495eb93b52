/**
 * A hash of a world, by which the enumeration skips equal states.
 *
 * It leaves out the time, and the sequence numbers and timestamps of the manager's own inodes,
 * which even a command that does nothing changes. Objects are never overwritten, and their keys
 * are unique, but two sequences can write different bytes under one key; so the bytes count.
 */
import { createHash } from 'node:crypto';
import type { SimNode } from '../sim_cluster.js';
import type { Volume, World } from './world.js';

const digests = new WeakMap<Buffer, string>();

const hashOf = (data: Buffer | string): string => createHash('sha1').update(data).digest('base64');

/** Worlds share their buffers, so most are hashed only once. */
function digestOf(bytes: Buffer): string {
  const digest = digests.get(bytes) ?? hashOf(bytes);
  digests.set(bytes, digest);
  return digest;
}

function describeNode(node: SimNode, path: string): unknown[] {
  const { ino, mode, size, dataVersion, metaSeq, dataSeq, mtimeNs, ctimeNs, crtimeNs } = node;
  const stamps = path.startsWith('.') ? [] : [metaSeq, dataSeq, mtimeNs, ctimeNs];

  return [
    path, [ino, mode, size, dataVersion, crtimeNs, ...stamps].join(),
    [...node.xattrs].map(([name, value]) => name + digestOf(value)).sort(),
    [...node.blocks].map(([nr, { state, bytes }]) => [nr, state === 'online' && digestOf(bytes)]),
  ];
}

function describeVolume(volume: Readonly<Volume> | null): unknown {
  if (volume === null) return null;
  const { name, cluster, addresses, device, damaged, changes, isUsed, rebuilding } = volume;
  const recovering = JSON.stringify(volume.recovering,
    (_, value: unknown) => (typeof value === 'bigint' ? String(value) : value));

  return [
    name, isUsed, volume.editedKit, rebuilding, recovering, changes, [...damaged],
    [...addresses], volume.putBack,
    device.name, device.blocks.map(digestOf),
    [...cluster.nodes.values()].map((node) =>
      describeNode(node, cluster.pathsOf(node.ino).join() || '.')),
  ];
}

/** The objects on the targets, and the kit that reads them. */
export function archiveFingerprint({ storages, kit }: World): string {
  return hashOf(JSON.stringify([kit, [...storages.values()].map(({ objects }) =>
    [...objects].map(([key, { bytes }]) => key + digestOf(bytes)).sort())]));
}

/** `ending` leaves out what only further steps depend on: the backups, and lost targets. */
export function fingerprintsOf(world: World): { state: string; ending: string } {
  const { written, archived, superseded, replacements, purged } = world.versions;

  const ending = hashOf(JSON.stringify([
    [world.volume, world.other].map(describeVolume),
    [written.keys(), archived, superseded].map((each) => [...each].sort()),
    [...replacements], [...purged],
    archiveFingerprint(world), world.skipsInos,
  ]));

  const lost = [...world.storages.values()].map(({ isScrapped }) => isScrapped);
  const backups = [world.backup, world.laterDump].map(describeVolume);
  return { ending, state: hashOf(JSON.stringify([ending, backups, lost])) };
}
