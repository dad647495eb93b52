/**
 * The space that a file takes only because of its stage request. It can be released afterwards.
 */
import { unexpired } from '../state/file_pins.js';
import type { Context } from '../store/context.js';
import { inspect } from '../store/inspect.js';
import { withOpen } from '../volume/inode_batch.js';
import { BLOCK_BYTES } from '../volume/volume.js';

export async function heldBytes(ctx: Context, ino: bigint): Promise<number> {
  return await withOpen(ctx.volume, ino, async (file) => {
    const stat = await file.stat();
    const view = stat.onlineBlocks === 0 ? null : await inspect(ctx, file, stat);
    return view?.placement.release === true && unexpired(view.pins, ctx.now()).length === 0
      ? stat.onlineBlocks * BLOCK_BYTES : 0;
  }) ?? 0;
}
