/**
 * `scoutfs archive copy PATH...`: gives files all the copies of their rule now, without waiting
 * for `after`. The steps and checks are the agent's.
 */
import {
  BUSY_TEXT, Healer, InodeBatch, LedgerCache, Stager, WaiterService, awaitLeases, copyNow, inspect,
  isBusy, isFatal, protectionOf, whileServing,
} from '../../archiver.js';
import type { Context, NamedFile } from '../../archiver.js';
import { forEachLimit, inBatches } from '../../util/async.js';
import { counted } from '../../util/text.js';
import { FileArguments } from './files.js';
import {
  amountText, archiveCommand, messageOf, showBytes, withArchive, withProgress,
} from './session.js';

/** `lacking`: containers that need healing. */
type Check = 'copied' | 'exempt' | 'deleted' | { reason: string; lacking: bigint[] };

async function check(ctx: Context, inodes: InodeBatch, ino: bigint, ledgers: LedgerCache):
Promise<Check> {
  try {
    const view = await inodes.use(ino, (file) => inspect(ctx, file));
    if (view === null) return 'deleted';
    if (view.placement.copies.length === 0) return 'exempt';
    if (view.stat.size === 0) return 'copied';
    const { unusable, lacking } = await protectionOf(ctx, view, ledgers);
    if (unusable === null && lacking.length === 0) return 'copied';
    const missing = [...new Set(lacking.flatMap((l) => l.targets))];
    const problem = ctx.targets.problems().find((p) => view.placement.copies.includes(p.target));
    const cause = view.failure?.reason ?? problem?.message ??
      (view.stat.offlineBlocks > 0 ? 'it is offline' : 'it is being changed');
    return {
      reason: `${unusable ?? `it has no copy on ${missing.join(', ')}`}: ${cause}`,
      lacking: lacking.map((l) => l.ledger.id),
    };
  } catch (e) {
    if (isFatal(e)) throw e;
    return { reason: isBusy(e) ? BUSY_TEXT : messageOf(e), lacking: [] };
  }
}

/** @returns the number of files that the policy does not copy */
async function copyBatch(ctx: Context, healer: Healer, batch: readonly NamedFile[],
  named: FileArguments): Promise<number> {
  await copyNow(ctx, batch.map((file) => file.ino));
  let [exempt, open] = [0, batch];
  for (const isLast of [false, true]) {
    const [ledgers, lacking, left] = [new LedgerCache(ctx), new Set<bigint>(), [] as NamedFile[]];
    const leased: bigint[] = [];
    const inodes = new InodeBatch(ctx);
    await forEachLimit(open, inodes.parallel, async (file) => {
      const result = await check(ctx, inodes, file.ino, ledgers);
      if (result === 'exempt') exempt++;
      if (typeof result === 'string') return;
      if (isLast) named.fail(file.path, result.reason);
      if (result.reason === BUSY_TEXT) leased.push(file.ino);
      for (const id of result.lacking) lacking.add(id);
      left.push(file);
    });
    if (!isLast) for (const id of lacking) await healer.heal(id);
    if (!isLast && leased.length > 0) {
      await awaitLeases(ctx, leased);
      await ctx.state.settle(ctx.clock);
      await copyNow(ctx, leased);
    }
    open = left;
  }
  return exempt;
}

export const copyCommand = archiveCommand({
  name: 'copy',
  args: ['PATH...'],
  description: 'Copy files, and all files below directories, to their targets now',
  run: (args, io) => {
    const named = new FileArguments(args, io, 'copy');
    return withArchive(args, io, async (ctx, volume) => {
      const { stats } = ctx;
      const stager = new Stager(ctx);
      const healer = new Healer(ctx, stager);
      const totalBytes = await named.totalBytes(volume.root.dev);
      let [exempt, doneBytes, readBefore] = [0, 0, 0];
      await ctx.checkOwner();
      await ctx.state.settle(ctx.clock);
      await withProgress(io, (progress) => {
        showBytes(progress, 'copying', doneBytes + stats.readBytes - readBefore, totalBytes);
      }, () => whileServing(ctx, new WaiterService(ctx, stager, 'own'), async () => {
        for await (const batch of inBatches(named.files(volume.root.dev), ctx.tuning.batchFiles)) {
          exempt += await copyBatch(ctx, healer, batch, named);
          doneBytes += batch.reduce((sum, file) => sum + file.size, 0);
          readBefore = stats.readBytes;
        }
      }));
      await ctx.volume.sync();
      const { copiedFiles: files, copiedBytes: bytes } = stats.counters;
      io.out(`copied ${amountText({ files, bytes })}${
        exempt === 0 ? '' : `; the policy makes no copy of ${counted(exempt, 'file')}`}`);
      io.result({ files, bytes, exempt, ...named.result });
      return named.status;
    }, { path: named.volumePath });
  },
});
