/**
 * Corrupts the image files of an unmounted volume where they contain a given text, as a failing
 * disk would, and reads a corrupt file.
 */
import * as fs from 'node:fs';
import { BLOCK_MAGIC_BTREE, BtreeBlock, BtreeItem } from '../../host/core/format.js';
import { OPEN_OFFLINE } from '../../host/env/arch.js';
import { nextData } from '../../host/env/device/holes.js';

export const META_BLOCK_BYTES = 65_536;
export const SECTOR_BYTES = 512;

/** Writes back each 64 KiB block with the text that `edit` has changed. @throws if there is none */
function editBlocks(image: string, text: string, edit: (block: Buffer) => boolean): void {
  const [fd, block] = [fs.openSync(image, 'r+'), Buffer.alloc(META_BLOCK_BYTES)];
  let edited = 0;
  for (let range = nextData(image, 0); range !== null;) {
    const offset = range[0] - range[0] % block.length;
    if (fs.readSync(fd, block, 0, block.length, offset) < block.length) break;
    if (block.includes(text) && edit(block)) {
      fs.writeSync(fd, block, 0, block.length, offset);
      edited++;
    }
    range = nextData(image, offset + block.length);
  }
  fs.closeSync(fd);
  if (edited === 0) throw new Error(`${image} does not contain '${text}'`);
}

/** Only values count: the free space of a leaf keeps the bytes of items that have moved out. */
function offsetInValue(block: Buffer, text: string): number | null {
  const view = new DataView(block.buffer, block.byteOffset, block.length);
  const { hdr, nrItems } = BtreeBlock.read(view, 0);
  for (let i = 0; hdr.magic === BLOCK_MAGIC_BTREE && i < nrItems; i++) {
    const { valOff, valLen } = BtreeItem.read(view, BtreeBlock.size + i * BtreeItem.size);
    const at = block.subarray(valOff, valOff + valLen).indexOf(text);
    if (at >= 0) return valOff + at;
  }
  return null;
}

/** Zeroes the sector or block of an item with the text, in all older copies of its leaf too. */
export function zeroMetadata(image: string, text: string, unitBytes: number): void {
  editBlocks(image, text, (block) => {
    const at = offsetInValue(block, text);
    if (at !== null) block.fill(0, at - at % unitBytes, at - at % unitBytes + unitBytes);
    return at !== null;
  });
}

/** Flips the lowest bit of the text's first byte. */
export function flipBit(image: string, text: string): void {
  editBlocks(image, text, (block) => {
    const at = block.indexOf(text);
    block.writeUInt8(block.readUInt8(at) ^ 1, at);
    return true;
  });
}

/** Reads as the archive agent does, which the mount does not check. */
export function uncheckedBytesOf(path: fs.PathLike): Buffer {
  const { O_DIRECT, O_NOATIME } = fs.constants;
  const fd = fs.openSync(path, O_DIRECT | O_NOATIME | OPEN_OFFLINE);
  try {
    return fs.readFileSync(fd);
  } finally {
    fs.closeSync(fd);
  }
}
