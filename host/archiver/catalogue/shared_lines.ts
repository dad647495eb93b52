/**
 * The long lines of inodes with several names, in a scratch file. A table with one row for each
 * name holds a short reference instead, or its size would be the product of xattrs and hard links.
 *
 * Invariant: like a line, a reference begins with `{`.
 */
import type { Scratch } from '../../env/scratch.js';
import { LineFile } from '../spill/sorter.js';

/** A shorter line is repeated, which saves a read for each name. */
export const REPEATED_CHARS_MAX = 2048;
const CACHED_CHARS_MAX = 32 << 20;
const REFERENCE = '{@';

export const isReference = (text: string): boolean => text.startsWith(REFERENCE);

export class SharedLines<T> {
  private readonly file: LineFile;
  private readonly cache = new Map<string, T>();
  private cachedChars = 0;

  /** @param parse its results are shared by the names of an inode */
  constructor(scratch: Scratch, private readonly parse: (line: string) => T) {
    this.file = new LineFile(scratch);
  }

  /** @returns the line itself, or a reference */
  async add(line: string): Promise<string> {
    if (line.length <= REPEATED_CHARS_MAX) return line;

    const start = this.file.size;
    this.file.add(line);
    await this.file.flush();
    return `${REFERENCE}${start}-${this.file.size}`;
  }

  async get(reference: string): Promise<T> {
    const cached = this.cache.get(reference);
    if (cached !== undefined) return cached;

    const [start, end] = reference.slice(REFERENCE.length).split('-').map(Number);
    const [line = ''] = (await Array.fromAsync(this.file.read(start, end))).flat();
    if (this.cachedChars > CACHED_CHARS_MAX) {
      this.cache.clear();
      this.cachedChars = 0;
    }

    const value = this.parse(line);
    this.cache.set(reference, value);
    this.cachedChars += line.length;
    return value;
  }

  close(): Promise<void> {
    return this.file.close();
  }
}
