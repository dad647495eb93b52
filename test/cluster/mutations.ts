/**
 * Broken rules, one at a time: what the simulator has to notice.
 *
 * Each mutation breaks one rule that the specification's lists of traps give, by replacing
 * a method of the real program; `apply` returns what puts it back. That the simulator
 * finds every one within some seeds is how we know that it can fail.
 */
import { Cluster } from './cluster.js';
import type { RunOptions } from './cluster.js';
import type { Mutation } from './mutation_kit.js';
import { ARCHIVE_MUTATIONS } from './mutations_archive.js';
import { CLIENT_MUTATIONS } from './mutations_client.js';
import { FILE_LOCK_MUTATIONS } from './mutations_file_locks.js';
import { FLUSH_MUTATIONS } from './mutations_flush.js';
import { FSYNC_MUTATIONS } from './mutations_fsync.js';
import { HOLD_MUTATIONS } from './mutations_holds.js';
import { RESTART_MUTATIONS } from './mutations_restart.js';
import { SERVER_MUTATIONS } from './mutations_server.js';
import { SHARING_MUTATIONS } from './mutations_sharing.js';
import { ZEROING_MUTATIONS } from './mutations_zeroing.js';

/** Seeds within which each is noticed, unless it says otherwise. */
const MUTATION_SEEDS = 200;

export const MUTATIONS: readonly (Mutation & { seeds: number })[] =
  [...CLIENT_MUTATIONS, ...ARCHIVE_MUTATIONS, ...SERVER_MUTATIONS, ...FLUSH_MUTATIONS,
    ...FILE_LOCK_MUTATIONS, ...HOLD_MUTATIONS, ...FSYNC_MUTATIONS, ...RESTART_MUTATIONS,
    ...ZEROING_MUTATIONS, ...SHARING_MUTATIONS]
    .map((m) => ({ seeds: MUTATION_SEEDS, ...m }));

/** @throws when there is no such mutation */
export function mutationNamed(name: string): Mutation & { seeds: number } {
  const found = MUTATIONS.find((m) => m.name === name);
  if (found === undefined) throw new Error(`no mutation is named '${name}'`);
  return found;
}

/** Where a mutation was noticed: the seed, the how manieth it was, and how. */
export interface Caught {
  seed: number;
  nr: number;
  violation: string;
}

/** Runs seeds from `first` on until the broken rule shows; null when it does not. */
export async function caughtIn(m: Mutation, first: number, seeds: number, opts: RunOptions = {}):
Promise<Caught | null> {
  const undo = m.apply();
  try {
    for (let nr = 1; nr <= seeds; nr++) {
      const r = await Cluster.run(first + nr - 1, {
        fsyncs: m.fsyncs === true, restarts: m.restarts === true, sharing: m.sharing === true,
        ...opts,
      });
      const [violation] = r.violations;
      if (violation !== undefined) return { seed: r.seed, nr, violation };
    }
    return null;
  } finally {
    undo();
  }
}
