/**
 * An object on disk, on its way to or from the tape.
 *
 * All data passes through a spool. The drive is therefore never held while a pipe blocks, a write
 * can start again on the next cartridge, and no byte is output before its checksum has matched.
 * The exception is a range of an object with bad blocks, which only the agent can check.
 */
import { createHash } from 'node:crypto';
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import type { Random } from '../env/random.js';
import { TAPE_BLOCK_BYTES } from '../env/tape.js';
import { removeFile } from '../env/os/whole_file.js';
import { asScoutfsError } from '../observe/errors.js';
import { strerror } from '../observe/strerror.js';
import { Failure } from './errors.js';
import { ifPresent } from './files.js';

/** A range of a file in tape blocks. Each block is a new buffer. */
export function* blocksOf(fd: number, offset: number, length: number): Generator<Buffer> {
  for (let done = 0; done < length;) {
    const block = Buffer.allocUnsafe(Math.min(TAPE_BLOCK_BYTES, length - done));
    const count = fs.readSync(fd, block, 0, block.length, offset + done);
    if (count === 0) throw new Failure('down', 'a spool file was truncated; try again');
    done += count;
    yield block.subarray(0, count);
  }
}

export function sha256Of(chunks: Iterable<Uint8Array | string>): string {
  const hash = createHash('sha256');
  for (const chunk of chunks) hash.update(chunk);
  return hash.digest('hex');
}

export class Spool {
  size = 0;

  private constructor(readonly fd: number, private readonly dir: string,
    readonly offset = 0) {}

  /** A spool without a name, so that a killed process leaves nothing behind. */
  static anonymous(dir: string, random: Random): Spool {
    const path = join(dir, `.${random.u64().toString(16)}`);
    fs.mkdirSync(dir, { recursive: true, mode: 0o700 });
    const spool = Spool.create(path);
    fs.unlinkSync(path);
    return spool;
  }

  static create(path: string): Spool {
    // An existing file may have other links.
    if (fs.existsSync(path)) removeFile(path);
    return new Spool(fs.openSync(path, 'wx+', 0o600), dirname(path));
  }

  /** An empty spool after this one in the same file. Closing either closes both. */
  next(): Spool {
    return new Spool(this.fd, this.dir, this.offset + this.size);
  }

  append(chunk: Uint8Array): void {
    try {
      for (let done = 0; done < chunk.length;) {
        done += fs.writeSync(this.fd, chunk, done, chunk.length - done,
          this.offset + this.size + done);
      }
    } catch (e) {
      throw new Failure('down', `cannot write to the spool directory ${this.dir}: ${
        strerror(asScoutfsError(e).errno)}; free space there, or set spool in the configuration`);
    }
    this.size += chunk.length;
  }

  clear(): void {
    this.size = 0;
  }

  truncate(size: number): void {
    fs.ftruncateSync(this.fd, this.offset + size);
    this.size = size;
  }

  sha256(): string {
    return sha256Of(this.blocks());
  }

  blocks(): Generator<Buffer> {
    return blocksOf(this.fd, this.offset, this.size);
  }

  close(): void {
    fs.closeSync(this.fd);
  }
}

/** Opens a copy on disk; null if it is absent or has another size. */
export function openCopy(path: string, size: number): number | null {
  const fd = ifPresent(() => fs.openSync(path, 'r'));
  if (fd === null || fs.fstatSync(fd).size === size) return fd;
  fs.closeSync(fd);
  return null;
}

/** Gives a file a second name. @returns false if it is gone, or hard links are not supported */
export function shareFile(from: string, to: string): boolean {
  removeFile(to);
  try {
    fs.linkSync(from, to);
    return true;
  } catch {
    return false;
  }
}
