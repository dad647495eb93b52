/**
 * Compares `scoutfs repair` with `scoutfs check`: elapsed time, CPU time and peak memory of the
 * commands, on sparse image files. Each repair follows a check of the undamaged volume, and is
 * compared with that one. Times and ratios are medians of the rounds.
 */
import { spawnSync } from 'node:child_process';
import { mkdtempSync, rmSync, truncateSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE, SUPER_BLKNO } from '../../host/core/format.js';
import { walkContext, walkVolume } from '../../host/tools/check/walk.js';
import { readOfflineSuper } from '../../host/disk/super.js';
import { openDevice } from '../../host/env/device.js';
import type { Device } from '../../host/env/device.js';
import { optionsOf, refuse } from '../options.js';
import { median } from '../values.js';
import { FILES_PER_DIR, makeVolume } from './volume.js';

const USAGE = `node dist/bench/repair/index.js [options]
  --inodes N,...   sizes of the volumes (default 100000,1000000)
  --damage A,...   leaf, root, super (default: all)
  --rounds N       (default 3)`;
const PROGRAM = fileURLToPath(new URL('../../program/lib/scoutfs.js', import.meta.url));
const DEVICE_BYTES = 64 * 2 ** 30;
/** Makes the command report its own resource usage. */
const REPORTER = 'data:text/javascript,import{writeSync}from"node:fs";'
  + 'process.on("exit",()=>writeSync(3,JSON.stringify(process.resourceUsage())))';

interface Usage {
  wallSec: number;
  cpuSec: number;
  rssMib: number;
}

interface Run {
  command: string;
  used: Usage;
  check: Usage;
}

function cells(runs: readonly Run[]): string {
  const times = (['wallSec', 'cpuSec'] as const).flatMap((of) => [
    `${median(runs.map(({ used }) => used[of])).toFixed(1)} s`,
    median(runs.map(({ used, check }) => used[of] / check[of])).toFixed(1)]);
  const peakMib = Math.max(...runs.map(({ used }) => used.rssMib));
  return [...times, `${peakMib.toFixed(0)} MiB`].join(' | ');
}

function measure(args: string[], statuses: number[]): Usage {
  const startMs = performance.now();
  const { status, output } = spawnSync(process.execPath, ['--import', REPORTER, PROGRAM, ...args],
    { stdio: ['ignore', 'pipe', 'inherit', 'pipe'], encoding: 'utf8' });
  const wallSec = (performance.now() - startMs) / 1000;
  if (!statuses.includes(status ?? -1)) throw new Error(`exit status ${status}: ${output[1]}`);
  const used = JSON.parse(output[3] ?? '') as NodeJS.ResourceUsage;
  return {
    wallSec, cpuSec: (used.userCPUTime + used.systemCPUTime) / 1e6, rssMib: used.maxRSS / 1024,
  };
}

/** Zeroes one sector. The leaf is one with inodes, and loses values. */
async function damage(meta: Device, what: string): Promise<void> {
  const { sb } = await readOfflineSuper(meta);
  const leaves: number[] = [];
  walkVolume(walkContext(meta, sb, { items: {
    wanted: ({ ref, level, low, high }) => {
      const hasInodes = low?.getUint32(0, true) !== high.getUint32(0, true);
      if (level === 0 && hasInodes) leaves.push(ref.blkno);
      return level > 0;
    },
  } }));
  const offset = {
    leaf: (leaves[leaves.length >> 1] ?? 0) * BLOCK_LG_SIZE + 12 * BLOCK_SM_SIZE,
    root: sb.fsRoot.ref.blkno * BLOCK_LG_SIZE, super: SUPER_BLKNO * BLOCK_SM_SIZE,
  }[what] ?? refuse(`unknown damage ${what}`);
  await meta.write(offset, new Uint8Array(BLOCK_SM_SIZE));
}

const o = optionsOf(USAGE, {
  inodes: { type: 'string', default: '100000,1000000' },
  damage: { type: 'string', default: 'leaf,root,super' },
  rounds: { type: 'string', default: '3' },
});
console.log('| Inodes | Command | Elapsed | Ratio | CPU time | Ratio | Peak memory |');
console.log('|---|---|---|---|---|---|---|');
for (const inodes of o.inodes.split(',').map(Number)) {
  const dir = mkdtempSync(join(tmpdir(), 'scoutfs-bench-'));
  try {
    const paths = ['meta', 'data'].map((name) => join(dir, name));
    const [meta, data] = await Promise.all(paths.map((path) => {
      writeFileSync(path, '');
      truncateSync(path, DEVICE_BYTES);
      return openDevice(path);
    })) as [Device, Device];
    await makeVolume(meta, data, Math.ceil(inodes / FILES_PER_DIR));
    const runs: Run[] = [];
    for (let round = 0; round < Number(o.rounds); round++) {
      for (const what of o.damage.split(',')) {
        const check = measure(['check', ...paths], [0]);
        runs.push({ command: 'check', used: check, check });
        await damage(meta, what);
        const used = measure(['repair', ...paths], [1, 3]);
        runs.push({ command: `repair, ${what}`, used, check });
      }
    }
    for (const command of new Set(runs.map((run) => run.command))) {
      const same = runs.filter((run) => run.command === command);
      console.log(`| ${inodes} | ${command} | ${cells(same)} |`);
    }
    await meta.close();
    await data.close();
  } finally {
    rmSync(dir, { recursive: true });
  }
}
