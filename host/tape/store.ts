/**
 * The verbs of the command-target protocol (docs/reference/policy.md).
 *
 * Invariants
 *   - `list`, `locate`, `delete` and reads of cached objects never wait for the drive
 *   - a container without a range is always read from the tape
 *   - a range is served from a spool of the whole object, which is kept for the next process, so
 *     ranges in any order within an object move the tape once
 *   - a range fails with `missing` only after this process has failed to read it from the tape
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Range } from '../archiver.js';
import { append, findEnd, writable } from './append.js';
import { finishRemovals } from './cartridges.js';
import { BadBlocks, Failure, isFailure } from './errors.js';
import { ifPresent } from './files.js';
import { isCached } from './format.js';
import type { Library, TapeContext } from './library.js';
import { withLibrary } from './library.js';
import type { Cartridge, Entry, State } from './object_index.js';
import { RUN_SCAN } from './object_index.js';
import { readData } from './records.js';
import { Spool, blocksOf, openCopy } from './spool.js';

const RECALLS_KEPT = 2;
/** With a number, the file holds that many bytes from the start of the object, then its end. */
const RECALL_NAME = /^recall-([0-9a-f]{64})(?:-(\d+))?$/;
const NAMES_MAX = 5;

/** @throws unless every known cartridge has been scanned, since any key may be on the others */
function checkComplete(state: State, kind: 'absent' | 'down'): void {
  const names = state.cartridges.filter((c) => !c.isScanned).map((c) => c.name);
  if (names.length === 0) return;
  throw new Failure(kind, `the index lacks cartridge ${names.slice(0, NAMES_MAX).join(', ')}${
    names.length > NAMES_MAX ? ' and others' : ''}; insert it and ${RUN_SCAN}, or run scoutfs ` +
    'tape forget if it is lost');
}

function cartridgeOf(state: State, entry: Entry): Cartridge {
  const cartridge = state.cartridges.find((c) => c.id === entry.cartridge);
  if (cartridge !== undefined) return cartridge;
  throw new Failure('down', `the index lacks the cartridge of ${entry.key}; ${RUN_SCAN}`);
}

/** @param confirm throws if the end of `input` may not be the end of the object */
export async function put(ctx: TapeContext, key: string, input: AsyncIterable<Uint8Array>,
  confirm: () => void): Promise<void> {
  ctx.index.load();
  const spool = Spool.anonymous(ctx.config.spool, ctx.random);
  try {
    for await (const chunk of input) spool.append(chunk);
    confirm();
    await withLibrary(ctx, `put ${key}`, async (library) => {
      const state = ctx.index.load();
      await finishRemovals(library, state);
      await append(library, state,
        { key, size: spool.size, sha256: spool.sha256(), blocks: () => spool.blocks(), confirm });
    });
  } finally {
    spool.close();
  }
}

/** Runs an action on a cartridge, and records for `status` whether a reader waits for it. */
async function onCartridge(library: Library, { name }: Cartridge, key: string,
  action: () => Promise<unknown>): Promise<void> {
  const { index } = library.ctx;
  try {
    await library.load(name);
    await action();
  } catch (e) {
    if (isFailure(e, 'absent')) index.noteWaiting(name, key);
    else index.clearWaiting(name);
    throw e;
  }
  index.clearWaiting(name);
}

/** Compares the index with the cartridges that would have received a later write. */
async function checkCurrent(library: Library, key: string): Promise<void> {
  const state = library.ctx.index.load();
  for (const cartridge of writable(state)) {
    const check = (): Promise<unknown> => findEnd(library, state, cartridge);
    if (cartridge.sequence > 0) {
      await onCartridge(library, cartridge, key, check);
      continue;
    }
    try {
      await library.load(cartridge.name);
      await check();
      return;
    } catch (e) {
      if (!isFailure(e, 'absent') && !isFailure(e, 'refused')) throw e;
    }
  }
}

async function lookUp(ctx: TapeContext, key: string): Promise<Entry> {
  const state = ctx.index.load();
  let entry = ctx.index.entry(key);
  if (entry === null && !ctx.index.isDeleted(key)) {
    checkComplete(state, 'absent');
    if (!isCached(key)) {
      await withLibrary(ctx, `get ${key}`, (library) => checkCurrent(library, key));
      entry = ctx.index.entry(key);
    }
  }
  if (entry === null) throw new Failure('missing', `${key} not found`);
  return entry;
}

function recallPath(ctx: TapeContext, entry: Entry): string {
  return join(ctx.config.spool, `recall-${entry.sha256}`);
}

/** An open file, and the offset of the requested bytes in it. */
interface Source {
  fd: number;
  offset: number;
}

/** Finds a range in what was salvaged from an object with bad blocks. */
function openSalvaged(dir: string, entry: Entry, { offset, length }: Range): Source | null {
  for (const name of ifPresent(() => fs.readdirSync(dir)) ?? []) {
    const [, sha256, head] = RECALL_NAME.exec(name) ?? [];
    if (sha256 !== entry.sha256 || head === undefined) continue;
    const fd = ifPresent(() => fs.openSync(join(dir, name), 'r'));
    if (fd === null) continue;
    const lostBytes = entry.size - fs.fstatSync(fd).size;
    if (offset + length <= Number(head)) return { fd, offset };
    if (offset >= Number(head) + lostBytes) return { fd, offset: offset - lostBytes };
    fs.closeSync(fd);
  }
  return null;
}

/** Makes room for one more recalled object. */
function evictRecalls(dir: string): void {
  const paths = (ifPresent(() => fs.readdirSync(dir)) ?? []).filter((n) => RECALL_NAME.test(n))
    .map((name) => join(dir, name))
    .map((path) => ({ path, ms: ifPresent(() => fs.statSync(path).mtimeMs) ?? 0 }))
    .sort((a, b) => b.ms - a.ms);
  for (const { path } of paths.slice(RECALLS_KEPT - 1)) fs.rmSync(path, { force: true });
}

/** Reads an object from the tape. @returns an open file with its data */
async function recall(library: Library, entry: Entry, keep: boolean): Promise<number> {
  const { ctx } = library;
  const dir = ctx.config.spool;
  const cartridge = cartridgeOf(ctx.index.load(), entry);
  const partial = `partial-${ctx.config.pool}`;
  const spool = keep ? Spool.named(dir, partial) : Spool.anonymous(dir, ctx.random);
  const keepAs = (suffix: string): void => {
    fs.fsyncSync(spool.fd);
    fs.renameSync(join(dir, partial), `${recallPath(ctx, entry)}${suffix}`);
  };
  try {
    await onCartridge(library, cartridge, entry.key, () => {
      if (keep) evictRecalls(dir);
      return readData(library, cartridge, entry, spool, keep).catch((e: unknown) => {
        if (e instanceof BadBlocks) keepAs(`-${e.headBytes}`);
        throw e;
      });
    });
    if (isCached(entry.key)) await ctx.index.add(entry, spool.blocks());
    if (keep) keepAs('');
    return spool.fd;
  } catch (e) {
    spool.close();
    fs.rmSync(join(dir, partial), { force: true });
    throw e;
  }
}

export async function* get(ctx: TapeContext, key: string, range: Range | null):
AsyncGenerator<Uint8Array> {
  const entry = await lookUp(ctx, key);
  const keep = range !== null && !isCached(key);
  const start = range?.offset ?? 0;
  const onDisk = (): Source | null => {
    const fd = isCached(key) ? ctx.index.openCached(entry)
      : keep ? openCopy(recallPath(ctx, entry), entry.size) : null;
    if (fd !== null) return { fd, offset: start };
    return keep ? openSalvaged(ctx.config.spool, entry, range) : null;
  };
  const fromTape = async (library: Library): Promise<Source> => {
    try {
      return { fd: await recall(library, entry, keep), offset: start };
    } catch (e) {
      const salvaged = e instanceof BadBlocks ? onDisk() : null;
      if (salvaged === null) throw e;
      return salvaged;
    }
  };
  const { fd, offset } = onDisk() ?? await withLibrary(ctx, `get ${key}`,
    async (library) => onDisk() ?? await fromTape(library));
  try {
    // The agent recognises a range past the end by the short output.
    yield* blocksOf(fd, offset, Math.min(range?.length ?? Infinity, entry.size - start));
  } finally {
    fs.closeSync(fd);
  }
}

/** Fails at the end if objects may be missing from the listing. */
export function* list(ctx: TapeContext, prefix: string): Generator<Entry> {
  const state = ctx.index.load();
  let isWholeKey = false;
  for (const entry of ctx.index.entries(prefix)) {
    isWholeKey ||= entry.key === prefix;
    yield entry;
  }
  // The index may have been removed during the listing.
  ctx.index.load();
  if (!isWholeKey) checkComplete(state, 'down');
}

export async function remove(ctx: TapeContext, key: string): Promise<void> {
  const state = ctx.index.load();
  if (ctx.index.entry(key) === null && !ctx.index.isDeleted(key)) checkComplete(state, 'down');
  await ctx.index.delete(key);
}

/** The cartridge and the file number of the data, as a string that sorts in tape order. */
export function locate(ctx: TapeContext, key: string): string {
  const state = ctx.index.load();
  const entry = ctx.index.entry(key);
  if (entry !== null) {
    return `${cartridgeOf(state, entry).name} ${String(entry.file).padStart(10, '0')}`;
  }
  if (!ctx.index.isDeleted(key)) checkComplete(state, 'down');
  throw new Failure('missing', `${key} not found`);
}
