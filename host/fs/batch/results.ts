/**
 * The result records of one batch call, collected in a buffer that is copied to the caller once.
 *
 * Invariant: a record that is complete stays in place; only its errno may still change.
 */
import { ERRNO, asScoutfsError } from '../../observe/errors.js';
import { viewOf } from '../../util/bytes.js';
import { RESULT, padded } from './format.js';

export class Results {
  readonly bytes: Buffer;
  readonly view: DataView;
  /** The number of complete records. */
  nr = 0;
  /** The offset of the next record. */
  end = 0;

  /** @param failed logs an error that is not a normal refusal */
  constructor(memory: Uint8Array, private readonly failed: (what: string, e: unknown) => void) {
    this.bytes = Buffer.from(memory.buffer, memory.byteOffset, memory.length);
    this.view = viewOf(memory);
  }

  fits(lenBytes: number): boolean {
    return this.end + padded(lenBytes) <= this.bytes.length;
  }

  /** Completes the record at `end` as a success. @returns its offset */
  add(lenBytes: number = RESULT.END): number {
    const { view, end: at } = this;
    view.setUint32(at + RESULT.BYTES, padded(lenBytes), true);
    view.setUint32(at + RESULT.ERRNO, 0, true);
    this.end += padded(lenBytes);
    for (let i = at + lenBytes; i < this.end; i++) view.setUint8(i, 0);
    this.nr += 1;
    return at;
  }

  /** Turns the record at `at` into a failure. @throws the error if the mount is forced down */
  fail(at: number, ino: number, e: unknown): void {
    const { errno } = asScoutfsError(e);
    if (errno === 'ENOLINK') throw e;
    if (errno === 'EIO') this.failed(`batch call on inode ${ino} failed`, e);
    this.view.setUint32(at + RESULT.ERRNO, ERRNO[errno], true);
  }
}
