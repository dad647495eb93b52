/**
 * Corrupts the image files of an unmounted volume where they contain a given text, as a failing
 * disk would. Nothing here knows the format, so it works for any release.
 */
import * as fs from 'node:fs';
import { nextData } from '../../host/env/device/holes.js';

export const META_BLOCK_BYTES = 65_536;
export const SECTOR_BYTES = 512;

/** Passes each 64 KiB block that has the text to `edit`, and writes it back. @throws if none has */
function editBlocks(image: string, text: string, edit: (block: Buffer, at: number) => void): void {
  const [fd, block] = [fs.openSync(image, 'r+'), Buffer.alloc(META_BLOCK_BYTES)];
  let edited = 0;
  for (let range = nextData(image, 0); range !== null;) {
    const offset = range[0] - range[0] % block.length;
    if (fs.readSync(fd, block, 0, block.length, offset) < block.length) break;
    if (block.includes(text)) {
      edit(block, block.indexOf(text));
      fs.writeSync(fd, block, 0, block.length, offset);
      edited++;
    }
    range = nextData(image, offset + block.length);
  }
  fs.closeSync(fd);
  if (edited === 0) throw new Error(`${image} does not contain '${text}'`);
}

/** Zeroes the sector or block with the text, in every block, so that no older copy is left. */
export function zeroMetadata(image: string, text: string, unitBytes: number): void {
  editBlocks(image, text, (block, at) => {
    block.fill(0, at - at % unitBytes, at - at % unitBytes + unitBytes);
  });
}

/** Flips the lowest bit of the text's first byte. */
export function flipBit(image: string, text: string): void {
  editBlocks(image, text, (block, at) => { block.writeUInt8(block.readUInt8(at) ^ 1, at); });
}
