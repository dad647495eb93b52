/**
 * The claim: a line at the start of a device that says which recovery may overwrite it.
 *
 * Nothing else identifies a half written device. Its blocks have the fsid of the original, and the
 * data device of an earlier recovery keeps the same private quorum slot in its super block.
 *
 * Invariants
 *   - it lies in the first block, which neither a load, mkfs, a repair nor a mount writes
 *   - its id is random, so it allows no overwriting once the journal with that id is gone
 */
import { BLOCK_SM_SIZE } from '../../core/format.js';
import { newBlock } from '../../disk/block.js';
import type { Device } from '../../env/device.js';

const PREFIX = 'scoutfs recover ';
const CLAIM = new RegExp(`^${PREFIX}([0-9a-f]{16})\\n\\0*$`);

/** @param id 16 hexadecimal digits */
export async function writeClaim(dev: Device, id: string): Promise<void> {
  const block = newBlock('small');
  block.set(Buffer.from(`${PREFIX}${id}\n`));

  await dev.write(0, block);
  await dev.flush();
}

/** Splits the start of a device into the id of its claim, if it has one, and everything else. */
export function splitClaim(head: Uint8Array): { claim: string | null; rest: Uint8Array } {
  const text = Buffer.from(head.subarray(0, BLOCK_SM_SIZE)).toString('latin1');
  const claim = CLAIM.exec(text)?.[1] ?? null;

  return { claim, rest: claim === null ? head : head.subarray(BLOCK_SM_SIZE) };
}
