/**
 * The recording on a fake cartridge, including what is still in the drive's buffer.
 *
 *   NAME.index   8 bytes per block or file mark: the end of its data in NAME.data
 *   NAME.data    the blocks
 *
 * Invariant: the index never names data that is missing, wherever a writer is killed.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { memoryOf } from './storage.js';

export const MARK = new Uint8Array(0);

function readIndex(path: string): number[] {
  const index = fs.readFileSync(path, { flag: 'a+' });
  return Array.from({ length: index.length / 8 }, (_, i) => index.readDoubleLE(8 * i));
}

/** An item of length 0 is a file mark. */
export class Medium {
  private readonly ends: number[];
  private readonly path: string;
  private readonly hasIndexFile: boolean;

  constructor(dir: string, readonly name: string) {
    const indexes = memoryOf(dir)?.indexes;
    this.path = join(dir, name);
    this.hasIndexFile = indexes === undefined;
    this.ends = indexes === undefined ? readIndex(`${this.path}.index`) : indexes.get(name) ?? [];
    indexes?.set(name, this.ends);
  }

  get length(): number {
    return this.ends.length;
  }

  start(item: number): number {
    return this.ends[item - 1] ?? 0;
  }

  isMark(item: number): boolean {
    return this.ends[item] === this.start(item);
  }

  place(item: number): { file: number; block: number } {
    let [file, first] = [0, 0];
    for (let i = 0; i < item; i++) {
      if (!this.isMark(i)) continue;
      file++;
      first = i + 1;
    }
    return { file, block: item - first };
  }

  read(item: number): Buffer {
    const block = Buffer.alloc(this.start(item + 1) - this.start(item));
    const fd = fs.openSync(`${this.path}.data`, 'r');
    fs.readSync(fd, block, 0, block.length, this.start(item));
    fs.closeSync(fd);
    return block;
  }

  /** Discards `item` and all that follows. */
  truncate(item: number): void {
    if (item >= this.length) return;
    this.ends.length = item;
    if (this.hasIndexFile) fs.truncateSync(`${this.path}.index`, 8 * item);
    fs.truncateSync(`${this.path}.data`, this.start(item));
  }

  write(item: number, block: Uint8Array): void {
    this.truncate(item);
    const fd = fs.openSync(`${this.path}.data`, fs.constants.O_WRONLY | fs.constants.O_CREAT);
    fs.writeSync(fd, block, 0, block.length, this.start(item));
    fs.closeSync(fd);
    const end = this.start(item) + block.length;
    this.ends.push(end);
    if (!this.hasIndexFile) return;
    fs.appendFileSync(`${this.path}.index`, new Uint8Array(Float64Array.of(end).buffer));
  }

  /** The contents of each file; the last one has no mark. */
  files(): Buffer[] {
    const files: Buffer[][] = [[]];
    for (let i = 0; i < this.length; i++) {
      if (this.isMark(i)) files.push([]);
      else files.at(-1)?.push(this.read(i));
    }
    return files.map((blocks) => Buffer.concat(blocks));
  }
}
