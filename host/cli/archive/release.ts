/**
 * `scoutfs archive release PATH...`: frees the blocks of files now, whatever their last use. The
 * checks are the agent's; a catalogue part is written first if the files need one.
 */
import {
  BUSY_TEXT, Evidence, Stager, WaiterService, awaitLeases, releaseFile, unmarkBusy, whileServing,
} from '../../archiver.js';
import type { Context, NamedFile } from '../../archiver.js';
import { forEachLimit, inBatches } from '../../util/async.js';
import { FileArguments } from './files.js';
import { amountText, archiveCommand, showBytes, withArchive, withProgress } from './session.js';

/** A running agent can touch a file, or write the part, at the same time. */
const CATALOGUE_ATTEMPTS = 3;

async function releaseBatch(ctx: Context, stager: Stager, batch: readonly NamedFile[],
  named: FileArguments, onDone: (file: NamedFile) => void): Promise<void> {
  let open = batch;
  for (let attempt = 0; open.length > 0; attempt++) {
    if (attempt > 0) {
      await ctx.state.settle(ctx.clock);
      await ctx.catalogue.write({ drain: true });
      await ctx.catalogue.maintain({ keepMs: null, isForRelease: true });
    }
    const evidence = await Evidence.gather(ctx);
    const [left, leased]: [NamedFile[], bigint[]] = [[], []];
    await forEachLimit(open, evidence.inodes.parallel, async (file) => {
      const result = await releaseFile(ctx, stager, file.ino, evidence);
      const isLeased = attempt === 0 && 'reason' in result && result.reason === BUSY_TEXT;
      if (isLeased) leased.push(file.ino);
      const needsPart = result.outcome === 'uncatalogued' ? attempt < CATALOGUE_ATTEMPTS
        : attempt === 0 && 'isOfLastPart' in result;
      if (isLeased || needsPart) {
        left.push(file);
        for (const name of 'lagging' in result ? result.lagging : []) {
          await ctx.targets.get(name).require();
        }
        return;
      }
      if (result.outcome !== 'released') named.fail(file.path, `not released: ${result.reason}`);
      onDone(file);
    });
    await awaitLeases(ctx, leased);
    for (const ino of leased) await unmarkBusy(ctx.volume, ino);
    open = left;
  }
}

export const releaseCommand = archiveCommand({
  name: 'release',
  args: ['PATH...'],
  description: 'Free the blocks of files that have all their copies, after comparing checksums',
  run: (args, io) => {
    const named = new FileArguments(args, io, 'release');
    return withArchive(args, io, async (ctx, volume) => {
      const stager = new Stager(ctx);
      const totalBytes = await named.totalBytes(volume.root.dev);
      let doneBytes = 0;
      await withProgress(io, (progress) => {
        showBytes(progress, 'releasing', doneBytes, totalBytes);
      }, () => whileServing(ctx, new WaiterService(ctx, stager, 'own'), async () => {
        for await (const batch of inBatches(named.files(volume.root.dev), ctx.tuning.batchFiles)) {
          await releaseBatch(ctx, stager, batch, named, (file) => { doneBytes += file.size; });
        }
      }));
      await ctx.volume.sync();
      const { releasedFiles: files, releasedBytes: bytes } = ctx.stats.counters;
      io.out(`released ${amountText({ files, bytes })}`);
      io.result({ files, bytes, ...named.result });
      return named.status;
    }, { path: named.volumePath });
  },
});
