/**
 * Rebuilds or updates the index from the cartridges.
 *
 * Invariants
 *   - a scan can be repeated, or done one cartridge at a time
 *   - it drops only objects that lie beyond the end of data of their cartridge
 *   - it writes only cached objects whose record is bad. No other read checks those records.
 *   - of several copies of a record, the newest intact one is used, whatever the order of reading
 *   - a new index is unusable until its first scan has ended
 *   - a cartridge that a journal names stays in the index as unscanned until it has been read
 */
import * as fs from 'node:fs';
import { TapeError } from '../env/tape.js';
import { appendCached } from './append.js';
import type { TapeConfig } from './config.js';
import type { TapeContext } from './context.js';
import { CartridgeBusy, Failure, Stranded, isFailure, isTapeError } from './errors.js';
import type { VolumeLabel } from './format.js';
import { isCached, isName, roleOf } from './format.js';
import type { Library } from './library.js';
import { identityText, withLibrary } from './library.js';
import { barcodesOf, inventoryOf, isCleaning, withInventory } from './loader.js';
import type { Cartridge, Entry, State } from './object_index.js';
import { HAD_READ_ERRORS, isNewer, newCartridge, sparesOf } from './object_index.js';
import { Walk, readData } from './records.js';
import { Spool } from './spool.js';

/** Failures to get past one place, after which the rest of a cartridge is given up. */
const ATTEMPTS_MAX = 3;

export interface ScanResult {
  scanned: string[];
  /** Blank and foreign cartridges. */
  ignored: { cartridge: string; reason: string }[];
  /** Cartridges of this pool, or possibly so, that were not read completely. */
  problems: { cartridge: string; reason: string }[];
}

export function mayLoad(config: TapeConfig, barcode: string): boolean {
  return isName(barcode) && !isCleaning(barcode) &&
    config.barcodes.some((prefix) => barcode.startsWith(prefix));
}

class Scan {
  readonly result: ScanResult = { scanned: [], ignored: [], problems: [] };
  /** By cartridge id: `Walk.intact`, and the last file if the cartridge was overwritten. */
  private readonly intact = new Map<string, Set<number>>();
  private readonly ends = new Map<string, number>();
  private journal: Walk['journal'] = null;
  /** An older journal would bring back cartridges that have been forgotten since. */
  private readonly journalSequenceMin: number;

  constructor(private readonly library: Library, private readonly state: State,
    private readonly names: readonly string[]) {
    const written = state.invalid !== null ? []
      : state.cartridges.filter((c) => c.journalled !== null);
    this.journalSequenceMin = Math.max(0, ...written.map((c) => c.sequence));
  }

  /** @param barcode null for the cartridge in a drive without a changer */
  async cartridge(barcode: string | null): Promise<void> {
    const { config } = this.library.ctx;
    let name = barcode ?? this.library.path;
    try {
      if (barcode !== null) await this.library.loadWhenFree(barcode);
      const found = await this.library.identify();
      if (typeof found !== 'string' && found.pool === config.pool &&
        (barcode ?? found.name) === found.name) {
        ({ name } = found);
        await this.read(found);
        return;
      }
      const isSuspect = found === 'unreadable' || this.known(name) !== undefined ||
        (typeof found !== 'string' && found.pool === config.pool);
      this.result[isSuspect ? 'problems' : 'ignored']
        .push({ cartridge: name, reason: identityText(found) });
    } catch (e) {
      if (!isTapeError(e, 'medium') && !isFailure(e, 'absent') && !isFailure(e, 'refused')) throw e;
      this.problem(name, `was not read: ${e.message}`);
    }
  }

  /** Adds the cartridges that only the newest journal knows, and reports those not read. */
  finish(expected: (cartridge: Cartridge) => boolean): void {
    const { state, journal, result } = this;
    const isCurrent = (journal?.sequence ?? 0) > this.journalSequenceMin;
    let usedIds: Set<string | null> | undefined;
    for (const { name, id, isFull } of journal?.cartridges ?? []) {
      if (isCurrent && this.known(name) === undefined) {
        // It may have been labelled again since, unless the index still has objects on it.
        usedIds ??= new Set(Array.from(this.library.ctx.index.entries(''), (e) => e.cartridge));
        state.cartridges.push(newCartridge(name, usedIds.has(id) ? id : null));
      }
      const known = this.known(name);
      if (known?.id === id && isFull) known.isFull = true;
    }
    const seen = new Set([...result.scanned, ...result.problems.map((p) => p.cartridge)]);
    for (const { name } of state.cartridges.filter((c) => !c.isScanned || expected(c))) {
      if (!seen.has(name)) {
        this.problem(name, 'was not read; insert it and scan again, or run scoutfs tape forget ' +
          `--force ${name} if it is lost`);
      }
    }
  }

  /** Drops destroyed objects, and replaces bad records from the cache. Needs a valid index. */
  async repair(): Promise<void> {
    const { library, library: { ctx: { index } }, state } = this;
    let mayWrite = true;
    const bad: Entry[] = [];
    const newer: Entry[] = [];
    const isDestroyed = (e: Entry): boolean => e.file >= (this.ends.get(e.cartridge) ?? Infinity);
    for (const entry of index.entries('')) {
      if (isCached(entry.key) ? this.intact.get(entry.cartridge)?.has(entry.file) === false
        : isDestroyed(entry)) bad.push(entry);
      else if (this.intact.has(entry.cartridge)) {
        newer.push(...sparesOf(entry).filter((spare) => isNewer(spare, entry)));
      }
    }
    await this.preferCopies(newer);
    for (const entry of bad) {
      const { key } = entry;
      try {
        if (isCached(key) && (!mayWrite || await appendCached(library, state, entry))) continue;
        if (isDestroyed(entry)) await index.giveUp(entry, state);
      } catch (e) {
        if (!(e instanceof Failure || e instanceof TapeError)) throw e;
        mayWrite = false;
        this.problem(state.cartridges.find((c) => c.id === entry.cartridge)?.name ?? '',
          `has a bad record of ${key}, which was not replaced: ${e.message}`);
      }
    }
  }

  /** Returns objects to the copies that a reclaim has made, if those are at hand and intact. */
  private async preferCopies(copies: Entry[]): Promise<void> {
    const { library, library: { ctx: { config, index, random } } } = this;
    if (library.changer === null) return;
    for (const [id, group] of Map.groupBy(copies, (copy) => copy.cartridge)) {
      const cartridge = this.state.cartridges.find((c) => c.id === id);
      if (cartridge?.problem !== null) continue;
      for (const copy of group.sort((a, b) => a.file - b.file)) {
        if (!isNewer(copy, index.entry(copy.key) ?? copy)) continue;
        const spool = Spool.anonymous(config.spool, random);
        try {
          await library.loadWhenFree(cartridge.name);
          await readData(library, cartridge, copy, spool);
          await index.add(copy, null, true);
        } catch (e) {
          if (!(e instanceof Failure || e instanceof TapeError)) throw e;
          if (!isFailure(e, 'missing')) break;
        } finally {
          spool.close();
        }
      }
    }
  }

  private known(name: string): Cartridge | undefined {
    return this.state.cartridges.find((c) => c.name === name);
  }

  private problem(cartridge: string, reason: string): void {
    this.result.problems.push({ cartridge, reason });
  }

  private async read(volume: VolumeLabel): Promise<void> {
    const { index } = this.library.ctx;
    const cartridge = this.known(volume.name) ?? newCartridge(volume.name, null);
    if (!this.state.cartridges.includes(cartridge)) this.state.cartridges.push(cartridge);
    if ((cartridge.id ??= volume.cartridge) !== volume.cartridge) {
      cartridge.isScanned = false;
      cartridge.isRelabelled = true;
      index.save(this.state);
      this.problem(volume.name, 'is not the cartridge that the index has under this name; to ' +
        `replace that one, run scoutfs tape forget --force ${volume.name} and scan again`);
      return;
    }
    delete cartridge.isRelabelled;
    this.state.pool ??= volume.pool;
    // A scan skips most data, so it cannot disprove read errors.
    const before = cartridge.lastLabel > 0 ? cartridge : index.forgotten(volume.name);
    const staysReadOnly = before?.id === cartridge.id && before.problem === HAD_READ_ERRORS &&
      !this.names.includes(volume.name);
    index.save(this.state);
    const walk = new Walk(this.library, cartridge);
    try {
      cartridge.problem = await this.walkAll(walk, cartridge, volume);
    } finally {
      walk.close();
    }
    if (cartridge.problem !== null) this.problem(volume.name, cartridge.problem);
    else if (staysReadOnly) cartridge.problem = HAD_READ_ERRORS;
    this.intact.set(volume.cartridge, walk.intact);
    cartridge.isScanned = true;
    cartridge.writeErrors = 0;
    cartridge.sequence = Math.max(cartridge.sequence, walk.sequence);
    index.save(this.state);
    index.clearWaiting(volume.name);
    if ((walk.journal?.sequence ?? 0) > (this.journal?.sequence ?? 0)) this.journal = walk.journal;
    this.result.scanned.push(volume.name);
    for (const what of walk.corrupt) this.problem(volume.name, `has a corrupt object: ${what}`);
  }

  /** Continues after unreadable files. @returns what is wrong with the cartridge */
  private async walkAll(walk: Walk, cartridge: Cartridge, volume: VolumeLabel):
  Promise<string | null> {
    const bad: number[] = [];
    let [attempts, stuckAt, isProven] = [0, 0, false];
    for (let next = 0; ;) {
      let isPositioned = false;
      // Outside the `try`: a drive that fails here proves nothing about the cartridge.
      if (next > 0) await this.library.verify(cartridge);
      if (attempts === ATTEMPTS_MAX) return `is unreadable from file ${stuckAt} on`;
      try {
        walk.file = next;
        if (next > 0) await (await this.library.drive()).spaceFiles(next);
        isPositioned = true;
        const end = await (next === 0 ? walk.after(volume) : walk.from(next));
        if (end.file >= cartridge.lastLabel) break;
        this.ends.set(volume.cartridge, end.file);
        return `was overwritten, and ends in file ${end.file}`;
      } catch (e) {
        if (isTapeError(e, 'end-of-data')) break;
        if (!isTapeError(e, 'medium') && !isTapeError(e, 'device')) throw e;
        if (e.fault === 'drive') throw e;
        // The driver reports a failure to space over a bad place as an error of the device.
        if (!isPositioned || e.kind === 'device') {
          next = Math.max(1, walk.file);
          [attempts, stuckAt] = [next === stuckAt ? attempts + 1 : 1, next];
          continue;
        }
        bad.push(walk.file);
        isProven ||= e.fault === 'cartridge' || roleOf(walk.file) !== 'data';
        next = walk.file + 1;
        const { header } = walk;
        if (roleOf(walk.file) === 'trailer' && header !== null) await walk.salvage(header);
        walk.header = null;
      }
    }
    const problem = `has unreadable files: ${bad.slice(0, 10).join(', ')}`;
    if (isProven) return problem;
    // A drive that reads labels can still fail on data, so the cartridge stays writable.
    if (bad.length > 0) this.problem(volume.name, problem);
    return null;
  }
}

/** Scans the named cartridges, or all that are at hand. Does not save the final state. */
export async function scanInto(library: Library, state: State, names: readonly string[]):
Promise<Scan> {
  const { config } = library.ctx;
  const run = new Scan(library, state, names);
  if (library.changer === null) {
    if (!await library.hasMedium()) {
      throw new TapeError('no-medium', `${library.path} is empty; insert a cartridge`);
    }
    await run.cartridge(null);
    run.finish((c) => names.includes(c.name));
    return run;
  }
  const inventory = await inventoryOf(library.ctx, library.changer);
  const present = barcodesOf(library.ctx, inventory).filter((barcode) =>
    mayLoad(config, barcode) || state.cartridges.some((c) => c.name === barcode));
  // Only a scan of everything can make an index valid.
  const isPartial = names.length > 0 && state.invalid === null;
  for (const barcode of new Set(isPartial ? names : [...present, ...names])) {
    await run.cartridge(barcode);
  }
  run.finish(() => !isPartial);
  return run;
}

/**
 * Takes a drive and the whole pool, with the index directory created if necessary.
 * @param cartridge is loaded first, so that the other drives continue while it calibrates
 */
export function withAnyIndex<T>(ctx: TapeContext, purpose: string,
  action: (library: Library, state: State) => Promise<T>, cartridge?: string): Promise<T> {
  fs.mkdirSync(ctx.config.index, { recursive: true, mode: 0o700 });
  return withLibrary(ctx, purpose, async (library) => {
    try {
      if (cartridge !== undefined) await library.load(cartridge);
    } catch (e) {
      if (!(e instanceof CartridgeBusy || e instanceof Stranded)) throw e;
    }
    await library.takePool();
    const state = ctx.index.find() ?? ctx.index.create();
    if (state.cartridges.length === 0) state.pool = ctx.config.pool;
    return action(library, state);
  }, cartridge);
}

/** The marks of `export` are lost with the index. @returns the cartridges that get them again */
async function markMailSlots({ ctx, changer }: Library, state: State, names: readonly string[]):
Promise<string[]> {
  if (changer === null || state.invalid === null) return [];
  return withInventory(ctx, changer, ({ slots }) => {
    const found = slots.filter((s) => s.isMailSlot).flatMap((s) => s.barcode ?? [])
      .filter((name) => mayLoad(ctx.config, name) && !names.includes(name) &&
        !state.cartridges.some((c) => c.name === name));
    for (const name of found) ctx.index.noteExported(name);
    return found;
  });
}

export function scan(ctx: TapeContext, names: readonly string[]): Promise<ScanResult> {
  return withAnyIndex(ctx, 'scan', async (library, state) => {
    const outside = await markMailSlots(library, state, names);
    const run = await scanInto(library, state, names);
    const { result } = run;
    result.problems = result.problems.filter((p) => !outside.includes(p.cartridge));
    for (const cartridge of outside) {
      result.problems.push({ cartridge, reason: 'is in a mail slot; import it and scan again, or ' +
        `run scoutfs tape forget --force ${cartridge} if it is retired or blank` });
    }
    if (state.cartridges.length === 0) {
      const [first] = [...result.problems, ...result.ignored];
      throw new Failure('down', `found no cartridge of pool ${ctx.config.pool}${first === undefined
        ? '' : ` (${first.cartridge} ${first.reason})`}; insert one, or run ` +
        'scoutfs tape label CARTRIDGE');
    }
    if (state.invalid !== null) {
      // No journal may name a cartridge that was not identified, yet it can hold any object.
      for (const { cartridge: name } of result.problems) {
        if (library.changer !== null && !state.cartridges.some((c) => c.name === name)) {
          state.cartridges.push(newCartridge(name, null));
        }
      }
      // A stale index may also lack records on the cartridges that were not at hand.
      for (const cartridge of state.cartridges) {
        if (cartridge.isFull || result.scanned.includes(cartridge.name)) continue;
        if (cartridge.isScanned && !result.problems.some((p) => p.cartridge === cartridge.name)) {
          result.problems.push({ cartridge: cartridge.name, reason: 'was not read; scan it too' });
        }
        cartridge.isScanned = false;
      }
    }
    state.invalid = null;
    ctx.index.save(state);
    await run.repair();
    return result;
  });
}
