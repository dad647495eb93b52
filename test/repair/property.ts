/**
 * The property test of repair. A seed picks a volume, and one to three kinds of corruption.
 *
 *   - the repaired volume is consistent, and every file is identical or named in the report; if
 *     its name is in no corrupt leaf either, its directory and a range of inode numbers will do
 *   - no user has more access than before (oracle.ts has all rules)
 *   - a short or erased data device is refused until an option gives up its files
 *   - a second repair finds nothing and writes nothing
 *   - after a power failure at any write, the next repair gives the same report and files
 *   - a repair may stop only if several blocks are corrupt, and has then written nothing
 *
 *   node dist/test/repair/property.js [--from 1] [--seeds 500] [--volume NAME] [--verbose]
 *       [--every-write] [--images META,DATA] [--only SEED,SEED...]
 */
import { isDeepStrictEqual, parseArgs } from 'node:util';
import { checkVolume } from '../../host/tools/check.js';
import type { RepairOptions, RepairReport } from '../../host/tools/repair.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import { pick } from '../fuzz/values.js';
import type { Below } from '../fuzz/values.js';
import { seeded } from '../lib/core.js';
import { ifProgram } from '../lib/program.js';
import { tempDir } from '../lib/shared.js';
import type { Pair } from './disk.js';
import { compare, contentsOf } from './oracle.js';
import type { Contents } from './oracle.js';
import { damage, damageOf, knownOf, optionsFor } from './property_damage.js';
import type { Known } from './property_damage.js';
import { imageVolume, volumeMaker } from './volumes.js';

const SMALL = ['aged', 'aged-crash', 'aged', 'aged-v1', 'aged-crash', 'fuzz-files', 'aged',
  'fuzz-crash', 'fuzz-merged', 'aged-crash', 'fuzz-merge', 'fuzz-freeing', 'fuzz-compact',
  'wire-two-nodes', 'loop', 'empty-v1', 'empty-zoned', 'empty-mounted', 'empty-3slots'];
/** A seed takes seconds with these, so they get every 20th. */
const LARGE = ['dirty-crash', 'small-tree', 'two-mounts'];
const LARGE_EVERY = 20;
const SHARED_VOLUMES = 3;

const known = new WeakMap<Pair, Known>();

export function volumeOfSeed(seed: number): string {
  if (seed % 2 === 1) return `shared-${1 + seed % SHARED_VOLUMES}`;
  return (seed % LARGE_EVERY === 0 ? LARGE[seed / LARGE_EVERY % LARGE.length]
    : SMALL[seed % SMALL.length]) ?? '';
}

export interface SeedResult {
  what: string;
  report: RepairReport;
  violations: string[];
  untraced: number;
  changed: number;
  interruptions: number;
}

async function afterInterruption(damaged: Pair, at: number, options: Partial<RepairOptions>,
  want: { report: RepairReport; contents: Contents }, below: Below): Promise<string[]> {
  const v = damaged.fork();
  Object.assign(v.power, { failsAt: at, survives: () => below(2) === 0 });
  const printed: RepairReport[] = [];
  await v.repair({ ...options, onPlan: (report) => { printed.push({ ...report }); } });
  v.power.failsAt = Infinity;
  const second = await v.repair(options);
  // If the super block had been written, the first attempt has printed the report.
  const isSwitched = second.status === 'consistent'
    || ((options.dataOverwrittenBytes ?? options.dataTruncatedBytes) !== undefined
      && second.losses.length === 0);
  const report = (isSwitched ? printed[0] : second) ?? second;
  return [
    ...isDeepStrictEqual(report.losses, want.report.losses) ? [] : ['another report'],
    ...(await checkVolume(v.meta, v.data)).findings.map((f) => f.message),
    ...isDeepStrictEqual(await contentsOf(v.meta, v.data), want.contents) ? [] : ['other files'],
  ].map((what) => `after a power failure at operation ${at}: ${what}`);
}

/** Without the administrator's word, a repair neither accepts missing data nor writes. */
async function unrefused(damaged: Pair): Promise<string[]> {
  const v = damaged.fork();
  const status = await v.repair().then((r) => r.status, (e: unknown) => asScoutfsError(e).code);
  return ['WRONG_DEVICE', 'not-repaired'].includes(status) && v.power.operations === 0 ? []
    : [`without an option: ${status}, after ${v.power.operations} writes`];
}

/** @param isEveryWrite interrupts the repair at each write and flush, not only at a random one */
export async function runSeed(base: Pair, seed: number, isEveryWrite: boolean):
    Promise<SeedResult> {
  const k = known.get(base) ?? await knownOf(base);
  known.set(base, k);
  const below = seeded(seed * 7919);
  const damaged = base.fork();
  const damages = Array.from({ length: pick(below, [1, 1, 1, 2, 2, 3]) }, () =>
    damage(damaged, k, below));
  const v = damaged.fork();
  const options = optionsFor(k, damages);
  const report = await v.repair(options);
  const { operations } = v.power;
  const what = damages.map((d) => d.what).join('; ');
  const result = { what, report, untraced: 0, changed: 0, interruptions: 0 };
  if (report.status === 'not-repaired') {
    return { ...result, violations: damages.length > 1 && operations === 0 ? []
      : [`not repaired: ${report.reason ?? ''}`] };
  }
  const contents = await contentsOf(v.meta, v.data);
  const verdict = compare(k.contents, contents, report, damageOf(damaged, damages));
  const { violations } = verdict;
  if (damages.some((d) => d.isRefused === true)) violations.push(...await unrefused(damaged));
  violations.push(...(await checkVolume(v.meta, v.data)).findings.map((f) => f.message));
  const second = await v.repair({ acceptsData: k.hasZeroFiles });
  if (second.status !== 'consistent' || v.power.operations !== operations) {
    violations.push('the second repair found or wrote something');
  }
  const cuts = Array.from({ length: operations }, (_, at) => at);
  const chosen = isEveryWrite || operations === 0 ? cuts
    : [pick(below, [...cuts, ...cuts.slice(-3), ...cuts.slice(-3)])];
  for (const at of chosen) {
    violations.push(...await afterInterruption(damaged, at, options, { report, contents }, below));
  }
  return { ...result, ...verdict, interruptions: chosen.length };
}

ifProgram(import.meta.url, async () => {
  const { values: o } = parseArgs({ options: {
    'from': { type: 'string', default: '1' }, 'seeds': { type: 'string', default: '500' },
    'volume': { type: 'string' }, 'images': { type: 'string' }, 'verbose': { type: 'boolean' },
    'every-write': { type: 'boolean' }, 'only': { type: 'string' },
  } });
  const { dir, remove } = tempDir('scoutfs-repair');
  const make = volumeMaker(dir);
  const [metaPath, dataPath = ''] = o.images?.split(',') ?? [];
  const images = metaPath === undefined ? null : await imageVolume(metaPath, dataPath);
  const sums: Record<string, number> = { failed: 0 };
  const count = (what: string, n = 1): void => { sums[what] = (sums[what] ?? 0) + n; };
  const seeds = o.only?.split(',').map(Number)
    ?? Array.from({ length: Number(o.seeds) }, (_, i) => Number(o.from) + i);
  for (const seed of seeds) {
    const name = o.volume ?? volumeOfSeed(seed);
    const r = await runSeed(images ?? await make(name), seed, o['every-write'] === true)
      .catch((e: unknown) => { console.log(`seed ${seed} (${name}):`, e); });
    if (r === undefined || r.violations.length > 0) count('failed');
    if (r === undefined) continue;
    count(r.report.status);
    count('interruptions', r.interruptions);
    count('seeds with files reported only by directory and range', Math.min(1, r.untraced));
    if (r.violations.length === 0 && o.verbose !== true) continue;
    const kinds = new Map<string, number>();
    for (const { kind } of r.report.losses) kinds.set(kind, (kinds.get(kind) ?? 0) + 1);
    console.log(`seed ${seed} (${name}) ${r.what}: ${r.report.status}, ${r.changed} changed, `
      + `${r.untraced} untraced, reported ${[...kinds].join(' ')}`);
    if (r.report.reason !== undefined) console.log(`    ${r.report.reason}`);
    for (const v of r.violations.slice(0, 3)) console.log(`    FAILED ${v}`);
  }
  remove();
  console.log(sums);
  return sums['failed'] === 0 ? 0 : 1;
});
