/**
 * Cartridges in fixtures, in a format that does not depend on the fake library.
 *
 * Each cartridge is a file of its name. Each block follows its length (32 bits, little-endian), and
 * length 0 is a file mark.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { Medium } from './fake/medium.js';

const LENGTH_BYTES = 4;

export function saveCartridge(libraryDir: string, name: string, toDir: string): void {
  const medium = new Medium(libraryDir, name);
  const chunks: Buffer[] = [];

  for (let item = 0; item < medium.length; item++) {
    const block = medium.read(item);
    const length = Buffer.alloc(LENGTH_BYTES);
    length.writeUInt32LE(block.length);
    chunks.push(length, block);
  }
  fs.writeFileSync(join(toDir, name), Buffer.concat(chunks));
}

/** Records each file of `fromDir` on the library's blank cartridge of that name. */
export function loadCartridges(fromDir: string, libraryDir: string): void {
  for (const name of fs.readdirSync(fromDir)) {
    const medium = new Medium(libraryDir, name);
    let rest = fs.readFileSync(join(fromDir, name));

    while (rest.length > 0) {
      const end = LENGTH_BYTES + rest.readUInt32LE();
      medium.write(medium.length, rest.subarray(LENGTH_BYTES, end));
      rest = rest.subarray(end);
    }
  }
}
