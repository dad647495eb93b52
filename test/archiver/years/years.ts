/**
 * Years of administration from one seed, with real `keep` periods. Time passes in jumps between
 * runs of the manager. Each seed has ordinary work and a few classes of events, so that those
 * repeat and combine. A run ends after the first event with a violation.
 */
import { DAY_MS, HOUR_MS } from '../../../host/archiver/tuning.js';
import { seeded } from '../../lib/core.js';
import { agentSpell, busyFile, copyCommand, massOverwrite, slowRemoval } from './file_events.js';
import { checkPurged, purgedDirectory } from './purge_events.js';
import { Routine } from './routine.js';
import { Site } from './site.js';
import {
  appendOnlyTarget, changedKeep, dropOldIdentity, finalExpiry, keyRotation, lostTarget,
  mistakenKeep, mistakenRule, movedTarget, retiredTarget, retiredUnderTwoRules, rolledBackTarget,
  unreadableObject,
} from './target_events.js';
import { carelessDrill, clone, disaster, drill, failback, oldDump } from './volume_events.js';

const EVENTS = {
  work: (r: Routine) => r.work(),
  copy: copyCommand, agent: agentSpell, busy: busyFile, rm: slowRemoval, undo: massOverwrite,
  retire: retiredTarget, 'two-rules': retiredUnderTwoRules,
  lose: lostTarget, move: movedTarget, rollback: rolledBackTarget,
  unreadable: unreadableObject, 'append-only': appendOnlyTarget, keys: keyRotation,
  'wrong-keep': mistakenKeep, 'new-keep': changedKeep, 'wrong-rule': mistakenRule,
  drill, 'careless-drill': carelessDrill, clone, disaster, failback,
  dump: (r: Routine) => oldDump(r, false), purge: purgedDirectory,
  'roll-forward': (r: Routine) => oldDump(r, true),
};
export type EventName = keyof typeof EVENTS;
export const EVENT_NAMES = Object.keys(EVENTS) as EventName[];

const CLASSES_PER_SEED = 4;
const EVENTS_PER_SEED = 4;

export interface Options {
  /** Replaces the classes that the seed chooses. */
  events?: readonly EventName[] | undefined;
  /** Replaces the random order of events. */
  sequence?: (seed: number) => readonly EventName[];
  /** Further events, at a random place among the others. */
  also?: readonly EventName[] | undefined;
  /** The number of events. */
  length?: number | undefined;
  /** Restores all versions after each event, which shows the one that has lost a version. */
  auditAll?: boolean | undefined;
  trace?: ((line: string) => void) | undefined;
}

export interface Summary {
  /** One line for each way in which a seed has failed. */
  failures: string[];
  failedSeeds: number[];
  counts: Record<string, number>;
}

/** Ordinary work, and a jump in time. One of the jumps ends just before versions expire. */
async function quietPeriod(r: Routine): Promise<void> {
  const { site } = r;
  const almostKeepMs = Math.min(site.settings.keepMs, 365 * DAY_MS) - HOUR_MS;
  await r.wait(site.pick([HOUR_MS, 2 * DAY_MS, 9 * DAY_MS, almostKeepMs, 400 * DAY_MS]));
  await r.work();
  await dropOldIdentity(r);
}

async function simulate(seed: number, o: Options): Promise<Site> {
  const below = seeded(Math.imul(seed + 1, 0xc2b2ae35));
  const classes = o.events ?? Array.from({ length: CLASSES_PER_SEED },
    () => EVENT_NAMES[below(EVENT_NAMES.length)] as EventName);
  const sequence = o.sequence?.(seed) ?? Array.from({ length: o.length ?? EVENTS_PER_SEED },
    () => classes[below(classes.length)] as EventName);
  const site = new Site(seed, [...classes, ...sequence].includes('keys'), o.trace);
  const r = new Routine(site);
  const step = async (name: string, work: () => Promise<void>): Promise<void> => {
    if (site.violations.size > 0) return;
    site.trace(`== ${site.event = name}`);
    await work().catch((e: unknown) => { site.violate('no progress', String(e)); });
    if (name === 'expiry') return;
    if (o.auditAll === true || site.violations.size > 0) await r.oracle.auditAll();
  };
  await step('init', async () => {
    await r.product.init();
    for (let left = 4; left > 0; left--) await r.write(r.newPath());
    await r.archive();
  });
  for (const name of sequence.toSpliced(below(sequence.length + 1), 0, ...o.also ?? [])) {
    await step('quiet period', () => quietPeriod(r));
    await step(name, async () => {
      site.count(`event ${name}`);
      await EVENTS[name](r);
      await r.oracle.checkFiles();
      await r.oracle.auditSample();
    });
  }
  await step('quiet period', () => quietPeriod(r));
  await step('last audit', () => r.oracle.auditAll(
    r.oracle.isRedundant && site.oneIn(2) ? site.pick(site.settings.targets) : undefined));
  await step('last search', () => checkPurged(r));
  await step('expiry', () => finalExpiry(r));
  site.count('days', Math.round(site.clock.monotonicMs() / DAY_MS));
  return site;
}

export async function simulateYears(seeds: Iterable<number>, o: Options = {},
  onFailure?: (line: string) => void): Promise<Summary> {
  const summary: Summary = { failures: [], failedSeeds: [], counts: {} };
  for (const seed of seeds) {
    const site = await simulate(seed, o);
    if (site.violations.size > 0) summary.failedSeeds.push(seed);
    for (const [check, text] of site.violations) {
      const line = `seed ${seed}: ${check} ${text}`;
      summary.failures.push(line);
      onFailure?.(line);
      site.count(`FAILED ${check}`);
    }
    for (const [what, count] of Object.entries(site.counts)) {
      summary.counts[what] = (summary.counts[what] ?? 0) + count;
    }
  }
  return summary;
}
