/**
 * Chooses the files of test/rotating-files.txt that a whole CI run includes.
 *
 * The files form shards of equal cost, and the commit's hash selects one. A longer list therefore
 * gives more shards, not a longer run. The choice needs no history and no stored state, so every
 * clone of a commit makes the same one.
 */
import { currentCommit } from './checkout.js';
import { shardOf, totalCpuS } from './cost_table.js';

/** The most that a shard costs on average. */
const SHARD_CPU_S = 150;
const HASH_DIGITS = 12;

function commitHash() {
  return currentCommit()?.slice(0, HASH_DIGITS);
}

/** From 0 to `count - 1`. A tree without git gets 0. */
export function shardIndexOfCommit(count) {
  return parseInt(commitHash() ?? '0', 16) % count;
}

/** @returns the `chosen` files, and the `report` for the log */
export function rotate(files, costs) {
  const count = Math.max(1, Math.ceil(totalCpuS(costs, files) / SHARD_CPU_S));
  const index = shardIndexOfCommit(count);

  const chosen = shardOf(files, costs, { index, count });
  const omitted = files.filter((file) => !chosen.includes(file));

  const commit = commitHash();
  const origin = commit === undefined ? 'a tree without git' : `commit ${commit}`;
  const names = (some) => some.map((file) => file.name).join(' ') || 'nothing';
  const report = [
    `${origin} selects: node scripts/test.js rotation --shard=${index + 1}/${count}`,
    `included: ${names(chosen)}`,
    `omitted: ${names(omitted)}`,
  ];
  return { chosen, report: report.map((line) => `rotation: ${line}`).join('\n') };
}
