/**
 * Measures the tools, the daemon and the archive manager on volumes with millions of files, and
 * compares the results with their targets. The results are in docs/performance.md.
 *
 * The exit status is 1 if a row fails, times out or has a wrong result. A missed target is only
 * printed, because other load on the host can cause one.
 *
 * The rows of `--only`, with what each one times and then verifies:
 *   check    a check of online files; no findings, and the inode count
 *   dump     a dump, and its load onto the erased metadata device; the inode count and 100 files
 *   repair   the repair of a zeroed root block, with offline files; the same
 *   stat, random  see random.ts; sizes, contents and a sample of the changes
 *   cold     see cold.ts; sizes, contents and counts
 *   recall   see recall.ts; size and contents, which are zeros
 *   status   the command on a new mount while no file has a copy, against an empty archive;
 *            the count
 *   release  from the first agent's start until free space grows on a device that is 90% full; the
 *            target has a container
 *   rebuild, rebuild-speed  a rebuild into a new volume; the file count, 100 files, and one's data
 *   rebuild-lost  see lost.ts; all originals are back, and the staged data of one
 *   recover  a recovery onto two blank devices, without a dump; `check`, 100 files, and the data
 *            of three
 *   wait     a write of 20 MiB to a 32 MiB device, at least 5 s after an agent has started with the
 *            pass due; the previous file was released, and the write began during the pass
 *   memory   a whole audit and the first 5% of a base, with the catalogue's index paused; the lines
 *            on the target. Growth later in a base goes unnoticed, unless `--base` is raised.
 *   huge     from an agent's start until free space grows, and a read of the first byte, for a file
 *            with piece hashes; the offline blocks and the byte
 *
 * A directory has 100 files. Archived volumes have 1,000 released files per directory, and 10,000
 * per container.
 */
import { existsSync } from 'node:fs';
import { resolve } from 'node:path';
import { skipWithout, skipWithoutFuse } from '../../test/lib/mounted.js';
import { repoDir } from '../../test/lib/shared.js';
import { optionsOf, refuse } from '../options.js';
import { huge, memory, release, status, wait } from './agent.js';
import { cold } from './cold.js';
import { rebuildLost } from './lost.js';
import { check, dump, rebuild, rebuildSpeed, repair } from './offline.js';
import { random, stat } from './random.js';
import { recall } from './recall.js';
import { recover } from './recover.js';
import { printHeader, printNote } from './report.js';
import { GIB, Site } from './site.js';
import type { Settings } from './volumes.js';

/** In this order, no row is affected by what earlier ones have done to a shared volume. */
const ROWS = { check, dump, stat, status, random, release, cold, repair,
  'rebuild-speed': rebuildSpeed, rebuild, 'rebuild-lost': rebuildLost, recover, wait, memory, huge,
  recall };
const NAMES = Object.keys(ROWS);
const SIZE_UNIT = 10_000;

const USAGE = `node dist/bench/large/index.js [options]
  --only A,...     rows (default: all); dump includes load-metadata
                   ${NAMES.join(', ')}
  --files N,...    sizes of the volumes, in multiples of ${SIZE_UNIT} (default 1e6,1e7)
  --reference N    size of the small volume of release, and for rebuild-speed (default 1e5)
  --build DIR      measure another built source tree instead of this one
  --against DIR    the built source tree that stat, rebuild-speed and rebuild-lost compare with
  --operations N   calls of each kind in stat, random and cold (default 3000)
  --rounds N       of status, wait and cold (default 3)
  --base FRACTION  of the files, after which memory stops the catalogue base (default 0.1)
  --huge GIB       size of the huge file (default 10240)
  --limit SEC      timeout of each wait for the agent or a merge (default 180)
The volumes are sparse files in TMPDIR, and take up to 4 KB per file.`;

function programOf(dir: string): string {
  const path = resolve(dir, 'dist/program/lib/scoutfs.js');
  return existsSync(path) ? path : refuse(`${path} does not exist; build that source tree`);
}

function sizeOf(text: string): number {
  return Number(text) > 0 && Number(text) % SIZE_UNIT === 0 ? Number(text)
    : refuse(`the number of files must be a positive multiple of ${SIZE_UNIT}, not ${text}`);
}

function endSites(): void {
  for (const site of Site.all) site.end();
}

const o = optionsOf(USAGE, {
  only: { type: 'string' },
  files: { type: 'string', default: '1e6,1e7' },
  reference: { type: 'string', default: '1e5' },
  build: { type: 'string', default: repoDir },
  against: { type: 'string' },
  operations: { type: 'string', default: '3000' },
  rounds: { type: 'string', default: '3' },
  base: { type: 'string', default: '0.1' },
  huge: { type: 'string', default: '10240' },
  limit: { type: 'string', default: '180' },
});
const positive = (name: keyof typeof o): number =>
  Number(o[name]) || refuse(`--${name} must be at least 1`);
const baseFraction = Number(o.base);
if (!(baseFraction > 0 && baseFraction <= 1)) refuse('--base must be above 0 and at most 1');
const settings: Settings = {
  program: programOf(o.build), against: o.against === undefined ? null : programOf(o.against),
  sizes: [...new Set(o.files.split(',').map(sizeOf))].sort((a, b) => a - b),
  referenceFiles: sizeOf(o.reference), operations: positive('operations'),
  rounds: positive('rounds'), baseFraction, hugeBytes: positive('huge') * GIB,
};
Site.limitSec = positive('limit');
const only = o.only?.split(',');
for (const name of only ?? []) {
  if (!NAMES.includes(name)) refuse(`--only: ${name} is not one of ${NAMES.join(', ')}`);
  if (name === 'rebuild-speed' && o.against === undefined) refuse(`${name} needs --against`);
}
for (const lack of [skipWithoutFuse(), skipWithout('cc')]) if (lack !== false) refuse(lack);

process.on('exit', endSites);
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1));
printHeader();
for (const [name, row] of Object.entries(ROWS)) {
  if (only?.includes(name) === false) continue;
  await row(settings).catch((e: unknown) => {
    printNote(`**${name}**`, `FAILED: ${String(e).replace(/\s+/g, ' ')}`);
    process.exitCode = 1;
    endSites();
  });
}
