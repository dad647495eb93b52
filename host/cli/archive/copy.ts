/**
 * `scoutfs archive copy PATH...`: gives files all the copies of their rule now, without waiting
 * for `after`, and writes a catalogue part with them. The steps and checks are the agent's.
 */
import { FileCommands, pendingOnline } from '../../archiver.js';
import { counted } from '../../util/text.js';
import { batchReader } from './directory_reader.js';
import { progressTotal } from './file_batches.js';
import { FileArguments } from './files.js';
import { amountText, archiveCommand, showBytes, withArchive, withProgress } from './session.js';

export const copyCommand = archiveCommand({
  name: 'copy',
  args: ['PATH...'],
  description: 'Copy files, and all files below directories, to their targets now',
  examples: [
    ['Archive a project now', 'scoutfs archive copy /mnt/archive/project'],
  ],
  run: (args, io) => {
    const named = new FileArguments(args, io, 'copy');
    return withArchive(args, io, async (ctx, volume) => {
      named.reader = batchReader(ctx, volume);
      const { stats } = ctx;
      const totalBytes = await progressTotal(io, named, volume, pendingOnline(ctx, 'uncopied'));
      let exempt = 0;
      let total = 0;
      await ctx.checkOwner();
      await ctx.state.settle(ctx.clock);
      await withProgress(io, (progress) => {
        // Another host's agent reports only finished batches.
        const doneBytes = Math.max(stats.readBytes, stats.counters.copiedBytes);
        showBytes(progress, 'copying', doneBytes, totalBytes);
      }, () => FileCommands.run(ctx, async (commands) => {
        for await (const batch of named.batches(volume.root.dev, ctx.tuning.batchFiles)) {
          total += batch.length;
          exempt += await commands.copy(batch, (file, why) => { named.fail(file.path, why); });
        }
      }));
      await ctx.volume.sync();
      const { copiedFiles: files, copiedBytes: bytes } = stats.counters;
      const wasArchived = files === 0 && total > exempt && named.status === 0;
      // Scripts parse the amounts.
      const summary = wasArchived && process.stdout.isTTY
        ? `${counted(total - exempt, 'file')} already archived`
        : `copied ${amountText({ files, bytes })}`;
      io.out(`${summary}${
        exempt === 0 ? '' : `; the policy makes no copy of ${counted(exempt, 'file')}`}`);
      io.result({ files, bytes, exempt, ...named.result });
      return named.status;
    }, { path: named.volumePath });
  },
});
