/**
 * `dump-metadata --upload`: copies the new dump file to the targets of the volume's archive.
 */
import * as fs from 'node:fs/promises';
import { effectsOf } from '../../admin/archive/effects.js';
import type { DumpUpload, LocalDump } from '../../archiver.js';
import { Context, openMountedVolume, uploadDump } from '../../archiver.js';
import { WARNING } from '../../disk/advice.js';
import { readFully } from '../../env/os/file_reads.js';
import { keepingAlive } from '../../env/keep_alive.js';
import { errnoError } from '../../observe/errors.js';
import { printable } from '../../util/text.js';
import type { CommandIo } from '../command.js';
import { toolProgress } from '../progress.js';

const CHUNK_BYTES = 1 << 20;

async function* chunksOf(fd: number, bytes: number): AsyncGenerator<Uint8Array> {
  for (let offset = 0; offset < bytes; offset += CHUNK_BYTES) {
    const chunk = Buffer.allocUnsafeSlow(Math.min(CHUNK_BYTES, bytes - offset));
    if (await readFully(fd, chunk, offset) < chunk.length) {
      throw errnoError('EIO', 'the dump file was truncated; run the command again');
    }
    yield chunk;
  }
}

/** Prints the results. @throws if the archive cannot be opened */
export async function uploadDumpFile(io: CommandIo, mountPoint: string, path: string,
  dump: Omit<LocalDump, 'read'>, isQuiet: boolean): Promise<DumpUpload[]> {
  const withContext = async <T>(use: (ctx: Context) => Promise<T>): Promise<T> => {
    await using volume = await openMountedVolume(mountPoint);
    if ((await volume.stat()).fsid !== BigInt(`0x${dump.fsid}`)) {
      throw errnoError('ESTALE', `another volume is mounted at ${mountPoint}`);
    }
    await using ctx = await Context.open(effectsOf(volume, io));
    return await use(ctx);
  };
  // A later dump may replace or remove the file meanwhile.
  await using file = await fs.open(path, 'r');
  const progress = toolProgress(io, isQuiet);
  const uploads = await keepingAlive(() => uploadDump(withContext, { ...dump,
    read: () => chunksOf(file.fd, dump.bytes),
    onProgress: (done, total) => { progress.update('uploading', done, total, 'bytes'); },
  })).finally(() => { progress.stop(); });
  if (uploads.length === 0) throw errnoError('EINVAL', 'the policy has no targets; add one');
  for (const { target, state, reason } of uploads) {
    const text = printable(`target ${target}${reason === null ? '' : `: ${reason}`}`);
    if (state === 'failed') io.err(`${WARNING}the dump was not uploaded to ${text}`);
    else if (!isQuiet) io.out(`${state === 'stored' ? 'Uploaded it to' : 'Skipped'} ${text}.`);
  }
  return uploads;
}
