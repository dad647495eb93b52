/**
 * Runs the simulation of years of administration by hand. The exit status is 1 after a violation.
 *
 *   node dist/test/archiver/years/main.js --seeds 500 [--first N]
 *   node dist/test/archiver/years/main.js --first N --trace --audit-all
 *
 * `--events drill,retire` replaces the classes of events that each seed chooses (see `years.ts`).
 * `--also purge` adds events to those of each seed.
 * `--length N` is the number of events in a run.
 * `--audit-all` restores every version after each event; the events stay the same.
 *
 * The events avoid double faults. Kills of agents and concurrent agents are left to `../sim/`.
 * Purged bytes must be gone from every target, except an append-only one that `purge` has reported.
 */
import { parseArgs } from 'node:util';
import type { EventName } from './years.js';
import { EVENT_NAMES, simulateYears } from './years.js';

const { values } = parseArgs({ options: {
  seeds: { type: 'string' }, first: { type: 'string' }, length: { type: 'string' },
  also: { type: 'string' },
  events: { type: 'string' }, trace: { type: 'boolean' }, 'audit-all': { type: 'boolean' },
} });
const print = (line: string): void => { process.stdout.write(`${line}\n`); };

function numberOf(option: 'seeds' | 'first' | 'length'): number | undefined {
  const text = values[option];
  if (text === undefined) return undefined;
  if (!/^[1-9]\d*$/.test(text)) throw new Error(`--${option}: ${text} is not a positive integer`);
  return Number(text);
}

function eventsOf(option: 'events' | 'also'): EventName[] | undefined {
  return values[option]?.split(',').map((name) => {
    const event = EVENT_NAMES.find((each) => each === name);
    if (event !== undefined) return event;
    throw new Error(`--${option}: ${name} is not one of ${EVENT_NAMES.join()}`);
  });
}

const first = numberOf('first') ?? 1;
const seeds = Array.from({ length: numberOf('seeds') ?? 1 }, (_, i) => first + i);
const { failedSeeds, counts } = await simulateYears(seeds, {
  events: eventsOf('events'), also: eventsOf('also'), length: numberOf('length'),
  auditAll: values['audit-all'], trace: values.trace === true ? print : undefined }, print);
print(`${seeds.length} runs, ${failedSeeds.length} failed; ${
  JSON.stringify(counts, Object.keys(counts).sort())}`);
if (failedSeeds.length > 0) process.exitCode = 1;
