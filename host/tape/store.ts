/**
 * The verbs of the command-target protocol (docs/reference/policy.md).
 *
 * Invariants
 *   - `locate`, `delete` and reads of cached objects never wait for the drive. `list` does so only
 *     for the key of an unknown container.
 *   - a container without a range is always read from the tape, and so is any object by `verify`
 *   - a range fails with `missing` only after a read from the tape has failed for this request
 */
import * as fs from 'node:fs';
import type { Range } from '../archiver.js';
import { absentCartridges } from './absence.js';
import { WRITE_ERRORS_MAX, writable } from './append.js';
import { finishRemovals } from './cartridges.js';
import { Client } from './client.js';
import type { TapeContext } from './context.js';
import { isSuspended, localDrives, mustUnloadWhenIdle, poolDrives } from './drives.js';
import { Failure, isFailure } from './errors.js';
import { isLocked } from './files.js';
import { isCached } from './format.js';
import { withLibrary } from './library.js';
import type { Cartridge, Entry, State } from './object_index.js';
import { BEING_REMOVED, RUN_SCAN, isSamePlace, relabelledText } from './object_index.js';
import { ownerPath } from './owner.js';
import type { Reply } from './queue.js';
import { QUEUE_DEPTH } from './queue.js';
import type { OpenRange } from './recalls.js';
import { keepRecalled, openRecalled, openSalvaged, recallPath } from './recalls.js';
import { blocksOf, openCopy, sha256Of } from './spool.js';

/** The input of a put ends a moment before the death of its caller can be detected. */
const CALLER_EXIT_MS = 50;
const NAMES_MAX = 5;
const CONTAINER_KEY = /^c\/.*\.tar/;
/** Each container of a lost cartridge would otherwise cost several loads. */
const CHECK_VALID_SEC = 5 * 60;

function checkLabel({ name, isRelabelled }: Cartridge): void {
  if (isRelabelled === true) throw new Failure('down', `cartridge ${name} ${relabelledText(name)}`);
}

/** @throws unless every known cartridge has been scanned, since any key may be on the others */
function checkComplete(state: State, kind: 'absent' | 'down'): void {
  state.cartridges.forEach(checkLabel);
  const names = state.cartridges.filter((c) => !c.isScanned).map((c) => c.name);
  if (names.length === 0) return;
  throw new Failure(kind, `the index lacks cartridge ${names.slice(0, NAMES_MAX).join(', ')}${
    names.length > NAMES_MAX ? ' and others' : ''}; insert it and ${RUN_SCAN}, or run scoutfs ` +
    'tape forget --force NAME if it is lost');
}

function cartridgeOf(state: State, entry: Entry): Cartridge {
  const cartridge = state.cartridges.find((c) => c.id === entry.cartridge);
  if (cartridge !== undefined) return cartridge;
  throw new Failure('down', `the index lacks the cartridge of ${entry.key}; ${RUN_SCAN}`);
}

function throwIfFailed(reply: Reply | null): void {
  if (reply?.error !== undefined) throw new Failure(reply.error.kind, reply.error.message);
}

/** @param confirm throws if the end of `input` may not be the end of the object */
export async function put(ctx: TapeContext, key: string, input: AsyncIterable<Uint8Array>,
  confirm: () => void): Promise<void> {
  ctx.index.checkPool();
  const hasRemovals = ctx.index.load().cartridges.some((c) => c.problem === BEING_REMOVED);
  const client = new Client(ctx);
  try {
    const contents = await client.spool(input);
    if (hasRemovals) {
      await withLibrary(ctx, `put ${key}`, async (library) => {
        await library.takePool();
        await finishRemovals(library, ctx.index.load());
      });
    }
    if (ctx.startOwner !== null) await ctx.clock.sleep(CALLER_EXIT_MS);
    confirm();
    throwIfFailed(await client.run({ kind: 'put', key, ...contents }, () => {
      confirm();
      return false;
    }));
  } finally {
    client.close();
  }
}

/** Records for `status` whether a reader waits for a cartridge. */
function noteOutcome(ctx: TapeContext, cartridge: string, key: string, reply: Reply | null): void {
  if (reply?.error?.kind === 'absent') ctx.index.noteWaiting(cartridge, key);
  else ctx.index.clearWaiting(cartridge);
}

/**
 * Compares the index with the cartridges that would have received a later write.
 * @param key that a reader waits for; null to skip absent cartridges
 */
async function checkCurrent(ctx: TapeContext, state: State, key: string | null): Promise<void> {
  const client = new Client(ctx);
  try {
    // Each drive may have started an empty one.
    let emptyLeft = poolDrives(ctx).length;
    for (const { name, sequence, writeErrors } of writable(state)) {
      if (writeErrors >= WRITE_ERRORS_MAX) continue;
      const reply = await client.run({ kind: 'check', cartridge: name });
      const failure = reply?.error?.kind;
      if (sequence > 0 && key !== null) noteOutcome(ctx, name, key, reply);
      else if (failure === 'absent' || (failure === 'refused' && sequence === 0)) continue;
      throwIfFailed(reply);
      if (sequence === 0 && --emptyLeft === 0) return;
    }
  } finally {
    client.close();
  }
}

/** Precedes a listing. The agent marks a copy as bad if the listing of its key is empty. */
export async function checkIfUnknown(ctx: TapeContext, prefix: string): Promise<void> {
  const { clock, index } = ctx;
  if (!CONTAINER_KEY.test(prefix) || index.entry(prefix) !== null) return;
  if (index.isDeleted(prefix)) return;
  if (Math.abs(clock.now().sec - index.checkedSec()) < CHECK_VALID_SEC) return;

  const state = index.load();
  checkComplete(state, 'down');
  await checkCurrent(ctx, state, null);
  index.noteChecked();
}

async function lookUp(ctx: TapeContext, key: string): Promise<Entry> {
  const state = ctx.index.load();
  let entry = ctx.index.entry(key);
  if (entry === null && !ctx.index.isDeleted(key)) {
    checkComplete(state, 'absent');
    if (!isCached(key)) {
      await checkCurrent(ctx, state, key);
      entry = ctx.index.entry(key);
    }
  }
  if (entry === null && ctx.index.isLost(key)) checkComplete(state, 'down');
  if (entry === null) throw new Failure('missing', `${key} not found`);
  return entry;
}

function isIntact(path: string, { size, sha256 }: Entry): boolean {
  const fd = openCopy(path, size);
  try {
    return fd !== null && sha256Of(blocksOf(fd, 0, size)) === sha256;
  } finally {
    if (fd !== null) fs.closeSync(fd);
  }
}

/** Has an object read from the tape. @returns null if the caller has to look it up again */
async function recall(ctx: TapeContext, client: Client, entry: Entry, range: Range | null):
Promise<OpenRange | null> {
  const holder = cartridgeOf(ctx.index.load(), entry);
  checkLabel(holder);
  const cartridge = holder.name;
  const isRange = range !== null && !isCached(entry.key);
  const isOnDisk = (): boolean => isRange &&
    fs.statSync(recallPath(ctx, entry), { throwIfNoEntry: false })?.size === entry.size;
  for (const ownerHashes of [false, true]) {
    const reply =
      await client.run({ kind: 'get', cartridge, entry, isRange, ownerHashes }, isOnDisk);
    if (reply === null) return null;
    const [{ error }, path] = [reply, client.outputPath];
    if (error !== undefined && !isSamePlace(ctx.index.entry(entry.key), entry)) return null;
    noteOutcome(ctx, cartridge, entry.key, reply);
    if (isRange && error?.headBytes != null) {
      const salvaged = openSalvaged(path, error.headBytes, entry, range);
      keepRecalled(ctx, entry, path, error.headBytes);
      if (salvaged !== null) return salvaged;
    }
    throwIfFailed(reply);
    if (!isIntact(path, entry)) continue;
    const fd = fs.openSync(path, 'r');
    if (isCached(entry.key)) await ctx.index.add(entry, blocksOf(fd, 0, entry.size));
    if (isRange) keepRecalled(ctx, entry, path, null);
    return { fd, offset: range?.offset ?? 0 };
  }
  throw new Failure('down', `${entry.key} was corrupted in ${ctx.config.spool}; check that disk`);
}

function openOnDisk(ctx: TapeContext, entry: Entry, range: Range | null): OpenRange | null {
  if (!isCached(entry.key)) return range === null ? null : openRecalled(ctx, entry, range);
  const fd = ctx.index.openCached(entry);
  return fd === null ? null : { fd, offset: range?.offset ?? 0 };
}

export async function* get(ctx: TapeContext, key: string, range: Range | null):
AsyncGenerator<Uint8Array> {
  let client: Client | undefined;
  let source: OpenRange | null = null;
  try {
    while (source === null) {
      const entry = await lookUp(ctx, key);
      source = openOnDisk(ctx, entry, range);
      // A withdrawn request must leave the queue before the output can block.
      client?.close();
      source ??= await recall(ctx, client = new Client(ctx), entry, range);
      // The agent recognises a range past the end by the short output.
      const length = Math.min(range?.length ?? Infinity, entry.size - (range?.offset ?? 0));
      if (source !== null) yield* blocksOf(source.fd, source.offset, length);
    }
  } finally {
    if (source !== null) fs.closeSync(source.fd);
    client?.close();
  }
}

/**
 * Reads an object from its cartridge, even if it is cached.
 * @returns why it was deliberately not read, or null @throws missing if it is corrupt
 */
export async function verify(ctx: TapeContext, key: string): Promise<string | null> {
  for (let source: OpenRange | null = null; source === null;) {
    const entry = await lookUp(ctx, key);
    const { name } = cartridgeOf(ctx.index.load(), entry);
    // The inventory ends the export of a cartridge that has returned in a magazine.
    if (ctx.index.exported().has(name)) await absentCartridges(ctx);
    if (ctx.index.exported().has(name)) return `cartridge ${name} is exported`;

    const client = new Client(ctx);
    try {
      source = await recall(ctx, client, entry, null);
    } catch (e) {
      // The archive manager replaces containers and catalogue parts itself.
      if (!isFailure(e, 'missing') || /^[cn]\//.test(key)) throw e;
      throw new Failure('missing', `${e.message}; ${RUN_SCAN} ${name} to write it again`);
    } finally {
      client.close();
    }
    if (source !== null) fs.closeSync(source.fd);
  }
  return null;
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
function positionText(cartridge: string, { file }: Entry): string {
  return `${cartridge} ${String(file).padStart(10, '0')}`;
}

export function locate(ctx: TapeContext, key: string): string {
  const state = ctx.index.load();
  const entry = ctx.index.entry(key);
  if (entry !== null) return positionText(cartridgeOf(state, entry).name, entry);
  if (!ctx.index.isDeleted(key)) checkComplete(state, 'down');
  throw new Failure('missing', `${key} not found`);
}

/** `locate` for many keys. The function returns null for an unknown one. */
export function locator(ctx: TapeContext): (key: string) => string | null {
  const names = new Map(ctx.index.load().cartridges.map(({ id, name }) => [id, name]));
  return (key) => {
    const entry = ctx.index.entry(key);
    const name = names.get(entry?.cartridge ?? '');
    return entry === null || name === undefined ? null : positionText(name, entry);
  };
}

/** Agents call this regularly, so it also frees a cartridge that a killed owner has left loaded. */
export function features(ctx: TapeContext): string[] {
  const [local, pool] = [localDrives(ctx), poolDrives(ctx)];
  const healthy = pool.filter((d) => !isSuspended(ctx, d));
  const usable = local.filter(({ index }) => healthy.some((d) => d.index === index));
  for (const drive of usable.filter((d) => mustUnloadWhenIdle(ctx, d, pool))) {
    if (isLocked(ownerPath(ctx, drive.index, 'owner'))) continue;
    void ctx.startOwner?.(drive.index, ownerPath(ctx, drive.index, 'log'));
  }
  // With 0, the agent passes its work to a host whose drive is healthy.
  const drives = (healthy.length > 0 ? usable : local).length;
  return [`queue ${QUEUE_DEPTH * Math.max(1, drives)}`, `drives ${drives}`, 'locate-all',
    'health', 'absent', 'verify'];
}
