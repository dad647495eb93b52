/**
 * Chooses mostly dead cartridges, evacuates them, and labels them again.
 *
 *   in use -> BEING_RECLAIMED -> BEING_ERASED -> empty, with a new id
 *
 * Invariants
 *   - a pool has one reclaim at a time. It never stops the other drives.
 *   - records are erased only by a process that has itself passed all of them, read their copies
 *     back, and proved the end of data before and after that
 *   - the newest journal omits a cartridge during its erasure, so `scan` does not miss a blank one
 *   - the whole index is read only without a drive, because that can take longer than `wait`
 *   - a cartridge with errors is evacuated, but not erased
 */
import { findEnd } from './append.js';
import { liveOn, writeLabel } from './cartridges.js';
import type { TapeContext } from './context.js';
import { requireDrives } from './drives.js';
import { Failure, NoCartridge, unlessTapeError } from './errors.js';
import { withLock } from './files.js';
import type { Library } from './library.js';
import { notInLibrary } from './loader.js';
import type { Cartridge } from './object_index.js';
import {
  BEING_ERASED, BEING_RECLAIMED, HAD_READ_ERRORS, RUN_SCAN, isInReclaim,
} from './object_index.js';
import type { Progress } from './reclaim/evacuation.js';
import { Evacuation, retireText } from './reclaim/evacuation.js';
import { Turns, cartridgeWithId, loadById } from './reclaim/turns.js';
import type { CartridgeStatus } from './status.js';
import { isAway, reclaimLockPath, status } from './status.js';

const THRESHOLD = 0.5;

export interface ReclaimOptions {
  /** If empty, the full cartridges and those of an interrupted reclaim. */
  names: readonly string[];
  /** The highest share of live bytes. */
  threshold: number | null;
  dryRun: boolean;
}

export interface Reclaimed extends Progress {
  name: string;
  /** `kept` is a failure. A dry run reports what it expects. */
  outcome: 'reclaimed' | 'kept' | 'skipped';
  freedBytes: number;
}

type Candidate = Cartridge & CartridgeStatus;

const messageOf = (e: unknown): string => (e instanceof Failure ? e : unlessTapeError(e)).message;
const mayErase = (c: Cartridge): boolean =>
  c.problem === null || c.problem === HAD_READ_ERRORS || isInReclaim(c);
const changed = (): Failure =>
  new Failure('refused', 'another command has changed it or its copies; repeat the reclaim');

/**
 * Whether the loaded cartridge holds only what an interrupted erasure leaves.
 * @throws refused if the drive finds neither a record nor the end of data
 */
async function isPartlyErased(library: Library, cartridge: Cartridge): Promise<boolean> {
  if (cartridge.problem !== BEING_ERASED) return false;
  const found = await library.identify();
  const isPlausible = typeof found === 'string'
    ? found === 'blank' || (found === 'unreadable' && library.changer !== null)
    : found.cartridge !== cartridge.id && found.name === cartridge.name &&
      found.pool === library.ctx.config.pool;
  if (!isPlausible) return false;
  // With a stale index, the cartridge may have been filled again.
  const drive = await library.drive();
  await drive.rewind();
  // Only a record adds a second file mark. A torn label and a bad header can give the same error.
  const error = await drive.spaceFiles(2).then(() => null, unlessTapeError);
  if (error === null) return false;
  if (error.fault === 'drive') throw error;
  if (error.kind === 'end-of-data') return true;
  throw new Failure('refused', 'its erasure was interrupted, and it may hold new records ' +
    `(${error.message}); if the index is from a backup, ${RUN_SCAN}, otherwise scoutfs tape ` +
    `forget --force ${cartridge.name} and scoutfs tape label --force ${cartridge.name}`);
}

/** The reclaim of one cartridge. */
class Reclaim {
  private readonly turns: Turns;
  /** The cartridge is closed and has its records, so a failure ends its reclaim. */
  private canCancel = false;
  /** The index had no object on the cartridge after it became BEING_ERASED. */
  private isEvacuated = false;
  private hasReadErrors: boolean;

  constructor(private readonly ctx: TapeContext, private source: Cartridge,
    private readonly result: Reclaimed) {
    this.turns = new Turns(ctx, source.name);
    this.hasReadErrors = source.problem === HAD_READ_ERRORS;
  }

  async run(excluded: readonly string[]): Promise<void> {
    try {
      this.isEvacuated =
        this.source.problem === BEING_ERASED && liveOn(this.ctx, this.source).length === 0;
      await this.withSource(async (library, cartridge) => {
        await this.close(library, cartridge, BEING_RECLAIMED);
        this.source = cartridge;
      });
      if (this.result.outcome === 'kept') await this.evacuateAndErase(excluded);
    } catch (e) {
      // A stale index ends the whole command.
      this.ctx.index.load();
      this.result.reasons.push(messageOf(e));
    }
    if (!this.canCancel) return;
    await this.setStage(this.hasReadErrors ? HAD_READ_ERRORS : null).catch(messageOf);
  }

  private async evacuateAndErase(excluded: readonly string[]): Promise<void> {
    const { ctx, result, source } = this;
    const evacuation = new Evacuation(ctx, this.turns, source, excluded, result);
    await evacuation.run().finally(() => { this.hasReadErrors ||= result.reasons.length > 0; });
    if (!isInReclaim(source)) {
      result.reasons.push(`it ${source.problem ?? ''}; ${RUN_SCAN} ${source.name}, or ${
        retireText(source)}`);
    }
    if (result.reasons.length > 0) return;
    await this.setStage(BEING_ERASED);
    this.isEvacuated = liveOn(ctx, source).length === 0;
    if (!this.isEvacuated) throw changed();
    // In a pool without any room, only the erased cartridge can take the deletions.
    const isJournalled = await evacuation.writeJournals().then(() => true, (e: unknown) => {
      if (e instanceof NoCartridge) return false;
      throw e;
    });
    await this.withSource(async (library, cartridge) => {
      await this.close(library, cartridge, BEING_ERASED);
      await library.verify(cartridge);
      if (!isInReclaim(cartridge) || cartridge.lastLabel !== source.lastLabel ||
        !evacuation.isComplete(library)) throw changed();
      await this.erase(library);
    });
    // After a failure they stay pending for the next write.
    if (!isJournalled) await evacuation.writeJournals().catch(messageOf);
  }

  /** Runs `action` with the cartridge loaded, or completes its erasure instead. */
  private withSource(action: (library: Library, cartridge: Cartridge) => Promise<void>):
  Promise<void> {
    return this.turns.run(this.source.name, async (library) => {
      const cartridge = await loadById(library, this.source.id);
      if ((await (await library.drive()).status()).isWriteProtected) {
        throw new Failure('refused', 'it is write-protected; reset its switch');
      }
      const mayBeErased = this.isEvacuated && !this.canCancel;
      if (mayBeErased && await isPartlyErased(library, cartridge)) await this.erase(library);
      else await action(library, cartridge);
      return true;
    });
  }

  /** Proves the end of data, and stops writes. A cartridge with errors keeps its `problem`. */
  private async close(library: Library, cartridge: Cartridge, stage: string): Promise<void> {
    if (cartridge.problem !== null && mayErase(cartridge)) {
      await library.verify(cartridge);
      cartridge.problem = null;
    }
    if (cartridge.problem === null) await findEnd(library, cartridge);
    cartridge.problem ??= stage;
    await this.ctx.index.saveCartridge(cartridge);
    this.canCancel = isInReclaim(cartridge);
    library.publish({ isFilling: false });
  }

  /** Runs as a job, because saving a cartridge needs a share of the pool. */
  private setStage(problem: string | null): Promise<void> {
    return this.turns.run(this.source.name, async () => {
      const cartridge = cartridgeWithId(this.ctx, this.source.id);
      if (!isInReclaim(cartridge)) throw changed();
      await this.ctx.index.saveCartridge({ ...cartridge, problem });
      return true;
    });
  }

  private async erase(library: Library): Promise<void> {
    const { ctx: { index }, result, source: { name, usedBytes } } = this;
    this.canCancel = false;
    await index.saveCartridge(await writeLabel(library, name, true));
    index.clearWaiting(name);
    result.outcome = 'reclaimed';
    result.freedBytes = Math.max(0, usedBytes - result.movedBytes);
  }
}

/** Why a reclaim cannot succeed, as far as that is known without a drive. */
function obstacleOf(ctx: TapeContext, c: Candidate, hasRoom: boolean): string | null {
  // An interrupted erasure can have written the new label.
  const isErased = c.isRelabelled === true && c.problem === BEING_ERASED;
  if (!c.isScanned && !isErased) return `it has not been scanned; ${RUN_SCAN} ${c.name}`;
  if (isAway(c.location)) return notInLibrary(ctx, c.name).message;
  if (c.liveObjects === 0) return null;
  if (ctx.config.changer === null) return 'it has live objects, and moving them needs a changer';
  return hasRoom ? null : 'no other cartridge has room; add one with scoutfs tape label CARTRIDGE';
}

/** The cartridges with the least live data come first, which makes room for the others. */
async function allCartridges(ctx: TapeContext): Promise<Candidate[]> {
  const shown = new Map((await status(ctx)).cartridges.map((c) => [c.name, c]));
  return ctx.index.load().cartridges.flatMap((cartridge) => {
    const figures = shown.get(cartridge.name);
    return figures === undefined ? [] : { ...figures, ...cartridge };
  }).sort((a, b) => a.liveBytes - b.liveBytes);
}

async function reclaimAll(ctx: TapeContext, { names, threshold, dryRun }: ReclaimOptions,
  report: (result: Reclaimed) => void): Promise<void> {
  const [all, isNamed] = [await allCartridges(ctx), names.length > 0];
  const unknown = names.find((name) => !all.some((c) => c.name === name));
  if (unknown !== undefined) {
    throw new Failure('refused', `the index has no cartridge ${unknown}; see scoutfs tape status`);
  }
  const isDue = (c: Candidate): boolean => isInReclaim(c) || (isNamed && threshold === null) ||
    c.liveBytes <= (threshold ?? THRESHOLD) * c.usedBytes;
  // An overflowed cartridge keeps an object that is too large from filling others.
  const listed = all.filter((c) => isNamed ? names.includes(c.name) : isInReclaim(c) ||
    (c.state === 'full' && mayErase(c) && c.overflowBytes === null && isDue(c)));
  const whySkipped = (c: Candidate): string | null => {
    if (c.state === 'empty') return 'it is empty';
    if (!isNamed && isAway(c.location)) return 'it is not in the library';
    return isDue(c) ? null : 'its share of live data is above the threshold';
  };
  const chosen = listed.filter((c) => whySkipped(c) === null);
  let hasRoom = all.some((c) =>
    ['empty', 'writable'].includes(c.state) && !isAway(c.location) && !chosen.includes(c));
  for (const c of listed) {
    const reason = whySkipped(c) ?? obstacleOf(ctx, c, hasRoom);
    const result: Reclaimed = { name: c.name, outcome: chosen.includes(c) ? 'kept' : 'skipped',
      movedObjects: 0, movedBytes: 0, freedBytes: 0, reasons: [] };
    if (reason !== null) {
      result.reasons.push(reason);
    } else if (!dryRun) {
      const later = chosen.slice(chosen.indexOf(c) + 1);
      await new Reclaim(ctx, c, result).run(later.map(({ name }) => name));
    } else if (c.problem !== null && !mayErase(c)) {
      result.reasons.push(`it ${c.problem}, so its objects would be moved without erasing it`);
    } else {
      Object.assign(result, { outcome: 'reclaimed', movedObjects: c.liveObjects,
        movedBytes: c.liveBytes, freedBytes: Math.max(0, c.usedBytes - c.liveBytes) });
    }
    hasRoom ||= result.outcome === 'reclaimed';
    report(result);
  }
}

/** @param report called after each cartridge */
export function reclaim(ctx: TapeContext, options: ReclaimOptions,
  report: (result: Reclaimed) => void): Promise<void> {
  const { clock, config, locks } = ctx;
  if (options.dryRun) return reclaimAll(ctx, options, report);
  ctx.index.load();
  ctx.index.checkPool();
  requireDrives(ctx);
  return withLock({ path: reclaimLockPath(ctx), resource: `pool ${config.pool}`, purpose: 'reclaim',
    clock, locks, waitMs: config.waitMs }, () => reclaimAll(ctx, options, report));
}
