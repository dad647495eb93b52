/**
 * For `node --import`: keeps the main thread busy while it divides the catalogue, as a large one
 * does for hours. It prints "dividing" first.
 */
import { writeSync } from 'node:fs';
import { Directories } from '../../../host/archiver/recovery/offline/directories.js';

const BUSY_MS = 60_000;

Directories.prototype.add = (): never => {
  writeSync(1, 'dividing\n');
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, BUSY_MS);
  writeSync(1, 'the signal was ignored\n');
  process.exit(1);
};
