/**
 * The data device below a simulated volume. The volume itself keeps bytes in its inodes, so this
 * file adds the block addresses that let metadata of one time meet data of another.
 *
 * Invariants
 *   - a write to an online block stays in place
 *   - a new block gets the lowest free address, so a freed block is reused as soon as possible
 *   - a free block keeps its bytes until it is reused
 */
import { BLOCK_BYTES } from '../../../host/archiver/volume/volume.js';
import type { SimCluster, SimNode } from '../sim_cluster.js';

const ZEROS = Buffer.alloc(BLOCK_BYTES);

/** The address of each online block, by `INODE/BLOCK`. It is a part of the metadata. */
export type Addresses = ReadonlyMap<string, number>;

export interface DataDevice {
  readonly name: string;
  readonly blocks: readonly Buffer[];
}

function onlineBlocks(cluster: SimCluster):
{ key: string; node: SimNode; nr: number; bytes: Buffer }[] {
  return [...cluster.nodes.values()].flatMap((node) => [...node.blocks]
    .filter(([, { state }]) => state === 'online')
    .map(([nr, { bytes }]) => ({ key: `${node.ino}/${nr}`, node, nr, bytes })));
}

/** Writes the volume's online blocks to the device. It changes none of its arguments. */
export function writeBlocks(cluster: SimCluster, before: Addresses, device: DataDevice):
{ addresses: Addresses; device: DataDevice } {
  const online = onlineBlocks(cluster);
  const used = new Set(online.map(({ key }) => before.get(key)));
  const addresses = new Map<string, number>();
  const blocks = [...device.blocks];

  for (const { key, bytes } of online) {
    let address = before.get(key);
    if (address === undefined) {
      address = 0;
      while (used.has(address)) address++;
      used.add(address);
    }

    addresses.set(key, address);
    blocks[address] = bytes;
  }

  return { addresses, device: { name: device.name, blocks } };
}

/** Gives each online block of the volume the bytes that the device has at its address. */
export function readBlocks(cluster: SimCluster, addresses: Addresses, device: DataDevice): void {
  for (const { key, node, nr } of onlineBlocks(cluster)) {
    const bytes = device.blocks[addresses.get(key) ?? -1] ?? ZEROS;
    node.blocks.set(nr, { bytes, state: 'online' });
  }
}
