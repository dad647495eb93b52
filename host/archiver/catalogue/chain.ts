/**
 * Selects and reads the parts that describe the namespace at one point in time.
 *
 * Each part names its predecessor and the oldest part that is still needed. A part that was written
 * but never confirmed is valid by itself, and no later part names it, so unused numbers are normal
 * and only the links decide what is missing.
 *
 * Invariants
 *   - every needed part that cannot be read is returned as a gap
 *   - the newest state is that of the current timeline (`tips.ts`)
 *   - a chain that may lack copied files is used only if there is no other before it
 */
import { ScoutfsError } from '../../observe/errors.js';
import { linesOf } from './earlier.js';
import { ROOT_INO } from './line.js';
import { Lineage } from './lineage.js';
import type { PartContents } from './part.js';
import { nameOfId, numberOfId, timelineOf } from './part.js';
import type { ListedPart, PartStore } from './part_store.js';
import { hasOrderedTimes, partsUpTo } from './part_times.js';
import { offsetOf } from './positions.js';
import { readEach, replay } from './replay.js';
import { inHistoryOrder } from './tips.js';

const CLOCK_SKEW_MS = 600_000;

export interface Chain {
  /** The newest part that was read. */
  head: ListedPart;
  parts: number;
  /** False if the first scan of the volume had not finished. */
  complete: boolean;
  /** It is not complete, but lacks only inodes that are older than the archive and had no copy. */
  partial?: true;
  /** The ids of needed parts that no reachable target has intact, newest first. */
  gaps: string[];
  /** With `atMs`: a later part shows that none is missing between `head` and that time. */
  isFinal: boolean;
  /** With `atMs`: a warning has said that `head` may not have the state of that time. */
  isApproximate?: true;
}

export interface ChainOptions {
  /** Use the newest part written at or before this time. */
  atMs?: number | undefined;
  /** With `atMs`: stamps after this time are wrong. */
  nowMs?: number;
  /** Use this part, whatever its time. */
  headId?: string | undefined;
  /** Reports a replica that could not be used. */
  warn: (message: string) => void;
}

function noCatalogue(message: string): ScoutfsError {
  return new ScoutfsError('NO_CATALOGUE', 'ENOENT', { message });
}

type Read = (listed: ListedPart) => Promise<PartContents | null>;

/** A time before which no part was written; 0 if unknown. A reset clock is far earlier. */
async function createdMs(store: PartStore, read: Read): Promise<number> {
  const newest = store.parts.at(-1);
  const part = newest && await read(newest);
  const crtime = part && linesOf(part, newest, () => undefined)?.directory(ROOT_INO)?.crtime;
  return Math.max(0, Number((crtime ?? 0n) / 1_000_000n) - CLOCK_SKEW_MS);
}

async function candidatesOf(store: PartStore, o: ChainOptions, read: Read): Promise<ListedPart[]> {
  const { headId, atMs, nowMs = Infinity } = o;
  if (headId !== undefined) return store.parts.filter(({ id }) => id === headId);
  if (atMs === undefined) return inHistoryOrder(store.parts);
  const created = hasOrderedTimes(store.parts) ? 0 : await createdMs(store, read);
  // The clock of mkfs can be the wrong one, too.
  const isPlausible = store.parts.some(({ timeMs }) => timeMs >= created && timeMs <= nowMs);
  const { parts, warning } = partsUpTo(store.parts, atMs, nowMs, isPlausible ? created : 0);
  if (warning !== null) o.warn(warning);
  return parts;
}

/**
 * Adds a gap if the part that was the newest at `atMs` may have expired or be lost.
 * @returns whether it is certain that it has not
 */
async function checkSuccessor(store: PartStore, last: ListedPart, atMs: number, read: Read,
  gaps: string[], warn: ChainOptions['warn']): Promise<boolean> {
  const later = store.parts.slice(store.parts.indexOf(last) + 1);
  // At the end of a numbering, only a later timeline can show that parts are missing.
  const next = later.find((part) => offsetOf(part) === offsetOf(last)) ??
    later.find(({ number }) => number > last.number);
  if (next === undefined || next.position < last.position) return false;
  if (next.number <= last.number + 1) return next.timeMs > atMs;
  const previous = (await read(next))?.header.previous ?? null;
  if (previous === null) {
    warn(`catalogue parts between ${last.number} and ${next.number} may have expired, so part ${
      last.number} may be older than the state at the requested time`);
    return false;
  }
  const { number, timeMs } = nameOfId(previous);
  const isFinal = number <= last.number || (number === last.number + 1 && timeMs > atMs);
  if (!isFinal) gaps.push(previous);
  return isFinal;
}

async function findHead(store: PartStore, o: ChainOptions, candidates: readonly ListedPart[],
  gaps: string[]): Promise<[ListedPart, PartContents]> {
  let incomplete: [ListedPart, PartContents] | undefined;
  let firstFailure = '';
  const parts = readEach(store, candidates.toReversed(), {
    warn: o.warn,
    onUnreadable({ listed, failures: [failure] }) {
      gaps.push(listed.id);
      if (failure !== undefined) firstFailure ||= `: ${failure.message}`;
    },
  });
  for await (const { listed, contents } of parts) {
    if (contents.header.base !== null) return [listed, contents];
    incomplete ??= [listed, contents];
  }

  if (incomplete !== undefined) return incomplete;
  const unreachable = store.unreachable.map((message) => `; ${message}`).join('');
  if (gaps.length > 0) {
    throw noCatalogue(`no catalogue part is readable${firstFailure}${unreachable}`);
  }
  if (o.headId !== undefined) {
    throw noCatalogue(`catalogue part ${o.headId} not found${unreachable}`);
  }
  throw noCatalogue(store.parts.length === 0 ? `the targets have no catalogue${unreachable}`
    : `the catalogue has no part that old${unreachable}`);
}

const readerOf = (store: PartStore, o: ChainOptions): Read => (listed) =>
  store.read(listed, ({ message }) => { o.warn(message); });

/**
 * The part that a chain starts from, and the gaps after it.
 * @throws NO_CATALOGUE if there is no such part, CATALOGUE_FORMAT
 */
export async function selectHead(store: PartStore, o: ChainOptions):
Promise<Pick<Chain, 'head' | 'gaps' | 'isFinal' | 'isApproximate'> & { first: PartContents }> {
  const read = readerOf(store, o);
  const gaps: string[] = [];
  const doubt: Pick<Chain, 'isApproximate'> = {};
  const warn = (message: string): void => {
    doubt.isApproximate = true;
    o.warn(message);
  };
  const candidates = await candidatesOf(store, { ...o, warn }, read);
  const last = candidates.at(-1);
  const isFinal = last !== undefined && o.headId === undefined && o.atMs !== undefined &&
    await checkSuccessor(store, last, o.atMs, read, gaps, warn);
  const [head, first] = await findHead(store, o, candidates, gaps);
  return { head, first, gaps, isFinal, ...doubt };
}

/** Calls `use` for each part of the chain, newest first. @throws as `selectHead` does */
export async function readChain(store: PartStore, o: ChainOptions,
  use: (part: PartContents, done: number, total: number) => Promise<void>): Promise<Chain> {
  const read = readerOf(store, o);
  const { head, first, gaps, ...timing } = await selectHead(store, o);
  const base = first.header.base ?? 0;
  const needed = store.parts.filter(({ number }) => number >= base && number <= head.number);
  let parts = 0;
  for (let id: string | null = head.id; id !== null && numberOfId(id) >= base;) {
    const listed = store.find(id);
    const part: PartContents | null = listed === head ? first
      : listed === undefined ? null : await read(listed);
    if (part === null) {
      if (!gaps.includes(id)) gaps.push(id);
      const number = numberOfId(id);
      // Its link is lost with it. Any older part of this base is a true, earlier observation.
      const earlier = needed.filter((each) => each.number < number);
      const timeline = timelineOf(id);
      const own = earlier.findLast((each) => timelineOf(each.id) === timeline);
      id = (own ?? earlier.at(-1))?.id ?? null;
    } else {
      await use(part, ++parts, needed.length);
      id = part.header.previous;
    }
  }
  const { partial } = first.header;
  const complete = first.header.base !== null && partial !== true;
  return { head, parts, complete, gaps, ...timing, ...partial && { partial } };
}

/** The first part after `position` whose whole chain is listed, and that is not left alone. */
export async function firstCompleteAfter(store: PartStore, position: number,
  warn: (message: string) => void): Promise<ListedPart | null> {
  let found: ListedPart | null = null;
  const parts = replay(Lineage.eachOnce(store),
    { order: 'oldestFirst', onUnreadable: 'skip', warn });
  for await (const { listed, contents, gap } of parts) {
    const { previous, base } = contents.header;
    const followsGap = previous !== null && gap === numberOfId(previous);
    if (found !== null && !followsGap) return found;
    found = listed.position > position && base !== null && gap < base ? listed : null;
  }
  return found;
}
