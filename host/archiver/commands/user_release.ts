/**
 * Releases one batch of files for their owner, with the checks of root's `archive release`.
 *
 * Invariants
 *   - a batch runs in a context of its own, which ends when the client disconnects
 *   - each user has one batch running, and causes one catalogue part per `PART_POLLS`
 */
import { Gate } from '../../util/async.js';
import type { ReleaseResult } from '../reclaim/release.js';
import { whyNotReleasable } from '../reclaim/release.js';
import { Context } from '../store/context.js';
import { LedgerCache, inspect, publicReason } from '../store/inspect.js';
import type { UserCall } from '../users/call.js';
import { inosOf } from '../users/call.js';
import { FileCommands } from './file_commands.js';
import type { BatchReply, FileResult } from './user_files.js';
import { UserFiles } from './user_files.js';

/** In units of `tuning.pollMs`. */
const PART_POLLS = 10;

/** The errors of a target can contain its address. */
function resultOf(result: ReleaseResult): FileResult {
  if (result.outcome === 'released') return result.bytes === 0 ? {} : { bytes: result.bytes };
  return { reason: result.outcome === 'unreachable'
    ? 'its copies cannot be checked now; try again later' : publicReason(result) };
}

export class UserReleases {
  private readonly users = new Map<number, { gate: Gate; nextPartMs: number }>();

  constructor(private readonly ctx: Context) {}

  run(call: UserCall): Promise<BatchReply> {
    const user = this.users.get(call.peer.uid) ?? { gate: new Gate(1), nextPartMs: 0 };
    this.users.set(call.peer.uid, user);
    return user.gate.run(() => this.runBatch(call, user));
  }

  private async runBatch({ peer, request, stop }: UserCall, user: { nextPartMs: number }):
  Promise<BatchReply> {
    await using ctx = await Context.open(this.ctx.effects);
    stop.onStop(() => { ctx.stop.stop(); });
    const files = new UserFiles(ctx, peer, stop, inosOf(request));
    const [{ seq }, ledgers] = [await ctx.catalogue.coverage(), new LedgerCache(ctx)];
    const owned = new Set<bigint>();
    let needsPart = false as boolean;
    await files.eachOwned(async (file) => {
      owned.add(file.ino);
      const { metaSeq, onlineBlocks } = await file.stat();
      const view = metaSeq > seq && onlineBlocks > 0 ? await inspect(ctx, file) : null;
      if (view !== null && await whyNotReleasable(ctx, view, ledgers) === null) needsPart = true;
      return {};
    });
    if (owned.size === 0) return files.reply;
    if (needsPart) {
      await stop.sleep(Math.max(0, user.nextPartMs - ctx.clock.monotonicMs()));
      user.nextPartMs = ctx.clock.monotonicMs() + PART_POLLS * ctx.tuning.pollMs;
    }
    await FileCommands.run(ctx, (commands) => commands.release([...owned].map((ino) => ({ ino })),
      ({ ino }, result) => { files.setResult(ino, resultOf(result)); }));
    await ctx.volume.sync();
    return files.reply;
  }
}
