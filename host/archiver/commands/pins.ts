/**
 * What `archive pins` shows, and the validation of a request to pin.
 */
import type { Fields } from '../../observe/archive/stored.js';
import { countOf, fieldsOf } from '../../observe/archive/stored.js';
import type { PinnedFile } from '../quota/user_counts.js';
import { countUsage, limitsOf, pinnedFiles } from '../quota/user_counts.js';
import { usageUids } from '../quota/user_usage.js';
import type { Stop } from '../stop.js';
import type { Context } from '../store/context.js';
import { DAY_MS } from '../tuning.js';
import { userError } from '../users/call.js';
import { ROOT_INO } from '../volume/volume.js';
import type { PinOptions } from './user_files.js';

export const PIN_MS_MAX = 100 * 365 * DAY_MS;

export interface PinUsage {
  uid: number;
  files: number;
  bytes: number;
  /** null for root */
  filesLimit: number | null;
  bytesLimit: number;
}

export function pinOptionsOf({ forMs = null, planned }: Fields): PinOptions {
  const count = (key: string): number => countOf(fieldsOf(planned, 'planned')[key], key);
  try {
    return { forMs: forMs === null ? null : Math.min(PIN_MS_MAX, countOf(forMs, 'forMs')),
      planned: planned === undefined ? undefined
        : { files: count('files'), bytes: count('bytes'), requests: count('requests') } };
  } catch {
    throw userError('EINVAL', 'the request to pin is malformed');
  }
}

export async function pinUsageOf(ctx: Context, uid: number, stop: Stop): Promise<PinUsage> {
  const [{ files, bytes }, limits] = [await countUsage(ctx, uid, stop), await limitsOf(ctx, uid)];
  return { uid, files, bytes, filesLimit: uid === 0 ? null : limits.files,
    bytesLimit: limits.bytes };
}

/** Of the users that have pins. */
export async function allPinUsage(ctx: Context): Promise<PinUsage[]> {
  const all: PinUsage[] = [];
  for (const uid of await usageUids(ctx)) all.push(await pinUsageOf(ctx, uid, ctx.stop));
  return all.filter(({ files }) => files > 0);
}

export async function* allPinnedFiles(ctx: Context): AsyncGenerator<PinnedFile & { path: Buffer }> {
  for (const uid of await usageUids(ctx)) {
    for await (const file of pinnedFiles(ctx, uid, ctx.stop)) {
      if (!file.holds) continue;
      if (file.ino === ROOT_INO) yield { ...file, path: Buffer.alloc(0) };
      const suffix = Buffer.from(file.pin.next === undefined ? '' : '/');
      const [path] = await ctx.volume.paths(file.ino, 1);
      if (path !== undefined) yield { ...file, path: Buffer.concat([path, suffix]) };
    }
  }
}
