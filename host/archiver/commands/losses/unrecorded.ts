/**
 * Restores the lost records and references of released files before a target leaves. The check for
 * last copies finds files by their references, so it would miss them.
 *
 * Invariant: it examines every inode, because corruption can remove an xattr without moving the
 * inode in the index.
 */
import { asScoutfsError, errnoError } from '../../../observe/errors.js';
import { inBatches } from '../../../util/async.js';
import type { Loss } from '../../policy/permit.js';
import { isBusy } from '../../state/busy.js';
import { START } from '../../state/cursor.js';
import { restoreReferences } from '../../state/members.js';
import { FAILED, RECORD_PARTS, recordFor, recordsIn } from '../../state/record.js';
import { isFatal } from '../../stop.js';
import type { Context } from '../../store/context.js';
import { describeFile } from '../../store/inspect.js';
import type { Row } from '../../volume/row.js';
import { readRows } from '../../volume/row_pages.js';
import type { Evidence } from './evidence.js';

/** Files whose records are searched in one pass over the catalogue. */
const SEARCH_FILES = 100_000;

async function* allInodes({ volume, state, clock }: Context): AsyncGenerator<bigint> {
  for await (const { ino } of volume.inodes(START, await state.settle(clock))) {
    if (!state.isOwnInode(ino)) yield ino;
  }
  // The walk misses an inode that an agent marks meanwhile.
  yield* volume.search(FAILED);
}

/** Also restores the references of a record that exists. */
async function lacksRecord({ volume }: Context, row: Row | null): Promise<boolean> {
  if (row?.posix.type !== 'file' || row.stat.offlineBlocks === 0) return false;
  const record = recordFor(recordsIn(row), row.stat);
  if (record !== null) await restoreReferences(volume, row, record);
  return record === null;
}

async function* unrecorded(ctx: Context): AsyncGenerator<bigint> {
  for await (const read of readRows(ctx, allInodes(ctx), RECORD_PARTS)) {
    const { ino } = read;
    try {
      if (await lacksRecord(ctx, read.row)) yield ino;
    } catch (e) {
      if (isFatal(e)) throw e;
      const { errno, message } = asScoutfsError(e);
      // A file server always has leases, so waiting for them would never end.
      if (isBusy(e) || errno === 'ESTALE') continue;
      throw errnoError('EBUSY', `cannot tell which copies ${await describeFile(ctx.volume, ino)} `
        + `needs: ${message}; repair or delete that file`);
    }
  }
}

/**
 * Then no search of the catalogue can ever be complete, and waiting does not help. `versions.ts`
 * reports the parts that are out of reach.
 */
async function isOnlyLeavingDown(ctx: Context, leaving: readonly string[]): Promise<boolean> {
  const up = (await ctx.catalogue.list()).reachable.map(({ name }) => name);
  const down = ctx.policy.targets.filter(({ name }) => !up.includes(name));
  return down.length > 0 && down.every(({ name }) => leaving.includes(name));
}

/** Reports a file whose lost record may be in a part that cannot be read now. */
export async function* unrecordedFiles({ ctx, leaving, subject }: Evidence): AsyncGenerator<Loss> {
  for await (const inos of inBatches(unrecorded(ctx), SEARCH_FILES)) {
    const left = await ctx.mender.restoreRecords([...new Set(inos)]);
    const ino = inos.find((each) => left.get(each) === 'unknown');
    if (ino === undefined || await isOnlyLeavingDown(ctx, leaving)) continue;
    yield {
      kind: 'file',
      what: `${await describeFile(ctx.volume, ino)} is offline and has no record, so ${subject} `
        + 'may have its last copy',
      advice: 'try again when the whole catalogue is readable, or delete that file',
    };
  }
}
