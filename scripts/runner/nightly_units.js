/**
 * The units of the nightly run, their order, and whether one fits into the remaining time.
 *
 * A unit is a file, or a range of a file's seeds. Every start moves a unit to the end of the queue,
 * whatever its result, so one that always fails or never finishes cannot starve the others. A unit
 * that is left out for lack of time keeps its place, and so gets the start of a later run.
 *
 * The first range of a file runs all its cases. The others run only those that are marked `SEEDED`
 * (test/lib/seeds.ts), if the file marks any.
 */
import { createHash } from 'node:crypto';
import { readIfExists } from './checkout.js';
import { filesOf } from './groups.js';
import { recordName } from './selection.js';

/** The nightly number of seeds in `seedRange(nightly() ? 500 : 4)`; see test/lib/seeds.ts. */
const SEED_COUNT = /\bseedRange\((?:nightly\(\)|LONG) \? ([\de]+) :/;
const NIGHTLY_ONLY = /\bskipUnlessNightly\(/;
const MARKS_SEEDED_CASES = /\bSEEDED\b/;
/** The seeds that take one or two minutes, where that is not `RANGE_SEEDS_DEFAULT`. */
const RANGE_SEEDS = {
  'archiver/restore/timelines': 8,
  'archiver/sim': 5,
  'archiver/space': 20,
  'archiver/tape/crashes': 12,
  'archiver/view/audience': 8,
  // These take longer, but the test checks its coverage only from 50 seeds on.
  'archiver/years': 50,
  'cluster/bad_quorum_block': 30,
  'cluster/cluster': 20,
  'cluster/shared_address': 50,
  'cluster/starts': 200,
  'fuzz/volumes': 200,
  'fuzz/wire': 8,
  'power/power': 200,
  'repair/property': 25,
};
const RANGE_SEEDS_DEFAULT = 100;
/**
 * New units start in rounds, each with one range of every file. Units with scripted cases can take
 * hours, so a short run must not begin with them. They do not wait for all seeds either.
 */
const WHOLE_FILE_ROUND = 3.5;
/** After this time a unit that was too long gets another try: it may have hung only once. */
const DURATION_EXPIRY_MS = 14 * 86_400_000;
const DURATION_MARGIN = 1.1;

function unitsOfFile(file) {
  const id = recordName(file);
  const whole = { ...file, id, round: WHOLE_FILE_ROUND };
  const code = readIfExists(file.path);
  const seeds = Number(SEED_COUNT.exec(code)?.[1] ?? 0);
  const ranges = Math.floor(seeds / (RANGE_SEEDS[file.name] ?? RANGE_SEEDS_DEFAULT));

  // A result with other seeds must not count for the regular unit.
  const { SCOUTFS_SEED: chosenFirst, SCOUTFS_SEEDS: chosenCount } = process.env;
  if (chosenFirst || chosenCount) return [{ ...whole, id: `${id}:chosen-seeds` }];
  if (file.variant !== 'long' || ranges < 2) return [whole];

  return Array.from({ length: ranges }, (_, i) => {
    const first = Math.floor(seeds * i / ranges) + 1;
    const last = Math.floor(seeds * (i + 1) / ranges);
    const env = { ...file.env, SCOUTFS_SEED: `${first}`, SCOUTFS_SEEDS: `${last - first + 1}` };
    const unit = { ...whole, env, id: `${id}:${first}-${last}` };
    if (i === 0) return unit;

    if (MARKS_SEEDED_CASES.test(code)) env.TAP_ONLY = '1';
    return { ...unit, round: i };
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
 * The least recently started first, and new units by round. In a round, those that can run in
 * parallel are adjacent: simulators, then sync log tests, then the rest. Each kind starts with its
 * cheapest file in CI, and ends with the files that have tests of which CI knows no cost.
 */
export function inQueueOrder(units, records, costs) {
  const startMs = (unit) => Date.parse(records[unit.id]?.startedAt) || 0;
  const costS = (unit) => costs.get(unit.name)?.wallS ?? 0;
  const uncosted = new Set(units.filter((unit) => NIGHTLY_ONLY.test(readIfExists(unit.path))));
  return units.toSorted((a, b) => startMs(a) - startMs(b) || a.round - b.round ||
    a.isMounted - b.isMounted || a.slots - b.slots ||
    uncosted.has(a) - uncosted.has(b) || costS(a) - costS(b));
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
