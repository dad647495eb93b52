/**
 * Known bugs that this simulation must detect, each with a short run that exposes it.
 *
 * This file is also a module hook. It makes each mutated expression of the compiled manager depend
 * on a global variable, so that one loaded manager serves all mutations and their control runs.
 * `installMutations` must run before the manager is imported.
 */
import { register } from 'node:module';
import type { LoadHook } from 'node:module';
import type { Edit } from '../sim/manager.js';
import { mutatedFiles } from '../sim/manager.js';
import type { Check } from './site.js';
import type { EventName } from './years.js';

interface Mutation {
  name: string;
  event: EventName;
  check: Check;
  /** The seed that last detected it. The test goes on to the following ones. */
  seed: number;
  /** Each replaces a whole expression. */
  edits: Edit[];
}

export const MUTATIONS: readonly Mutation[] = [
  { name: 'an interim owner deletes what it has inherited',
    event: 'careless-drill', check: 'file unreadable', seed: 1,
    edits: [['state/tenure.js', "countOf(f['inherited'], NAME)", '0']] },
  { name: 'a shorter keep applies at once', event: 'wrong-keep', check: 'version lost', seed: 4,
    edits: [['store/keep.js', 'hold !== null && leftMs > 0', 'false']] },
  { name: 'a new target gets no earlier versions',
    event: 'two-rules', check: 'version lost', seed: 1,
    edits: [['keeper/needed_versions.js', 'parts.toReversed()', '[]']] },
  { name: 'the audit misses what a rolled-back target has lost',
    event: 'rollback', check: 'version lost', seed: 1,
    edits: [['keeper/audit.js', 'await inventory.has(copy) !== false', 'true']] },
  { name: 'the catalogue ignores the journal', event: 'agent', check: 'version lost', seed: 2,
    edits: [['catalogue/journal.js', "text.split('\\n')", '[]']] },
  { name: 'a removal starts at its last part', event: 'rm', check: 'directory incomplete', seed: 1,
    edits: [['catalogue/removal.js', '(tallies.get(start)?.deleted ?? 0) === 0', 'true']] },
];

const sources = mutatedFiles(MUTATIONS.flatMap(({ name, edits }) =>
  edits.map(([file, from, to]): Edit =>
    [file, from, `(globalThis.yearsMutation === ${JSON.stringify(name)} ? ${to} : ${from})`])));

export const load: LoadHook = (url, context, next) => {
  const source = sources.get(url.split('/host/archiver/')[1] ?? '');
  return source === undefined ? next(url, context)
    : { format: 'module', source, shortCircuit: true };
};

export function installMutations(): void {
  register(import.meta.url);
}

export function withMutation<T>(name: string, run: () => Promise<T>): Promise<T> {
  Object.assign(globalThis, { yearsMutation: name });
  return run().finally(() => { Object.assign(globalThis, { yearsMutation: null }); });
}
