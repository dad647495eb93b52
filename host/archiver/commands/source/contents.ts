/**
 * Compares the bytes of a source file with SHA-256 checksums.
 *
 * Invariant: a file matches only if each of its bytes is covered by a checksum, or is zero.
 */
import { nextData } from '../../../env/device/holes.js';
import { readFully } from '../../../env/os/file_reads.js';
import { pathOfFd } from '../../../env/os/tree_calls.js';
import { piecesOf, recycle } from '../../../env/pipeline.js';
import { errnoError } from '../../../observe/errors.js';
import { Gate, forEachLimit } from '../../../util/async.js';
import { isZero } from '../../format/tasks.js';
import { clip } from '../../stage/stage_plan.js';
import type { Context } from '../../store/context.js';
import { readRange } from '../../store/inspect.js';
import type { Range } from '../../targets/target.js';

type Checksum = Range & { sha256: string };

export class SourceContents {
  readBytes = 0;
  /** Bounds the buffers of all files. */
  private readonly readers: Gate;

  constructor(private readonly ctx: Context) {
    this.readers = new Gate(ctx.tuning.fileParallel);
  }

  /** @param checksums ascending. @throws ENODATA if the file is shorter than `size` */
  async matches(fd: number, size: number, checksums: readonly Checksum[]): Promise<boolean> {
    let isSame = true as boolean;
    await forEachLimit(checksums, this.ctx.tuning.fileParallel, (range) =>
      this.readers.run(async () => {
        if (isSame && await this.hash(this.read(fd, range), range) !== range.sha256) isSame = false;
      }));

    let start = 0;
    for (const { offset, length } of [...checksums, { offset: size, length: 0 }]) {
      if (isSame && start < offset) isSame = await this.isAllZero(fd, start, offset);
      start = offset + length;
    }
    return isSame;
  }

  /** For a file of the volume that has no record. It must be wholly online. */
  async onlineChecksums(ino: bigint, size: number): Promise<Checksum[]> {
    await using file = await this.ctx.volume.open(ino);
    if (file === null) throw errnoError('ESTALE', 'it was deleted from the volume');

    const checksums: Checksum[] = [];
    for (const range of clip(await file.extents(), 'online', { offset: 0, length: size })) {
      const chunks = readRange(this.ctx, file, range.offset, range.length);
      checksums.push({ sha256: await this.hash(chunks, range), ...range });
    }
    return checksums;
  }

  private async hash(chunks: AsyncIterable<Uint8Array>, { length }: Range): Promise<string> {
    const hash = this.ctx.pipeline.hash(length);
    for await (const chunk of chunks) {
      hash.update(chunk);
      recycle(chunk);
      await hash.ready();
    }
    return hash.digest();
  }

  private async isAllZero(fd: number, start: number, end: number): Promise<boolean> {
    for (let at = start; at < end;) {
      const [offset, hole] = nextData(pathOfFd(fd), at) ?? [end, end];
      // A file system that reports no progress is read to the end.
      at = hole > offset ? Math.min(hole, end) : end;
      for await (const chunk of this.read(fd, { offset, length: at - offset })) {
        if (!await isZero(this.ctx.pipeline, chunk)) return false;
        recycle(chunk);
      }
    }
    return true;
  }

  private async *read(fd: number, { offset, length }: Range): AsyncGenerator<Uint8Array> {
    const { pipeline, stop } = this.ctx;
    for (const piece of piecesOf(offset, length, pipeline.chunkBytes)) {
      stop.check();
      const buffer = pipeline.buffers.take(piece.length);
      if (await readFully(fd, buffer, piece.offset) < piece.length) throw errnoError('ENODATA');
      this.readBytes += piece.length;
      yield buffer;
    }
  }
}
