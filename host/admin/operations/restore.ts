/**
 * Writes files and directory trees from the targets. The steps and their invariants are in
 * `archiver/restore/restore.ts`.
 */
import type {
  Effects, ListedLoss, Policy, RecoveryOptions, RestoreOptions, Restored,
} from '../../archiver.js';
import {
  AgentWatch, Context, DEFAULT_TUNING, Recovery, State, missingDrives, parsePolicy, readKnownParts,
  restore, restoreRules, withDrives,
} from '../../archiver.js';
import type { CatalogueFacts } from './catalogue_facts.js';
import { catalogueFacts } from './catalogue_facts.js';
import type { ArchiveHost } from './host.js';

export type RestoredFiles = Restored & CatalogueFacts;

export interface RestoreRequest extends Omit<RestoreOptions, 'released'> {
  /** The effects of the mount, to create files as released. */
  released?: Effects | undefined;
}

export interface LossOptions
  extends Pick<RecoveryOptions, 'atMs' | 'allowGaps' | 'onlyConsistent'> {
  overwrite?: boolean;
  isReleased?: boolean;
  /** A file with a conflict is created as released, with both of its sides. */
  keepsConflicts?: boolean;
}

export async function storedPolicy(state: State): Promise<Policy> {
  return parsePolicy(Buffer.from(await state.policyText()), 'the stored policy');
}

/** Opens the targets of the volume. It needs only its id and policy, not the other state. */
export async function withStoredTargets<T>(host: ArchiveHost, options: RecoveryOptions,
  use: (recovery: Recovery, written: number | null) => Promise<T>): Promise<T> {
  await using state = await State.open(host.volume);
  // Before the listing, which then has the newest part unless its target is unreachable.
  const known = await readKnownParts(host.volume);

  const policy = await storedPolicy(state);
  const { id } = await state.archiveId();
  await using recovery =
    await Recovery.open(host.recoveryEffects(), policy, id, { ...options, known });
  return await use(recovery, known.written);
}

async function checkDrives({ effects: { clock }, pool, warnAnyUser }: Recovery,
  mount: RestoreOptions['mount']): Promise<void> {
  await using state = mount && await State.open(mount.volume);
  const agentWatch = new AgentWatch(clock);
  const ctx = mount && state && { volume: mount.volume, state, agentWatch, tuning: DEFAULT_TUNING };
  withDrives(pool.all, await missingDrives(pool, ctx), warnAnyUser);
}

export async function restoreFiles(recovery: Recovery, request: RestoreRequest):
Promise<RestoredFiles> {
  const effects = request.released;
  const readsAll = effects === undefined || request.releasesOnlyConflicts === true;
  if (readsAll) await checkDrives(recovery, request.mount);

  await using released = effects && await Context.open(effects);
  const restored = await restore(recovery, { ...request, released });
  recovery.progress.stop();
  return { ...restored, ...catalogueFacts(recovery) };
}

/** Restores in place what the report of a repair lists. */
export function restoreLosses(host: ArchiveHost, losses: AsyncIterable<ListedLoss>,
  { overwrite = false, isReleased = false, keepsConflicts = false, ...options }: LossOptions):
Promise<RestoredFiles> {
  const { fileSystem, ...tree } = host.tree();

  let lacksRules = false;
  async function* ofFiles(): AsyncIterable<ListedLoss> {
    for await (const loss of losses) {
      if (loss.kind === 'quota') lacksRules = true;
      else yield loss;
    }
  }

  return withStoredTargets(host, options, async (recovery, written) => {
    const restored = await restoreFiles(recovery, {
      sources: [], losses: ofFiles(), isList: true, to: undefined, overwrite,
      released: isReleased || keepsConflicts ? host.effects() : undefined,
      releasesOnlyConflicts: !isReleased,
      mount: { ...tree, volume: host.volume, written },
      ...fileSystem && { fileSystem },
    });
    if (!lacksRules) return restored;

    await using snapshot = await recovery.load(restored.chain.head.id);
    const problems = await restoreRules(recovery, host.volume, snapshot);
    recovery.progress.stop();
    return problems > 0 ? { ...restored, status: 1 } : restored;
  });
}
