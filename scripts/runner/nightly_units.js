/**
 * The units of the nightly run, their order, and whether one fits into the remaining time.
 *
 * A unit is a file, or a range of a file's seeds. Every start moves a unit to the end of the queue,
 * whatever its result, so one that always fails or never finishes cannot starve the others. A unit
 * that is left out for lack of time keeps its place, and so gets the start of a later run.
 */
import { createHash } from 'node:crypto';
import { readIfExists } from './checkout.js';
import { filesOf } from './groups.js';
import { recordName } from './selection.js';

/** The nightly number of seeds in `seedRange(nightly() ? 500 : 4)`; see test/lib/seeds.ts. */
const SEED_COUNT = /\bseedRange\((?:nightly\(\)|LONG) \? ([\de]+) :/;
const NIGHTLY_ONLY = /\bskipUnlessNightly\(/;
/** Tests require that every kind of fault occurs among their seeds. */
const RANGE_SEEDS_MIN = 100;
/** Each range repeats the file's scripted cases. */
const RANGES_MAX = 10;
/** After this time a unit that was too long gets another try: it may have hung only once. */
const DURATION_EXPIRY_MS = 14 * 86_400_000;
const DURATION_MARGIN = 1.1;

function unitsOfFile(file) {
  const id = recordName(file);
  const seeds = Number(SEED_COUNT.exec(readIfExists(file.path))?.[1] ?? 0);
  const ranges = Math.min(RANGES_MAX, Math.floor(seeds / RANGE_SEEDS_MIN));

  // A result with other seeds must not count for the regular unit.
  const { SCOUTFS_SEED: chosenFirst, SCOUTFS_SEEDS: chosenCount } = process.env;
  if (chosenFirst || chosenCount) return [{ ...file, id: `${id}:chosen-seeds` }];
  if (file.variant !== 'long' || ranges < 2) return [{ ...file, id }];

  return Array.from({ length: ranges }, (_, i) => {
    const first = Math.floor(seeds * i / ranges) + 1;
    const last = Math.floor(seeds * (i + 1) / ranges);
    const env = { ...file.env, SCOUTFS_SEED: `${first}`, SCOUTFS_SEEDS: `${last - first + 1}` };
    return { ...file, env, id: `${id}:${first}-${last}` };
  });
}

/**
 * Without words, the mounted suites also run with the sync log. A unit's shard depends only on its
 * name, because each shard keeps its own results.
 */
export function nightlyUnits(words, shard) {
  const files = filesOf('long', words);
  if (words.length === 0) files.push(...filesOf('sync-log'));

  return files.flatMap(unitsOfFile).filter(({ id }) =>
    createHash('sha256').update(id).digest().readUInt32BE() % shard.count === shard.index);
}

/**
 * The least recently started first. Among new units, those that can run in parallel are adjacent:
 * simulators, then sync log tests, then the rest. Each kind starts with its cheapest file in CI,
 * and ends with the files that have tests of which CI knows no cost.
 */
export function inQueueOrder(units, records, costs) {
  const startMs = (unit) => Date.parse(records[unit.id]?.startedAt) || 0;
  const costS = (unit) => costs.get(unit.name)?.wallS ?? 0;
  const uncosted = new Set(units.filter((unit) => NIGHTLY_ONLY.test(readIfExists(unit.path))));
  return units.toSorted((a, b) => startMs(a) - startMs(b) || a.isMounted - b.isMounted ||
    a.slots - b.slots || uncosted.has(a) - uncosted.has(b) || costS(a) - costS(b));
}

/** The time that must remain to start a unit; 0 if its duration is unknown. */
export function neededS(record, budgetS) {
  if (record?.wallS === undefined || record.status === 'failed') return 0;
  if (Date.now() - Date.parse(record.startedAt) > DURATION_EXPIRY_MS) return 0;

  const leastS = record.wallS * DURATION_MARGIN;
  if (record.status !== 'interrupted') return leastS;
  // Only a lower bound is known. Doubling it limits the time lost to further interruptions.
  return Math.max(leastS, Math.min(2 * record.wallS, budgetS / DURATION_MARGIN));
}
