/**
 * The row of `scoutfs recover` onto two blank devices.
 *
 * With the slots of a cluster, `recover` changes neither /etc/fstab nor the services of this host.
 * It then takes no final dump either, which has its own row.
 */
import assert from 'node:assert/strict';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { configDirOf } from '../../host/admin/setup/plan.js';
import type { CheckReport } from '../../host/tools/check.js';
import { freePort } from '../../test/lib/mounted.js';
import { printCost, printGrowth } from './report.js';
import type { Cost, Site } from './site.js';
import { FILE_BYTES, GIB } from './site.js';
import type { Settings } from './volumes.js';
import { GROWTH_MAX, volumeOf } from './volumes.js';

/** No process uses them. */
const CLUSTER_SLOTS = ['-Q', '0,127.0.0.1,7001', '-Q', '1,127.0.0.1,7002'];

async function measureRecover(site: Site): Promise<Cost> {
  const { meta, data, mnt } = site;
  const kit = join(site.dir, 'kit');
  await site.mounted(() => site.archive('kit', kit));
  site.makeImages(fs.statSync(meta).size, GIB);

  const { cost, json } = await site
    .measureCommand(['recover', '--yes', kit, '--meta', meta, '--data', data, ...CLUSTER_SLOTS, mnt])
    .finally(() => { fs.rmSync(configDirOf(mnt), { recursive: true, force: true }); });
  assert.match(JSON.stringify(json), /Route: from the catalogue, offline/);
  return cost;
}

async function verify(site: Site): Promise<void> {
  const { meta, data, layout: { files } } = site;
  const { json } = await site.measureCommand(['check', meta, data]);
  assert.ok((json as CheckReport).summary.inodes > files, 'recover has left out files');

  site.must('change-quorum-config', '-F', '-Q', `0,127.0.0.1,${await freePort()}`, meta);
  await site.mounted(() => {
    site.verifySample();
    for (const path of [0, files >> 1, files - 1].map((nr) => site.file(nr))) {
      site.archive('stage', path);
      assert.deepEqual(fs.readFileSync(path), Buffer.alloc(FILE_BYTES));
    }
  });
}

export async function recover(o: Settings): Promise<void> {
  const [cpuSecs, peaks]: [number[], number[]] = [[], []];
  for (const files of o.sizes) {
    const site = await volumeOf(o, 'archived', files);
    const cost = await measureRecover(site);
    printCost('recover', files, cost, { note: 'memory of the largest process' });
    await verify(site);
    site.end();

    cpuSecs.push(cost.cpuSec / files);
    peaks.push(cost.peakBytes);
  }
  printGrowth('recover: CPU time per file', cpuSecs, GROWTH_MAX);
  printGrowth('recover: peak memory', peaks, GROWTH_MAX);
}
