/**
 * `adopt`: restores the manager's state in a volume from the targets, and makes the volume the
 * owner of the archive. It serves a volume that was loaded from an older dump, and one that has
 * lost ledgers, records or all of `.scoutfs-archive`. `catalogue/adopt.ts` has the steps that
 * `rebuild` shares.
 *
 * Invariants
 *   - the volume becomes the owner only after its online data was checked
 *   - every step can be repeated
 *   - the volume remembers the adopted catalogue until it is rolled forward to it
 *   - a diverged history is listed and never applied, and the status is then 1
 *   - the status is 0 only if every offline file has a good copy on a reachable target, and no
 *     unreachable target can have newer parts
 */
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { inBatches, mapAhead } from '../../util/async.js';
import { U64Set } from '../../util/u64_set.js';
import { importNewestLedgers, markMissingCopies } from '../catalogue/adopt.js';
import type { Chain } from '../catalogue/chain.js';
import { findLedgers } from '../catalogue/earlier.js';
import type { Snapshot } from '../catalogue/snapshot.js';
import { UNRECORDED } from '../copy/copy_now.js';
import { recordOwner } from '../keeper/owner_renewal.js';
import { permitWithoutChange } from '../policy/permit.js';
import { Pins } from '../restore/copy_references.js';
import { Holdings } from '../restore/holdings.js';
import type { Recovery } from '../restore/recovery.js';
import { Report } from '../restore/report.js';
import type { TreeDirectory } from '../restore/tree.js';
import { START } from '../state/cursor.js';
import { containerOfKey, countsForPolicy, isReadable, readLedger } from '../state/ledger.js';
import { referencedContainers } from '../state/members.js';
import { readRecords, recordFor, setReferences } from '../state/record.js';
import { State } from '../state/state.js';
import { writeTenure } from '../state/tenure.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { LedgerCache, holds, inspect, markFailed } from '../store/inspect.js';
import { checkKeyFor, requestRepair } from '../store/objects.js';
import { failureOf } from '../targets/target.js';
import { InodeBatch } from '../volume/inode_batch.js';
import type { Inode, Volume } from '../volume/volume.js';
import { ROOT_INO } from '../volume/volume.js';
import type { Branch, Divergence } from './branches.js';
import { findDivergence } from './branches.js';
import { recordForgottenCopies, recreateLedgers } from './discovered.js';
import type { Fork } from './fork.js';
import { findFork, forkOfBranch, readAdopted, writeAdopted } from './fork.js';
import { restoreLastArchived } from './last_archived.js';
import type { Newer } from './newer.js';
import { Difference } from './newer.js';
import { Quarantine } from './quarantine.js';
import { relocate } from './relocate.js';
import type { Suspect } from './reused_blocks.js';
import { BlockCheck } from './reused_blocks.js';
import type { AdoptedTree } from './roll_forward.js';
import { rollForward } from './roll_forward.js';
import { checkSuccession, hasSameOrigin, succeedAsAdopted, tenureWithoutOriginal }
  from './succession.js';

/** Files whose records are searched in one pass over the catalogue. */
const SEARCH_FILES = 100_000;
const EXAMPLE_CONTAINERS = 100;

export interface Adopted {
  status: 0 | 1;
  /** Null if the volume owned the archive already. */
  chain: Chain | null;
  /** How many parts, ledgers and records the volume lacked. */
  parts: number;
  containers: number;
  records: number;
  missingCopies: number;
  withoutData: number;
  /** How many files have gone to the quarantine. */
  quarantined: number;
  /** Null if that was not asked for, or there was nothing to roll forward to. */
  rolledForward: { chain: Chain; report: Report } | null;
  /** The histories that other volumes wrote beside this volume's own. */
  diverged: Branch[];
  /** Whether `chain` has changes that a roll-forward applies. */
  isBehind: boolean;
}

export interface AdoptOptions {
  allowGaps?: boolean;
  /** Ignore the lease of another volume. */
  force?: boolean;
  /** The root of the volume. Without it, only the manager's state is restored. */
  root?: TreeDirectory;
  rollForward?: boolean;
  /** Called for each difference between the volume and the adopted catalogue. */
  onNewer?(newer: Newer): void;
  /** Called for each file whose blocks may have been reused. */
  onSuspect?(suspect: Suspect): void;
  /** Called for each offline file without data on a reachable target. */
  onLoss(ino: bigint, reason: string): Promise<void> | void;
}

/**
 * Gives a volume that has lost its id and policy those of the archive in `recovery`.
 * @throws EINVAL unless the catalogue describes this volume
 */
export async function restoreIdentity(recovery: Recovery, volume: Volume, policyText: string):
Promise<void> {
  const { store } = recovery;
  const ids: bigint[] = [];
  for await (const id of referencedContainers(volume)) {
    if (ids.push(id) === EXAMPLE_CONTAINERS) break;
  }
  // Adopting an unrelated volume would delete all containers after `keep`.
  if ((await findLedgers(store, ids, recovery.search)).found.size === 0) {
    await using snapshot = await recovery.load();
    await using root = await volume.open(ROOT_INO);
    if (snapshot.root?.crtime !== (await root?.stat())?.crtimeNs) {
      throw errnoError('EINVAL', 'the archive of this policy belongs to another volume: use '
        + "'scoutfs archive rebuild -p NEW-MOUNT POLICY' on an empty volume, or "
        + "'scoutfs archive restore --policy POLICY --to DIR PATH'");
    }
  }
  await using state = await State.create(volume);
  await state.initialize({ id: store.archive, created: store.parts[0]?.timeMs ?? 0 },
    permitWithoutChange(policyText), null, recovery.recoveredRevision);
}

/** The containers that files refer to or that a target has, and the targets that were listed. */
async function knownContainers(ctx: Context, recovery: Recovery):
Promise<{ ids: U64Set; listed: Set<string> }> {
  const found = { ids: new U64Set(), listed: new Set<string>() };
  for await (const id of referencedContainers(ctx.volume)) found.ids.add(id);
  for (const target of recovery.store.reachable) {
    try {
      for await (const { key } of target.list('c/')) {
        const id = containerOfKey(key);
        if (id !== null) found.ids.add(id);
      }
      found.listed.add(target.name);
    } catch (e) {
      if (failureOf(e) === null) throw e;
    }
  }
  return found;
}

/** Why an offline file cannot be staged from these targets; null if it can, or is not offline. */
async function whyNoData(ctx: Context, file: Inode, targets: ReadonlySet<string>,
  ledgers: LedgerCache): Promise<string | null> {
  if (file.posix.type !== 'file') return null;
  const stat = await file.stat();
  if (stat.offlineBlocks === 0) return null;
  const names = await file.hiddenXattrNames();
  const record = recordFor(await readRecords(file, names), stat);
  if (record === null) return UNRECORDED;
  await setReferences(file, [record], names);
  for (const segment of record.segments) {
    const copies = (await ledgers.get(segment.container))?.copies ?? [];
    // A repack since the dump has dropped the file, and only the replaced objects still have it.
    const holding = copies.filter((c) => isReadable(c) && holds(c, segment));
    if (holding.length > 0 && !holding.some(countsForPolicy)) {
      await requestRepair(ctx, segment.container, holding.map((c) => c.target));
    }
    const whyLocked = await Promise.all(holding.filter((c) => targets.has(c.target))
      .map((c) => checkKeyFor(ctx.targets.get(c.target), c)
        .then(() => null, (e: unknown) => asScoutfsError(e).message)));
    if (whyLocked.includes(null)) continue;
    return whyLocked[0] ?? `no reachable target has a good copy of container ${segment.container}`;
  }
  return null;
}

/** Whether a file should have a record. That of an online file is its only checksum. */
async function lacksRecord(ctx: Context, file: Inode): Promise<boolean> {
  if (file.posix.type !== 'file') return false;
  const stat = await file.stat();
  if (recordFor(await readRecords(file), stat) !== null) return false;
  return stat.offlineBlocks > 0 ||
    (stat.onlineBlocks > 0 && (await inspect(ctx, file))?.placement.copies[0] !== undefined);
}

/** Restores lost records and, unless `o` is null, reports the files without data. */
async function checkFiles(ctx: Context, recovery: Recovery, targets: ReadonlySet<string>,
  o: AdoptOptions | null): Promise<Pick<Adopted, 'records' | 'withoutData'>> {
  const counts = { records: 0, withoutData: 0 };
  const [ledgers, batch] = [new LedgerCache(ctx), new InodeBatch(ctx)];
  const lose = async (ino: bigint, reason: string): Promise<void> => {
    counts.withoutData++;
    if (o === null) return;
    await o.onLoss(ino, reason);
    await markFailed(ctx, ino, 'stage', errnoError('ENODATA', reason), { isLogged: true });
  };
  const positions = ctx.volume.inodes(START, await ctx.state.settle(ctx.clock));
  async function* doubtful(): AsyncGenerator<{ ino: bigint; isUnrecorded: boolean }> {
    let done = 0;
    const checks = mapAhead(positions, batch.parallel, async ({ ino }) => ({ ino,
      why: await batch.use(ino, async (file) =>
        (await lacksRecord(ctx, file) ? UNRECORDED : whyNoData(ctx, file, targets, ledgers))),
    }));
    for await (const { ino, why } of checks) {
      recovery.progress.count('inodes', ++done);
      if (why !== null) yield { ino, isUnrecorded: why === UNRECORDED };
    }
  }
  for await (const files of inBatches(doubtful(), SEARCH_FILES)) {
    await ctx.mender.restoreRecords(files.flatMap((f) => (f.isUnrecorded ? f.ino : [])));
    // A merge since the dump has moved the data of files that never changed.
    const moved = await relocate(ctx, files.map(({ ino }) => ino));
    const results = mapAhead(files, batch.parallel, ({ ino, isUnrecorded }) =>
      batch.use(ino, async (file) => ({ ino,
        isRestored: moved.has(ino) || (isUnrecorded && !await lacksRecord(ctx, file)),
        why: await whyNoData(ctx, file, targets, ledgers) })));
    for await (const result of results) {
      if (result === null) continue;
      if (result.isRestored) counts.records++;
      if (result.why !== null) await lose(result.ino, result.why);
    }
  }
  return counts;
}

/** The steps that concern the users' files. */
class TreeSteps {
  problems = 0;
  isBehind = false;
  readonly tree: AdoptedTree;
  private isListed = false;
  private isLoaded = false;

  constructor(private readonly ctx: Context, recovery: Recovery, root: TreeDirectory,
    private readonly o: AdoptOptions) {
    this.tree = { recovery, root, pins: new Pins(ctx), quarantine: new Quarantine(root),
      holdings: new Holdings(recovery, [(id) => readLedger(ctx.volume, id)]) };
  }

  /** @param newest null if the volume owns the archive */
  async beforeTakeOver(newest: Snapshot | null, { branches, successors }: Divergence):
  Promise<void> {
    const { ctx, o } = this;
    let mayShareBlocks = false;
    for (const branch of branches) if (await this.list(branch)) mayShareBlocks = true;
    // Any other catalogue lacks changes of this volume, which a roll-forward would undo.
    const isSuccessor = branches.length === 0 || successors.has(newest?.chain.head.id ?? '');
    const snapshot = isSuccessor ? newest : null;
    const { fork, isRolledBack } = await findFork(ctx, this.tree.recovery.store, newest);
    this.isLoaded = fork.isLoaded;
    // A run that was killed in `takeOver` or before its base has reset the volume's coverage.
    const stored = fork.coveredSeq === 0n ? await readAdopted(ctx) : null;
    if (stored !== null && stored.part === (snapshot?.chain.head.id ?? stored.part)) return;
    const { count } = snapshot === null ? { count: 0 } : await this.compare(snapshot, fork);
    this.isBehind = count > 0;
    if (isRolledBack && (isSuccessor || fork.isLoaded || mayShareBlocks)) {
      const errors = await new BlockCheck(this.tree, snapshot, fork, (suspect) => {
        const isPruned = o.rollForward === true && snapshot !== null;
        // Without a later part nothing shows that the volume has run on, as after any repair.
        if (suspect.outcome === 'unverified' && snapshot !== null) this.problems++;
        if (suspect.outcome === 'quarantined' && !isPruned) this.problems++;
        o.onSuspect?.(suspect);
      }).run();
      // After the next catalogue part, nothing would show that the check is still due.
      if (errors > 0 && o.allowGaps !== true) {
        throw errnoError('EIO', 'some files could not be checked for reused blocks: fix the cause '
          + 'or delete them, and run the command again, or continue with --allow-gaps');
      }
      this.problems += errors;
    }
    const earlier = isSuccessor ? null : await readAdopted(ctx);
    const isPostponed =
      earlier?.isLoaded === true && this.tree.recovery.store.find(earlier.part) !== undefined;
    // A dump can remember a catalogue that its original chose not to roll forward to.
    if ((newest === null || isPostponed) && !fork.isLoaded) return;
    await writeAdopted(ctx,
      snapshot === null || count === 0 ? null : { ...fork, part: snapshot.chain.head.id });
  }

  /** Writes the base without which the adopted volume could not be recovered, and rolls forward. */
  async afterTakeOver(adopted: Snapshot | null): Promise<Adopted['rolledForward']> {
    const { ctx, o, tree: { recovery } } = this;
    const stored = await readAdopted(ctx);
    // A dump that is newer than the last part can have copies that no part has.
    const isUnchanged = adopted === null && stored === null && !this.isLoaded;
    if (isUnchanged || !await this.writeCatalogue()) return null;
    if (stored === null || o.rollForward !== true) return null;
    await using loaded =
      adopted?.chain.head.id === stored.part ? null : await recovery.load(stored.part);
    const [snapshot, report] = [(loaded ?? adopted) as Snapshot, new Report(recovery.err)];
    await rollForward(this.tree, (await this.compare(snapshot, stored)).difference, report);
    this.problems += report.problemCount;
    if (await this.writeCatalogue() && recovery.status(report.problemCount) === 0) {
      await writeAdopted(ctx, null);
    }
    return { chain: snapshot.chain, report };
  }

  async replaceLostFiles(): Promise<void> {
    let replaced = 0;
    this.problems += await restoreLastArchived(this.tree, (suspect) => {
      replaced++;
      this.o.onSuspect?.(suspect);
    });
    if (replaced > 0) await this.writeCatalogue();
  }

  /** @returns false if a rebuild separates it from this volume, so that it had other blocks */
  private async list(branch: Branch): Promise<boolean> {
    const { ctx, o, tree: { recovery } } = this;
    await using snapshot = await recovery.load(branch.head.id).catch((e: unknown) => {
      const { code, message } = asScoutfsError(e);
      if (code !== 'NO_CATALOGUE') throw e;
      const text = `cannot list the files of another volume: ${message}`;
      if (o.allowGaps !== true) throw errnoError('EIO', `${text}; continue with --allow-gaps`);
      recovery.warn(text);
      return null;
    });
    if (snapshot === null) return true;
    for await (const newer of new Difference(ctx, snapshot, forkOfBranch(branch)).find()) {
      o.onNewer?.(newer);
    }
    return await hasSameOrigin(ctx.volume, snapshot);
  }

  private async compare(snapshot: Snapshot, fork: Fork):
  Promise<{ difference: Difference; count: number }> {
    const result = { difference: new Difference(this.ctx, snapshot, fork), count: 0 };
    const { recovery } = this.tree;
    if (fork.isUnscanned && !recovery.isPartial) {
      recovery.isPartial = true;
      recovery.warn('the catalogue is that of a rebuilt volume, and the first scan of this volume '
        + 'had not finished: files that the catalogue lacks are kept, even if they were deleted');
    }
    recovery.progress.print('comparing the volume with the catalogue');
    for await (const newer of result.difference.find()) {
      result.count++;
      if (!this.isListed) this.o.onNewer?.(newer);
    }
    this.isListed = true;
    return result;
  }

  private async writeCatalogue(): Promise<boolean> {
    const { ctx, tree: { recovery } } = this;
    recovery.progress.print('writing the catalogue');
    try {
      await recordOwner(ctx, 'leave');
      await ctx.state.settle(ctx.clock);
      await ctx.catalogue.write({ drain: true });
      await ctx.catalogue.writeDeferred(() => { ctx.stop.check(); });
      return true;
    } catch (e) {
      if (isFatal(e)) throw e;
      recovery.warn(`cannot write the catalogue: ${asScoutfsError(e).message}; run the same `
        + 'command again');
      this.problems++;
      return false;
    }
  }
}

/** @param recovery on the policy of `ctx` @throws before any change if it must not run */
export async function adoptArchive(ctx: Context, recovery: Recovery, o: AdoptOptions):
Promise<Adopted> {
  const { store, progress } = recovery;
  const deps = { ...recovery.deps(ctx.volume), processes: ctx.effects.processes };
  const before = await ctx.catalogue.ownership();
  if ((await ctx.catalogue.status()).rebuilding) throw errnoError('EBUSY', before.reason);
  if (!before.owned) await checkSuccession(deps, store, o.force === true ? 'anybody' : 'original');
  if (store.unreachable.length > 0 && o.allowGaps !== true) {
    throw errnoError('EAGAIN', 'an unreachable target may have the newest catalogue parts: make it '
      + 'available, or continue without it with --allow-gaps');
  }
  if (recovery.checkRevision(ctx.policyRevision)) recovery.mayBeStale = true;
  const waiting = before.owned ? null : await tenureWithoutOriginal(ctx.volume, store);
  const owned = before.owned || waiting !== null;
  await using snapshot = owned ? null : await recovery.load();
  let containers = snapshot === null ? 0
    : await importNewestLedgers(deps, store, snapshot, (n) => { progress.count('containers', n); });
  progress.print('checking the containers');
  const { ids, listed } = await knownContainers(ctx, recovery);
  const lost = await ctx.mender.restoreLedgers(ids);
  const left = [...lost.keys()].filter((id) => lost.get(id) !== 'restored');
  containers += lost.size - left.length + await recreateLedgers(recovery, ctx.volume, left);
  const missingCopies = await markMissingCopies(deps, store.reachable);
  // The search for the new marks sees only committed xattrs.
  if (missingCopies > 0) await ctx.volume.sync();
  containers += await recordForgottenCopies(recovery, ctx.volume);
  const counts = await checkFiles(ctx, recovery, listed, o.rollForward === true ? null : o);
  const steps = o.root && new TreeSteps(ctx, recovery, o.root, o);
  const divergence = await findDivergence(ctx.volume, store, recovery.warn);
  await steps?.beforeTakeOver(snapshot, divergence);
  if (waiting !== null) await writeTenure(ctx.volume, waiting);
  const parts = owned ? 0 : await succeedAsAdopted(deps, store);
  const rolledForward = await steps?.afterTakeOver(snapshot) ?? null;
  // A roll-forward replaces or removes the files whose copies have expired since the dump.
  if (o.rollForward === true && counts.withoutData > 0) {
    await steps?.replaceLostFiles();
    counts.withoutData = (await checkFiles(ctx, recovery, listed, o)).withoutData;
  }
  await ctx.volume.sync();
  if (store.unreachable.length > 0) recovery.mayBeStale = true;
  const problems = counts.withoutData + divergence.branches.length + (steps?.problems ?? 0);
  return { status: recovery.status(problems), parts, containers,
    diverged: divergence.branches, isBehind: steps?.isBehind ?? false,
    chain: snapshot?.chain ?? null, missingCopies, ...counts, rolledForward,
    quarantined: steps?.tree.quarantine.count ?? 0 };
}
