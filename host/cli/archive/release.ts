/**
 * `scoutfs archive release PATH...`: frees the blocks of files now, whatever their last use. The
 * checks are the agent's; a catalogue part is written first if the files need one.
 */
import { FileCommands } from '../../archiver.js';
import { inBatches } from '../../util/async.js';
import { FileArguments } from './files.js';
import { amountText, archiveCommand, showBytes, withArchive, withProgress } from './session.js';

export const releaseCommand = archiveCommand({
  name: 'release',
  args: ['PATH...'],
  description: 'Free the blocks of files that have all their copies, after comparing checksums',
  run: (args, io) => {
    const named = new FileArguments(args, io, 'release');
    return withArchive(args, io, async (ctx, volume) => {
      const totalBytes = await named.totalBytes(volume.root.dev);
      let doneBytes = 0;
      await withProgress(io, (progress) => {
        showBytes(progress, 'releasing', doneBytes, totalBytes);
      }, () => FileCommands.run(ctx, async (commands) => {
        for await (const batch of inBatches(named.files(volume.root.dev), ctx.tuning.batchFiles)) {
          await commands.release(batch, (file, result) => {
            if ('reason' in result) named.fail(file.path, `not released: ${result.reason}`);
            doneBytes += file.size;
          });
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
