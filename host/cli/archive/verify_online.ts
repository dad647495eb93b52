/**
 * `scoutfs archive verify --online [PATH...]`: reads online data from the data device and compares
 * it with the SHA-256 of its copy. A file that differs is marked as a conflict.
 */
import type { NamedFile } from '../../archiver.js';
import { FileCommands, pendingOnline } from '../../archiver.js';
import { silentLog } from '../../observe/log.js';
import { mapAhead } from '../../util/async.js';
import { BoundedCache } from '../../util/bounded_cache.js';
import { bytesText, counted } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { progressTotal } from './file_batches.js';
import { FileArguments } from './files.js';
import { showBytes, withArchive, withProgress } from './session.js';

/** The files with hard links whose verdict is remembered for their other names. */
const LINKED_FILES_MAX = 100_000;

type Verdict = ReturnType<FileCommands['verifyOnline']>;

export function runVerifyOnline(args: Args, io: CommandIo): Promise<number> {
  const named = new FileArguments(args, io, 'verify');
  return withArchive(args, io, async (ctx, volume) => {
    if (args.rest().length === 0) named.useRoot(volume.root.path);
    const counts = { good: 0, conflict: 0, failed: 0, unchecked: 0 };
    const totalBytes = await progressTotal(io, named, volume, pendingOnline(ctx, 'copied'));
    let bytes = 0;
    await withProgress(io,
      (progress) => { showBytes(progress, 'verifying', bytes, totalBytes); },
      () => FileCommands.run(ctx, async (commands) => {
        const verify = (ino: bigint): Verdict => commands.verifyOnline(ino, (n) => { bytes += n; });
        const linked = new BoundedCache<bigint, Verdict>(LINKED_FILES_MAX);
        const verifyOnce = ({ ino, nlink }: NamedFile): Verdict =>
          (nlink > 1 ? linked.getOrCompute(ino, () => verify(ino)) : verify(ino));

        const verdicts = mapAhead(named.files(volume.root.dev), ctx.tuning.fileParallel,
          async (file) => ({ file, verdict: await verifyOnce(file) }));
        for await (const { file, verdict } of verdicts) {
          counts[verdict.outcome]++;
          if ('reason' in verdict) named.fail(file.path, verdict.reason);
        }
      }));
    await ctx.volume.sync();
    const { good, conflict: conflicts, failed, unchecked } = counts;
    io.out(`${counted(good, 'good file')} (${bytesText(bytes)} read), ${
      counted(conflicts, 'conflict')}, ${failed} unreadable; ${unchecked} not compared `
      + 'because they are offline, empty or without a copy');
    io.result({ good, conflicts, unchecked, bytes, ...named.result });
    return named.status;
  }, { path: named.volumePath, log: silentLog });
}
