/**
 * The space that a file takes only because of its stage request. It can be released afterwards.
 */
import { unexpired } from '../state/file_pins.js';
import type { Context } from '../store/context.js';
import type { FileView } from '../store/inspect.js';
import { inspect } from '../store/inspect.js';
import { withOpen } from '../volume/inode_batch.js';
import { BLOCK_BYTES } from '../volume/volume.js';

export function heldBytesOf(ctx: Context, { pins, placement, stat }: FileView): number {
  const isReleasable = placement.release && unexpired(pins, ctx.now()).length === 0;
  return isReleasable ? stat.onlineBlocks * BLOCK_BYTES : 0;
}

export async function heldBytes(ctx: Context, ino: bigint): Promise<number> {
  return await withOpen(ctx.volume, ino, async (file) => {
    const stat = await file.stat();
    const view = stat.onlineBlocks === 0 ? null : await inspect(ctx, file, stat);
    return view === null ? 0 : heldBytesOf(ctx, view);
  }) ?? 0;
}
