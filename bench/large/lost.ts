/**
 * The row `rebuild-lost`: a rebuild in which new files have no copy, and their originals are
 * deleted. A build that puts no originals back, such as release 0.5.0, shows what that step costs.
 */
import assert from 'node:assert/strict';
import * as fs from 'node:fs';
import { printCost, printRatio } from './report.js';
import type { Cost, Site } from './site.js';
import { FILE_BYTES } from './site.js';
import type { Settings } from './volumes.js';
import { volumeOf } from './volumes.js';

const LOST_FILES = 1000;
const LOSSES_STATUS = 1;
const RATIO_MAX = 1.2;

/** Evenly spaced. The first file of the volume is not among them. */
function originalsOf(site: Site): string[] {
  const distance = site.layout.files / LOST_FILES;
  return Array.from({ length: LOST_FILES }, (_, i) => site.file((i + 1) * distance - 1));
}

/** With `NAME.EXT`, the recovery would not have to examine the other files of the directory. */
const replacementOf = (original: string): string => `${original}-packed`;

function repack(site: Site): void {
  for (const original of originalsOf(site)) {
    fs.writeFileSync(replacementOf(original), 'packed');
    fs.rmSync(original);
  }

  // The file has its copy, so this only writes a catalogue part with all changes.
  fs.chmodSync(site.file(0), 0o644);
  site.archive('copy', site.file(0));
}

async function rebuild(site: Site): Promise<Cost & { returned: number }> {
  const { cost, json } =
    await site.measureCommand(['archive', 'rebuild', site.policy, '-p', site.mnt], LOSSES_STATUS);

  const originals = originalsOf(site);
  const { files } = json as { files: number };
  assert.ok(files >= site.layout.files - LOST_FILES, 'rebuild has left out files');
  assert.ok(!originals.some((path) => fs.existsSync(replacementOf(path))), 'a lost file exists');

  const returned = originals.filter((path) => fs.existsSync(path));
  for (const path of returned.slice(-1)) {
    site.archive('stage', path);
    assert.deepEqual(fs.readFileSync(path), Buffer.alloc(FILE_BYTES));
  }
  return { ...cost, returned: returned.length };
}

async function measure(o: Settings, name: string, files: number): ReturnType<typeof rebuild> {
  const site = await volumeOf(o, 'archived', files);
  await site.mounted(() => { repack(site); });

  await site.format(site.layout);
  const cost = await site.mounted(() => rebuild(site));
  site.end();

  printCost(name, files, cost, { note: `${cost.returned} of ${LOST_FILES} originals are back` });
  return cost;
}

export async function rebuildLost(o: Settings): Promise<void> {
  for (const files of o.sizes) {
    const own = await measure(o, 'rebuild-lost', files);
    assert.equal(own.returned, LOST_FILES, 'originals are missing');
    if (o.against === null) continue;

    const other = await measure({ ...o, program: o.against }, 'rebuild-lost, other build', files);
    printRatio('rebuild-lost: CPU time against the other build',
      own.cpuSec / other.cpuSec, RATIO_MAX);
    printRatio('rebuild-lost: peak memory against the other build',
      own.peakBytes / other.peakBytes, RATIO_MAX);
  }
}
