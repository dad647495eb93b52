/**
 * Adds cartridges to the pool, and drops them from it.
 *
 * Invariants
 *   - without `force`, a label goes only to the end of data of a cartridge that reads as blank
 *   - `force` erases no cartridge of the index that may hold the only data of a live object
 *   - `force` erases no readable record of this pool that the index has never seen
 *   - a cartridge is marked as being removed before it is erased; the next write finishes that
 *   - labelling never turns a lost index into an empty one: it scans first
 *   - cached objects, such as the marker and the catalogue, survive the cartridge that held them
 */
import * as fs from 'node:fs';
import { counted } from '../util/text.js';
import { appendCached, findEnd } from './append.js';
import type { TapeContext } from './context.js';
import { Failure, NoCartridge } from './errors.js';
import type { VolumeLabel } from './format.js';
import { encodeLabel } from './format.js';
import type { Library } from './library.js';
import { identityText, withLibrary } from './library.js';
import type { Cartridge, Entry, State } from './object_index.js';
import { BEING_ERASED, BEING_REMOVED, RUN_SCAN, isNewer, newCartridge } from './object_index.js';
import { hasLaterRecords } from './records.js';
import { mayLoad, scanInto, withAnyIndex } from './scan.js';

function isNew(state: State): boolean {
  return state.invalid !== null && state.cartridges.length === 0;
}

export function liveOn(ctx: TapeContext, cartridge: Cartridge): Entry[] {
  // The whole index need not fit in memory.
  const live = [];
  for (const entry of ctx.index.entries('')) if (entry.cartridge === cartridge.id) live.push(entry);
  return live;
}

function hasCache(ctx: TapeContext, entry: Entry): boolean {
  const fd = ctx.index.openCached(entry);
  if (fd !== null) fs.closeSync(fd);
  return fd !== null;
}

/**
 * Drops a cartridge from the index. Its cached objects are written to another cartridge.
 * @returns the keys of the objects that are lost
 */
async function drop(library: Library, state: State, cartridge: Cartridge): Promise<string[]> {
  const { index } = library.ctx;
  const cached: Entry[] = [];
  const uncached: Entry[] = [];
  for (const entry of liveOn(library.ctx, cartridge)) {
    (hasCache(library.ctx, entry) ? cached : uncached).push(entry);
  }
  if (cartridge.problem !== BEING_REMOVED) index.noteForgotten(cartridge);
  cartridge.problem = BEING_REMOVED;
  index.save(state);
  const lost = [];
  for (const entry of uncached) if (!await index.giveUp(entry, state)) lost.push(entry.key);
  if (lost.length < uncached.length) {
    library.ctx.notify(`switched ${counted(uncached.length - lost.length, 'object')} to copies ` +
      `on other cartridges; run scoutfs archive verify before you erase ${cartridge.name}`);
  }
  for (const entry of cached) {
    // A deletion does not wait for the drive, and removes the cached data too.
    if (await appendCached(library, state, entry) || !index.isLive(entry)) continue;
    throw new Failure('down', `the cache has lost ${entry.key}; ${RUN_SCAN}`);
  }
  state.cartridges = state.cartridges.filter((c) => c !== cartridge);
  // The records under the new label are still unknown.
  if (cartridge.isRelabelled === true) state.cartridges.push(newCartridge(cartridge.name, null));
  index.save(state);
  index.clearWaiting(cartridge.name);
  return lost;
}

/** Completes an interrupted `label` or `forget`, whose cached objects may be on no cartridge. */
export async function finishRemovals(library: Library, state: State): Promise<number> {
  let lost = 0;
  for (const cartridge of state.cartridges.filter((c) => c.problem === BEING_REMOVED)) {
    lost += (await drop(library, state, cartridge)).length;
  }
  return lost;
}

/** Why a cartridge may hold objects that the index does not know, or null. */
function doubtOf({ isScanned, problem }: Cartridge): string | null {
  if (problem === BEING_REMOVED) return null;
  return isScanned ? problem : 'has not been scanned';
}

/** The original of a moved object is usually on a cartridge that is about to be retired. */
function movedCopyText(ctx: TapeContext, { id }: Cartridge): string | null {
  for (const entry of ctx.index.entries('c/')) {
    if (entry.spares?.some((spare) => spare.cartridge === id && isNewer(spare, entry)) === true) {
      return `holds the newest copy of ${entry.key}`;
    }
  }
  return null;
}

/** @throws unless the loaded cartridge shows that erasing it loses nothing */
async function checkErasing(library: Library, cartridge: Cartridge): Promise<void> {
  // A stale index does not know the last records.
  if (cartridge.isScanned) await findEnd(library, cartridge);
  const lost = liveOn(library.ctx, cartridge).filter((entry) => !hasCache(library.ctx, entry));
  const why = lost[0] === undefined ? doubtOf(cartridge) ?? movedCopyText(library.ctx, cartridge)
    : `holds ${lost.length} live object${lost.length === 1 ? '' : 's'}, such as ${lost[0].key}`;
  if (why === null) return;
  if (!cartridge.isScanned) {
    throw new Failure('refused', `cartridge ${cartridge.name} ${why}; ${RUN_SCAN} first`);
  }
  throw new Failure('refused', `cartridge ${cartridge.name} ${why}; to give up its contents, run ` +
    `scoutfs tape forget --force ${cartridge.name} first`);
}

/** For a cartridge of this pool that is not in the index. @throws if it has unknown records */
async function checkForgotten(library: Library, { name, cartridge: id }: VolumeLabel):
Promise<void> {
  const old = library.ctx.index.forgotten(name);
  const hasMore = await hasLaterRecords(library, old?.id === id ? old : newCartridge(name, id));
  // Read errors are expected on a retired cartridge, and after a torn label.
  const isGivenUp = old?.id === id || old?.problem === BEING_ERASED;
  if (hasMore === false || (hasMore === null && isGivenUp)) return;
  throw new Failure('refused', `cartridge ${name} ${hasMore === null ? 'may hold' : 'holds'} ` +
    `records of this pool that the index has never seen; ${RUN_SCAN} first`);
}

/** @returns the cartridge of the index that is about to be erased */
async function checkLabelling(library: Library, state: State, name: string, force: boolean):
Promise<Cartridge | undefined> {
  await library.loadWhenFree(name);
  const found = await library.identify();
  const old = typeof found === 'string' ? undefined : state.cartridges.find((c) => (c.id === null
    ? c.name === found.name && found.pool === library.ctx.config.pool : c.id === found.cartridge));
  if (found !== 'blank' && !force) {
    const live = old?.isScanned === true
      ? ` (live objects: ${liveOn(library.ctx, old).length})` : '';
    throw new Failure('refused', `cartridge ${name} ${identityText(found)}${live}; --force ` +
      'erases it');
  }
  if (state.cartridges.some((c) => c.name === name && c !== old && c.problem !== BEING_REMOVED)) {
    throw new Failure('refused', `the index has another cartridge named ${name}; ${RUN_SCAN}, ` +
      `or scoutfs tape forget --force ${name} if that one is lost`);
  }
  if ((await (await library.drive()).status()).isWriteProtected) {
    throw new Failure('refused', `cartridge ${name} is write-protected; reset its switch`);
  }
  if (old !== undefined) {
    await checkErasing(library, old);
    delete old.isRelabelled;
  } else if (typeof found !== 'string' && found.pool === library.ctx.config.pool) {
    await checkForgotten(library, found);
  }
  return old;
}

/** Moves the cached objects off the loaded cartridge, if another one takes them. */
async function evacuate(library: Library, state: State, cartridge: Cartridge, name: string):
Promise<number> {
  const lost = await drop(library, state, cartridge).catch((e: unknown) => {
    if (!(e instanceof NoCartridge)) throw e;
    return [];
  });
  await library.loadWhenFree(name);
  await library.verify(cartridge);
  return lost.length;
}

/** Labels the loaded cartridge, and reads the label back. @returns it, for the index */
export async function writeLabel(library: Library, name: string, force: boolean):
Promise<Cartridge> {
  const { config, random } = library.ctx;
  const drive = await library.drive();
  const id = Buffer.from(random.bytes(16)).toString('hex');
  await drive.rewind();
  // If the drive was wrong about a blank cartridge, this preserves the data.
  if (!force) await drive.seekEndOfData();
  await drive.write(
    encodeLabel({ type: 'volume', cartridge: id, file: 0, name, pool: config.pool }));
  await drive.writeFileMark(true);
  const cartridge = { ...newCartridge(name, id), isScanned: true };
  await library.verify(cartridge);
  return cartridge;
}

/** @returns the number of live objects that were erased */
export function label(ctx: TapeContext, name: string, force: boolean): Promise<number> {
  const { config, index } = ctx;
  if (config.changer !== null && !mayLoad(config, name)) {
    throw new Failure('refused', `${name} is a cleaning cartridge, or does not match barcodes in ` +
      'the configuration');
  }
  index.checkPool();
  return withAnyIndex(ctx, `label ${name}`, async (library, state) => {
    if (isNew(state)) {
      await library.loadWhenFree(name);
      await scanInto(library, state, []);
      if (state.cartridges.length > 0) {
        throw new Failure('down', `the index in ${index.dir} is missing, but pool ${
          config.pool} has cartridges; ${RUN_SCAN} first`);
      }
    } else {
      index.load();
    }
    const old = await checkLabelling(library, state, name, force);
    const lost = old === undefined ? 0 : await evacuate(library, state, old, name);
    const cartridge = await writeLabel(library, name, force);
    // A name stays unique even if the rest fails.
    for (const c of state.cartridges.filter((each) => each === old || each.name === name)) {
      c.name = `erased-${c.id?.slice(0, 8) ?? ''}`;
      delete c.isRelabelled;
    }
    state.cartridges.push(cartridge);
    state.invalid = null;
    index.save(state);
    return lost + await finishRemovals(library, state);
  }, name);
}

/** @returns the keys of the live objects that are lost */
export function forget(ctx: TapeContext, name: string, force: boolean): Promise<string[]> {
  ctx.index.load();
  return withLibrary(ctx, `forget ${name}`, async (library) => {
    await library.takePool();
    const state = ctx.index.load();
    const cartridge = state.cartridges.find((c) => c.name === name);
    if (cartridge === undefined) {
      throw new Failure('refused', `the index has no cartridge ${name}; see scoutfs tape status`);
    }
    const live = liveOn(ctx, cartridge).length;
    const isScanned = cartridge.isScanned || cartridge.isRelabelled === true;
    const why = live > 0 ? `has live objects (${live})` : doubtOf({ ...cartridge, isScanned });
    if (!force && why !== null) {
      throw new Failure('refused', `cartridge ${name} ${why}; --force gives up what is on it`);
    }
    return drop(library, state, cartridge).catch((e: unknown) => {
      if (!(e instanceof Failure)) throw e;
      throw new Failure(e.kind, `gave up the containers on ${name}, but its cached objects are ` +
        `not on another cartridge yet: ${e.message}`);
    });
  });
}
