/**
 * Reads the data of any record from the targets, without staging it.
 */
import { recycle } from '../../env/pipeline.js';
import { errnoError } from '../../observe/errors.js';
import type { FileRecord } from '../state/record.js';
import type { Context } from '../store/context.js';
import { markBad } from '../store/objects.js';
import type { StageService } from './stage.js';

/**
 * Reads a record's data from the targets and checks it.
 * @param write can get a range again, and must not keep the bytes
 * @param what the subject of an error message
 */
export async function readArchived(ctx: Context, stager: StageService, record: FileRecord,
  write: (bytes: Uint8Array, offset: number) => Promise<unknown> | undefined,
  what = 'the kept copy'): Promise<void> {
  const [unread] = await stager.fetcher.fetch(record.segments.map((segment) => ({ segment })), {
    write: async ({ segment }, data) => { await write(data, segment.offset); },
    stream: async ({ segment }, read) => {
      let { offset } = segment;
      for await (const chunk of read()) {
        await write(chunk, offset);
        offset += chunk.length;
        recycle(chunk);
      }
    },
    badCopy: (id, copy, e) => markBad(ctx, id, copy, e),
  });
  if (unread === undefined) return;
  const [, { outcome, reason }] = unread;
  throw outcome === 'lost' ? errnoError('EIO', `${what} cannot be read: ${reason}`)
    : errnoError('EAGAIN', `${what} cannot be read now: ${reason}; try again later`);
}
