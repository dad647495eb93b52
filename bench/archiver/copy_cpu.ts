/**
 * Compares the CPU time of `archive copy` plus `archive release` of one file with that of an
 * earlier release. The time is that of the commands and the daemon, with a directory target.
 *
 * An earlier release is built without optimization, which would count against it. So both use this
 * tree's daemon, and the cost of each command for a tiny file is subtracted. The order alternates
 * between rounds, and figures are medians. Needs root, and twice `--mib` in TMPDIR.
 */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { skipWithoutFuse } from '../../test/lib/mounted.js';
import { programPath } from '../../test/lib/shared.js';
import { OLDEST_RELEASE, buildRelease, skipWithoutCommit } from '../../test/release/build.js';
import { optionsOf, refuse } from '../options.js';
import { columns } from '../output.js';
import { median } from '../values.js';
import { MIB, Site, failOnSignal } from './tools.js';

const USAGE = 'node dist/bench/archiver/copy_cpu.js [--against COMMIT] [--mib 1024] [--rounds 3]';

const opts = optionsOf(USAGE, {
  against: { type: 'string' },
  mib: { type: 'string', default: '1024' },
  rounds: { type: 'string', default: '3' },
});
const RATIO_MAX = 1.15;
const STEPS = ['copy', 'release'] as const;
const PARTS = [...STEPS, 'daemon', 'total'] as const;

/** Milliseconds of CPU time. */
type Round = Record<typeof PARTS[number], number>;

async function round(program: string): Promise<Round> {
  const site = new Site();
  try {
    await site.mountNew((4096 + 2 * Number(opts.mib)) * MIB);
    site.rig.program = program;
    await site.init('after: 0s');
    const [tiny, large] = [site.path('tiny'), site.path('large')];
    fs.writeFileSync(tiny, 'tiny');
    site.writeLargeFile(large, Number(opts.mib));

    const result = { copy: 0, release: 0, daemon: 0 };
    for (const step of STEPS) {
      execFileSync('dd', [`if=${large}`, 'iflag=nocache', 'count=0', 'status=none']);
      const base = await site.archive(step, tiny);
      const cost = await site.archive(step, large);
      result[step] = cost.cpuMs - base.cpuMs;
      result.daemon += cost.daemonMs - base.daemonMs;
    }
    site.expectOffline(large, true);
    return { ...result, total: result.copy + result.release + result.daemon };
  } finally {
    await site.end();
  }
}

const commit = opts.against ?? OLDEST_RELEASE;
const missing = skipWithoutFuse() || skipWithoutCommit(commit);
if (missing !== false) refuse(missing);
failOnSignal();

const ours = { name: 'this tree', program: programPath('scoutfs'), rounds: [] as Round[] };
const theirs = { name: commit, program: await buildRelease(commit), rounds: [] as Round[] };
for (let nr = 0; nr < Number(opts.rounds); nr++) {
  for (const { name, program, rounds } of nr % 2 === 0 ? [ours, theirs] : [theirs, ours]) {
    const result = await round(program);
    rounds.push(result);
    process.stderr.write(`round ${nr + 1}, ${name}: ${result.total.toFixed(0)} ms\n`);
  }
}

const rows = PARTS.map((part) => {
  const [ourMs = NaN, theirMs = NaN] =
    [ours, theirs].map(({ rounds }) => median(rounds.map((each) => each[part])));
  const ratio = ourMs / theirMs;
  const verdict = part === 'total' ? [`<= ${RATIO_MAX}`, ratio <= RATIO_MAX ? '' : 'missed'] : [];
  return [part, ourMs.toFixed(0), theirMs.toFixed(0), ratio.toFixed(2), ...verdict];
});
const header = ['CPU time (ms)', ours.name, theirs.name, 'ratio', 'goal', ''];
process.stdout.write(`${columns([header, ...rows])}\n`);
