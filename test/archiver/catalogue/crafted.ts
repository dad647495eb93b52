/**
 * Builds catalogue lines and parts by hand, including ones that no volume would produce.
 */
import { createHash } from 'node:crypto';
import { gzipSync } from 'node:zlib';
import type { InodeLine } from '../../../host/archiver/catalogue/line.js';
import { encodeLine } from '../../../host/archiver/catalogue/line.js';
import {
  BLOCK_HEADER, PartBuilder, partId, partKey,
} from '../../../host/archiver/catalogue/part.js';

export const ARCHIVE = 'crafted';
export const [FILE, DIR, SYMLINK] = [0o100644, 0o40755, 0o120777];
const NONE = Buffer.alloc(0);

export function inode(ino: number, mode: number, links: [number, string][],
  more: Partial<InodeLine> = {}): InodeLine {
  return {
    ino, mode, uid: process.getuid?.() ?? 0, gid: process.getgid?.() ?? 0, size: 0n, rdev: 0n,
    atime: 0n, mtime: 0n, ctime: 0n, crtime: 0n, version: 0n, dataSeq: 0n, project: 0n,
    retention: false, xattrs: [], target: NONE, holes: [],
    links: links.map(([dir, name]) => ({ dir, name: Buffer.from(name, 'latin1') })), ...more,
  };
}

export const line = (...args: Parameters<typeof inode>): string => encodeLine(inode(...args));
export const deleted = (ino: number): string => encodeLine({ ino, deleted: true });
export const ROOT = line(1, DIR, []);

/** Part `number` is written at second `number`. */
export const idOf = (number: number): string => partId(number, number * 1000, new Uint8Array(8));
export const keyOf = (number: number): string => partKey(idOf(number));

export function part(number: number, lines: readonly string[],
  { previous = number - 1, base = 1, deferred }:
  { previous?: number; base?: number | null; deferred?: number[] } = {}): Buffer {
  const builder = new PartBuilder();
  for (const each of lines) builder.add(each);
  return builder.finish({ archive: ARCHIVE, id: idOf(number),
    previous: previous === 0 ? null : idOf(previous), base, ...deferred && { deferred } });
}

function member(text: string): Buffer {
  const bytes = Buffer.concat([BLOCK_HEADER, Buffer.alloc(4), gzipSync(text).subarray(10)]);
  bytes.writeUInt32LE(bytes.length, BLOCK_HEADER.length);
  return bytes;
}

/** A part with a valid SHA-256 and any header, whose lines cannot be inflated. */
export function uninflatablePart(header: string): Buffer {
  const body = Buffer.concat([member(`${header}\n`), member(ROOT).fill(0xff, 20)]);
  const sha256 = createHash('sha256').update(body).digest('hex');
  return Buffer.concat([body, member(`${JSON.stringify({ sha256 })}\n`)]);
}
