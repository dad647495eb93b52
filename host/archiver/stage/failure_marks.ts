/**
 * Removes the mark of a failed stage after a successful one.
 *
 * Invariants
 *   - a partly offline file keeps its mark. The mark is in the file's catalogue line, so its
 *     removal would delay the releases of a streaming read until every target has a new part
 *   - the removal never waits for a user, and does not change the ctime under a reader
 *   - the hourly retry handles a mark that is left, as on mounts without batch calls
 */
import { FAILED } from '../state/record.js';
import type { Context } from '../store/context.js';
import { failureFrom } from '../store/inspect.js';
import { recordAll } from '../volume/change_all.js';
import type { Row } from '../volume/row.js';
import { rowPages } from '../volume/row_pages.js';
import type { XattrChange } from '../volume/volume.js';

/** The reader whose wait has just ended has the file open. */
const MARK_PARTS = { xattrs: (name: string) => name === FAILED, evenIfOpen: true };

function removalOf(row: Row): XattrChange | null {
  if (row.stat.offlineBlocks > 0) return null;

  // A mark with `invalid` also records a conflict.
  const failure = failureFrom(row.json(FAILED));
  if (failure?.step !== 'stage' || failure.invalid !== undefined) return null;

  // A read can change `metaSeq`.
  const { ino, dataVersion, ctimeNs } = row.expected;
  return { ino, dataVersion, ctimeNs, keepCtime: true, remove: [FAILED] };
}

/** @param inos marked files for which a stage has just ended */
export async function clearStageFailures(ctx: Context, inos: readonly bigint[]): Promise<void> {
  if (ctx.volume.batch === null) return;
  for await (const page of rowPages(ctx, inos, MARK_PARTS)) {
    await recordAll(ctx, page.flatMap((read) => read.tryJudge(removalOf) ?? []));
  }
}
