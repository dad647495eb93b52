/**
 * Releases one batch of files for their owner or for root, with the agent's own services.
 *
 * Invariants
 *   - no further file is released once the client has disconnected
 *   - each user has one batch running, and causes one catalogue part per `PART_POLLS`
 */
import { Gate } from '../../util/async.js';
import { runBatch } from '../agent/remote_writes.js';
import type { Workers } from '../agent/workers.js';
import type { ReleaseResult } from '../reclaim/release.js';
import { publicReason } from '../store/inspect.js';
import type { UserCall } from '../users/call.js';
import { inosOf } from '../users/call.js';
import type { BatchReply, FileResult } from './user_files.js';
import { UserFiles } from './user_files.js';

/** In units of `tuning.pollMs`. */
const PART_POLLS = 10;

/** The errors of a target can contain its address. */
export function resultOf(result: ReleaseResult): FileResult {
  if (result.outcome === 'released') return result.bytes === 0 ? {} : { bytes: result.bytes };
  if (result.reason.includes("the bucket's lifecycle rule")) {
    return { reason: 'a lifecycle rule would delete its copy; ask root to change that rule' };
  }
  return { reason: result.outcome === 'unreachable'
    ? 'its copies cannot be checked now; try again later' : publicReason(result) };
}

export class UserReleases {
  private readonly users = new Map<number, { gate: Gate; nextPartMs: number }>();

  constructor(private readonly w: Workers) {}

  run(call: UserCall): Promise<BatchReply> {
    const user = this.users.getOrInsert(call.peer.uid, { gate: new Gate(1), nextPartMs: 0 });
    return user.gate.run(() => this.releaseBatch(call, user));
  }

  private async releaseBatch({ peer, request, stop }: UserCall, user: { nextPartMs: number }):
  Promise<BatchReply> {
    const { w, w: { ctx, stager } } = this;
    const inos = inosOf(request);
    const files = new UserFiles(ctx, peer, stop, inos);

    // Root's command releases the other files itself.
    const chosen =
      request['onlyStaged'] === true ? inos.filter((ino) => stager.lines.isFollowed(ino)) : inos;
    const owned = new Map((await files.owned(chosen)).map((ino) => [ino, { ino }]));
    if (owned.size === 0) return files.reply;

    const step = w.releaseStep(stop, async () => {
      if (peer.uid === 0) return;
      await stop.sleep(Math.max(0, user.nextPartMs - ctx.clock.monotonicMs()));
      user.nextPartMs = ctx.clock.monotonicMs() + PART_POLLS * ctx.tuning.pollMs;
    });
    await runBatch(ctx, stager, 'release', [...owned.values()],
      ({ ino }, result) => { files.setResult(ino, resultOf(result)); }, step);
    await ctx.volume.sync();
    return files.reply;
  }
}
