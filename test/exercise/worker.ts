/**
 * One exerciser in its own process, controlled over IPC: `run N` performs N operations, `pause`
 * closes everything, and `resume` reopens and compares. The reply is the operation counts, or a
 * mismatch, which is final.
 *
 *   node worker.js data|archived|names|race DIRECTORY SEED
 */
import { inspect } from 'node:util';
import { ARCHIVED_LAYOUTS, DataExerciser } from './data.js';
import type { Exerciser } from './exerciser.js';
import { Difference } from './exerciser.js';
import { NamesExerciser } from './names.js';
import { RaceExerciser } from './race.js';

/** What the driver asks. */
export type Order = { run: number } | 'pause' | 'resume';
/** What the worker answers. */
export type Answer = { counts: Record<string, number> } | { difference: string };

const [kind, dir = '', seed = '1'] = process.argv.slice(2);
process.umask(0);
let exerciser: Exerciser | null = null;

function make(): Exerciser {
  if (kind === 'names') return new NamesExerciser(dir, Number(seed));
  if (kind === 'race') return new RaceExerciser(dir, Number(seed));
  if (kind === 'archived') return new DataExerciser(dir, Number(seed), ARCHIVED_LAYOUTS);
  return new DataExerciser(dir, Number(seed));
}

function obey(order: Order): Answer {
  exerciser ??= make();
  if (order === 'pause') exerciser.pause();
  else if (order === 'resume') exerciser.resume();
  else for (let i = 0; i < order.run; i++) exerciser.step();
  return { counts: Object.fromEntries(exerciser.counts) };
}

process.on('message', (order: Order) => {
  let answer: Answer;
  try {
    answer = obey(order);
  } catch (e) {
    answer = { difference: e instanceof Difference ? e.message : inspect(e) };
  }
  process.send?.(answer);
});
