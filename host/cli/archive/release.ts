/**
 * `scoutfs archive release PATH...`: frees the blocks of files now, whatever their last use. The
 * checks are the agent's; a catalogue part is written first if the files need one. For a user other
 * than root, the agent does the work.
 */
import { FileCommands, pendingOnline } from '../../archiver.js';
import { inBatches } from '../../util/async.js';
import { progressTotal, runInAgent } from './file_batches.js';
import { FileArguments } from './files.js';
import { amountText, archiveCommand, isRoot, showBytes, withArchive, withProgress }
  from './session.js';

export const releaseCommand = archiveCommand({
  name: 'release',
  args: ['PATH...'],
  description: 'Free the blocks of files that have all their copies, after comparing checksums',
  examples: [
    ['Free the disk space of an archived project', 'scoutfs archive release /mnt/archive/project'],
  ],
  run: (args, io) => {
    const named = new FileArguments(args, io, 'release');
    if (!isRoot()) return runInAgent(io, named, 'release', 'released');
    return withArchive(args, io, async (ctx, volume) => {
      const totalBytes = await progressTotal(io, named, volume, pendingOnline(ctx, 'copied'));
      await withProgress(io, (progress) => {
        showBytes(progress, 'releasing', ctx.stats.counters.releasedBytes, totalBytes);
      }, () => FileCommands.run(ctx, async (commands) => {
        for await (const batch of inBatches(named.files(volume.root.dev), ctx.tuning.batchFiles)) {
          await commands.release(batch, (file, result) => {
            if ('reason' in result) named.fail(file.path, `not released: ${result.reason}`);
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
