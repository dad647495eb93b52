/**
 * `archive cancel`: withdraws stage requests. A file is still staged for its other requesters, and
 * for processes that wait for it.
 *
 * Invariant: a user's call changes only files that have that user's request. It therefore needs no
 * permission check, and its result is the same for any other file and for a missing one.
 */
import { inBatches } from '../../util/async.js';
import { counted } from '../../util/text.js';
import { InoBitmap } from '../catalogue/ino_set.js';
import { isBusy } from '../state/busy.js';
import { STATE } from '../state/keys.js';
import { withdrawRequest, withdrawalIn } from '../state/stage_requests.js';
import type { Context } from '../store/context.js';
import type { UserCall } from '../users/call.js';
import { MESSAGE_INODES_MAX, inosOf, userError } from '../users/call.js';
import type { RowVerdict } from '../volume/change_all.js';
import { editInBatches } from '../volume/change_all.js';
import type { Row } from '../volume/row.js';
import { withOpen } from '../volume/row_pages.js';
import { requestedFiles } from './queue.js';

/**
 * @param uid null for all users
 * @param batches null for all files
 * @returns the number of files that had a request
 */
export async function cancelRequests(ctx: Context, uid: number | null,
  batches: AsyncIterable<readonly bigint[]> | null, stop = ctx.stop): Promise<number> {
  const { random, state, volume } = ctx;
  // Not for root: a request of the gateway is searchable only once an agent has seen it.
  const requested = batches === null || (uid ?? 0) === 0 ? null : new InoBitmap();
  if (requested !== null) {
    for await (const ino of requestedFiles(ctx, uid)) requested.add(Number(ino));
  }

  let [files, busy] = [0, 0];
  const judge = (row: Row): RowVerdict => {
    const found = withdrawalIn(row, uid);
    return found && { edit: found.edit, onBatched: () => { if (found.wasPending) files++; } };
  };
  const single = async (ino: bigint): Promise<void> => {
    try {
      if (await withOpen(volume, ino, (file) => withdrawRequest(file, uid)) === true) files++;
    } catch (e) {
      if (!isBusy(e)) throw e;
      busy++;
    }
  };

  try {
    for await (const inos of batches ?? inBatches(requestedFiles(ctx, uid), MESSAGE_INODES_MAX)) {
      stop.check();
      const own = [...new Set(inos)].filter((ino) => requested?.has(Number(ino)) ?? true);
      await editInBatches(ctx, stop, own, { judge, single });
    }
  } finally {
    if (files > 0) {
      await volume.sync();
      await state.set(STATE.cancelled, { id: Buffer.from(random.bytes(8)).toString('hex') });
    }
  }
  if (busy === 0) return files;
  throw userError('EBUSY', `cancelled all requests but those for ${counted(busy, 'file')} with a `
    + 'lease of another process: run the command again');
}

/** Without `all`, the client sends messages with `inos`. An empty one is the last. */
export async function serveCancel(ctx: Context, call: UserCall): Promise<void> {
  async function* batches(): AsyncGenerator<bigint[]> {
    for (let inos; (inos = inosOf(await call.receive() ?? { inos: [] })).length > 0;) yield inos;
  }
  const { peer, request, stop } = call;
  const named = request['all'] === true ? null : batches();
  await call.send({ files: await cancelRequests(ctx, peer.uid, named, stop) });
}
