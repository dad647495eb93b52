/**
 * `scoutfs archive release PATH...`: frees the blocks of files now, whatever their last use. The
 * checks are the agent's; a catalogue part is written first if the files need one. For a user other
 * than root, the agent does the work. It also releases for root the files that it has staged,
 * because only it knows that they need no part.
 */
import type { MountedVolume, NamedFile } from '../../archiver.js';
import { FileCommands, MESSAGE_INODES_MAX, pendingOnline } from '../../archiver.js';
import { inBatches } from '../../util/async.js';
import type { CommandIo } from '../command.js';
import { batchReader } from './directory_reader.js';
import { progressTotal, runInAgent, toAgent } from './file_batches.js';
import { FileArguments } from './files.js';
import { amountText, archiveCommand, isRoot, showBytes, withArchive, withProgress }
  from './session.js';

/** Offers files to the agent of this mount, until a request fails. */
class StagedFiles {
  private hasAgent = true;

  constructor(private readonly io: CommandIo, private readonly volume: MountedVolume,
    private readonly onReleased: (bytes: number) => void) {}

  /** @returns the files that it has not released. The command's own attempt reports why. */
  async release(files: readonly NamedFile[]): Promise<NamedFile[]> {
    const send = toAgent(this.io, this.volume, { kind: 'release', onlyStaged: true });
    const released = new Set<bigint>();

    for await (const inos of inBatches(new Set(files.map(({ ino }) => ino)), MESSAGE_INODES_MAX)) {
      const reply = this.hasAgent ? await send(inos).catch(() => null) : null;
      this.hasAgent = reply !== null;
      for (const [i, ino] of inos.entries()) {
        const bytes = reply?.results[i]?.bytes;
        if (bytes === undefined) continue;
        released.add(ino);
        this.onReleased(bytes);
      }
    }
    return files.filter(({ ino }) => !released.has(ino));
  }
}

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
      named.reader = batchReader(ctx, volume);
      const totalBytes = await progressTotal(io, named, volume, pendingOnline(ctx, 'copied'));
      const { counters } = ctx.stats;
      const staged = new StagedFiles(io, volume, (bytes) => {
        counters.releasedFiles++;
        counters.releasedBytes += bytes;
      });

      await withProgress(io, (progress) => {
        showBytes(progress, 'releasing', counters.releasedBytes, totalBytes);
      }, () => FileCommands.run(ctx, async (commands) => {
        for await (const batch of named.batches(volume.root.dev, ctx.tuning.batchFiles)) {
          await commands.release(await staged.release(batch), (file, result) => {
            if ('reason' in result) named.fail(file.path, `not released: ${result.reason}`);
          });
        }
      }));
      await ctx.volume.sync();
      const { releasedFiles: files, releasedBytes: bytes } = counters;
      io.out(`released ${amountText({ files, bytes })}`);
      io.result({ files, bytes, ...named.result });
      return named.status;
    }, { path: named.volumePath });
  },
});
