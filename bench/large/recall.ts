/**
 * Reads random released files of 4 KiB, through an agent that has nothing else to do. The cost is
 * that of the daemon and the agent, and includes what they read ahead.
 */
import assert from 'node:assert/strict';
import { readFile } from 'node:fs/promises';
import { forEachLimit } from '../../host/util/async.js';
import { asyncDurationMs } from '../measure.js';
import { median, quantile } from '../values.js';
import { makeArchive, makeOnlyDue } from './archive.js';
import { Draws } from './random.js';
import { printCost, rounded } from './report.js';
import { FILE_BYTES, GIB, Site } from './site.js';
import type { Settings } from './volumes.js';

const WARM_UP_READS = 200;
const READS = 500;
/** Node's thread pool has four threads. */
const READERS = [1, 4];

/** @returns the duration of each read in ms */
async function read(site: Site, files: readonly number[], readers: number): Promise<number[]> {
  const durationsMs: number[] = [];
  await forEachLimit(files, readers, async (nr) => {
    durationsMs.push(await asyncDurationMs(async () => {
      assert.deepEqual(await readFile(site.file(nr)), Buffer.alloc(FILE_BYTES));
    }));
  });
  return durationsMs;
}

export async function recall(o: Settings): Promise<void> {
  for (const files of o.sizes) {
    const shape = { files, perDir: 1000, dataBytes: 4 * GIB, isOffline: true };
    const site = await makeArchive(new Site(o.program), shape);
    await site.mounted(async () => {
      const draws = new Draws(files);
      await makeOnlyDue(site, null);
      await site.startAgent();
      await read(site, draws.take(WARM_UP_READS), 1);

      for (const readers of READERS) {
        let ms: number[] = [];
        const cost = await site.measure(async () => {
          ms = await read(site, draws.take(READS), readers);
        });
        const note = `${rounded(READS / cost.wallSec)} per second; median ${
          rounded(median(ms))} ms, p99 ${rounded(quantile(ms, 0.99))} ms`;
        printCost(`random recall, ${readers} at a time`, files, cost, { count: READS, note });
      }
    });
    site.end();
  }
}
