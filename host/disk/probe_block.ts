/**
 * The liveness probe: how a command asks through a device whether any host has it mounted.
 *
 *   small block 15 of either device, which the format does not use
 *  ╒══════════╤═════════╤═══════╕
 *  │ magic 24 │ nonce 8 │ zeros │
 *  ╘══════════╧═════════╧═══════╛
 *
 * The command writes a probe (tools/liveness.ts), and a mount replies by zeroing the block.
 *
 * Invariant: a mount writes the block only after it has read a probe there, so an idle volume is
 * not written to.
 */
import { BLOCK_SM_SIZE, SUPER_BLKNO } from '../core/format.js';
import type { Clock } from '../env/clock.js';
import type { Device } from '../env/device.js';
import { viewOf } from '../util/bytes.js';
import { newBlock } from './block.js';

export const PROBE_OFFSET = (SUPER_BLKNO - 1) * BLOCK_SM_SIZE;
/** A mount reads the block at this interval. */
export const PROBE_POLL_MS = 1000;
const MAGIC = Buffer.from('scoutfs liveness probe 1');

export function probeBlock(nonce: bigint): Uint8Array {
  const block = newBlock('small');
  block.set(MAGIC);
  viewOf(block).setBigUint64(MAGIC.length, nonce, true);
  return block;
}

export function isProbe(block: Uint8Array): boolean {
  return MAGIC.equals(block.subarray(0, MAGIC.length));
}

/** Replies to probes on a mount's device while `mayWrite`. @returns a function that stops it */
export function replyToProbes(clock: Clock, dev: Device, mayWrite: () => boolean): () => void {
  const block = newBlock('small');
  let isStopped = false;
  const isActive = (): boolean => !isStopped && mayWrite();
  const reply = async (): Promise<void> => {
    await dev.read(PROBE_OFFSET, block);
    if (isProbe(block) && isActive()) await dev.write(PROBE_OFFSET, block.fill(0));
  };
  const poll = (): void => {
    if (!isActive()) return;
    // The mount's own I/O reports a failed device.
    void reply().catch(() => undefined).then(() => { clock.after(PROBE_POLL_MS, poll); });
  };
  clock.after(PROBE_POLL_MS, poll);
  return () => { isStopped = true; };
}
