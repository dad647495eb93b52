/**
 * Selects and reads the parts that describe the namespace at one point in time.
 *
 * Each part names its predecessor and the oldest part that is still needed. A part that was written
 * but never confirmed is valid by itself, and no later part names it, so unused numbers are normal
 * and only the links decide what is missing.
 *
 * Invariants
 *   - every needed part that cannot be read is returned as a gap
 *   - an incomplete first scan is used only if there is no complete catalogue before it
 */
import { ScoutfsError } from '../../observe/errors.js';
import type { Part } from './part.js';
import { numberOfId } from './part.js';
import type { ListedPart, PartStore } from './part_store.js';

export interface Chain {
  /** The newest part that was read. */
  head: ListedPart;
  parts: number;
  /** False if the first scan of the volume had not finished. */
  complete: boolean;
  /** The ids of needed parts that no reachable target has intact, newest first. */
  gaps: string[];
}

export interface ChainOptions {
  /** Use the newest part written at or before this time. */
  atMs?: number | undefined;
  /** Use this part, whatever its time. */
  headId?: string | undefined;
  /** Reports a replica that could not be used. */
  warn: (message: string) => void;
}

function noCatalogue(message: string): ScoutfsError {
  return new ScoutfsError('NO_CATALOGUE', 'ENOENT', { message });
}

async function findHead(store: PartStore, o: ChainOptions,
  read: (listed: ListedPart) => Promise<Part | null>, gaps: string[]): Promise<[ListedPart, Part]> {
  const candidates = store.parts.filter(({ id, timeMs }) =>
    o.headId === undefined ? timeMs <= (o.atMs ?? Infinity) : id === o.headId);
  let incomplete: [ListedPart, Part] | undefined;
  for (const listed of candidates.reverse()) {
    const part = await read(listed);
    if (part === null) gaps.push(listed.id);
    else if (part.header.base !== null) return [listed, part];
    else incomplete ??= [listed, part];
  }
  if (incomplete !== undefined) return incomplete;
  const unreachable = store.unreachable.map((message) => `; ${message}`).join('');
  if (gaps.length > 0) throw noCatalogue(`no catalogue part is readable${unreachable}`);
  if (o.headId !== undefined) {
    throw noCatalogue(`catalogue part ${o.headId} not found${unreachable}`);
  }
  throw noCatalogue(store.parts.length === 0 ? `the targets have no catalogue${unreachable}`
    : `the catalogue has no part that old${unreachable}`);
}

/**
 * Calls `use` for each part of the chain, newest first.
 * @throws NO_CATALOGUE if there is no part to start from, CATALOGUE_FORMAT
 */
export async function readChain(store: PartStore, o: ChainOptions,
  use: (part: Part, done: number, total: number) => Promise<void>): Promise<Chain> {
  const read = (listed: ListedPart): Promise<Part | null> =>
    store.read(listed, ({ message }) => { o.warn(message); });
  const gaps: string[] = [];
  const [head, first] = await findHead(store, o, read, gaps);
  const base = first.header.base ?? 0;
  const needed = store.parts.filter(({ number }) => number >= base && number <= head.number);
  let parts = 0;
  for (let id: string | null = head.id; id !== null && numberOfId(id) >= base;) {
    const listed = store.find(id);
    const part: Part | null = listed === head ? first
      : listed === undefined ? null : await read(listed);
    if (part === null) {
      if (!gaps.includes(id)) gaps.push(id);
      const number = numberOfId(id);
      // Its link is lost with it. Any older part of this base is a true, earlier observation.
      id = needed.findLast((each) => each.number < number)?.id ?? null;
    } else {
      await use(part, ++parts, needed.length);
      id = part.header.previous;
    }
  }
  return { head, parts, complete: first.header.base !== null, gaps };
}
