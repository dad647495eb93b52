/**
 * Human-readable sizes. Our own messages use `bytesText`. `sizeText` and `countText` are only for
 * output in upstream's format, which writes GB for 2^30 bytes.
 *
 * Spec: cli.md 1.2.
 */
import { bytesText } from '../util/text.js';

const UNITS = ['B', 'KB', 'MB', 'GB', 'TB', 'PB', 'EB', 'ZB', 'YB'] as const;

function scaled(bytes: number): [value: string, unit: string] {
  let n = bytes;
  let u = 0;
  while (n >= 1024 && u < UNITS.length - 1) {
    n /= 1024;
    u++;
  }
  return [n.toFixed(2), UNITS[u] ?? ''];
}

/** `16 (1.0 MiB)` */
export function blocksText(blocks: number, blockBytes: number): string {
  return `${blocks} (${bytesText(blocks * blockBytes)})`;
}

/** `1.00GB` */
export function sizeText(bytes: number): string {
  return scaled(bytes).join('');
}

/** `<blocks> (1.00 GB)` for a number of blocks of `blockBytes`. */
export function countText(blocks: number, blockBytes: number): string {
  return `${blocks} (${scaled(blocks * blockBytes).join(' ')})`;
}
