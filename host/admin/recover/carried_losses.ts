/**
 * A copy of the repair's losses at the end of a new data device, for a recovery that continues on
 * another host. Nothing in the repaired volume tells a removed file from one that a user deleted.
 *
 *   ... | gzip of the losses | trailer in the last block |
 *
 * Invariants
 *   - it is written only while the device has no file data, and before the repair takes effect
 *   - its blocks are free space. File data that overwrites them makes it unreadable, never wrong
 *   - the trailer has the device's random claim, so no file's data is taken for it, or erased
 */
import { gunzipSync, gzipSync } from 'node:zlib';
import { BLOCK_SM_SIZE } from '../../core/format.js';
import { deviceBlocks, newBlock } from '../../disk/block.js';
import type { Device } from '../../env/device.js';
import { alignedMemory } from '../../env/device.js';
import type { Loss } from '../../tools/repair/losses.js';
import { toJson } from '../../util/text.js';

const PREFIX = 'scoutfs recover losses ';
const TRAILER = new RegExp(`^${PREFIX}([0-9a-f]{16}) (\\d+) (\\d+)\\n\\0*$`);

export interface CarriedLosses {
  /** Of the recovery that has run the repair. */
  startedMs: number;
  losses: Loss[];
}

const trailerOffset = (dev: Device): number => (deviceBlocks(dev, 'small') - 1) * BLOCK_SM_SIZE;
const padded = (bytes: number): number => Math.ceil(bytes / BLOCK_SM_SIZE) * BLOCK_SM_SIZE;

async function readTrailer(dev: Device, claim: string):
Promise<{ startedMs: number; bytes: number } | null> {
  const block = newBlock('small');
  await dev.read(trailerOffset(dev), block);

  const [, id, startedMs, bytes] = TRAILER.exec(Buffer.from(block).toString('latin1')) ?? [];
  return id === claim ? { startedMs: Number(startedMs), bytes: Number(bytes) } : null;
}

/**
 * Writes nothing if the losses would take half of the device, or if it has those of an earlier run.
 * A repair that has taken effect does not list its losses again.
 */
export async function writeCarried(dev: Device, claim: string,
  { startedMs, losses }: CarriedLosses): Promise<void> {
  if (await readCarried(dev, claim) !== null) return;

  const packed = gzipSync(toJson(losses));
  const bodyBytes = padded(packed.length);
  if (bodyBytes >= dev.sizeBytes / 2) return;

  const blocks = alignedMemory(bodyBytes + BLOCK_SM_SIZE);
  blocks.set(packed);
  blocks.set(Buffer.from(`${PREFIX}${claim} ${startedMs} ${packed.length}\n`), bodyBytes);

  await dev.write(trailerOffset(dev) - bodyBytes, blocks);
  await dev.flush();
}

/** @returns null if the device has none, or if file data has overwritten a part */
export async function readCarried(dev: Device, claim: string): Promise<CarriedLosses | null> {
  const trailer = await readTrailer(dev, claim);
  if (trailer === null) return null;

  const body = alignedMemory(padded(trailer.bytes));
  await dev.read(trailerOffset(dev) - body.length, body);

  try {
    const text = gunzipSync(body.subarray(0, trailer.bytes)).toString();
    return { startedMs: trailer.startedMs, losses: JSON.parse(text) as Loss[] };
  } catch {
    return null;
  }
}

/** Once users have had the volume, the losses would undo their deletions and permissions. */
export async function eraseCarried(dev: Device, claim: string): Promise<void> {
  if (await readTrailer(dev, claim) === null) return;

  await dev.write(trailerOffset(dev), newBlock('small'));
  await dev.flush();
}
