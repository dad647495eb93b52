/**
 * The catalogue's state in the volume.
 *
 *   .scoutfs-archive/catalogue   arc.state.REVISION: the chain and the cursors
 *   .scoutfs-archive/parts       arc.part.NUMBER: the parts that this volume wrote or adopted
 *   .scoutfs-archive/spare       arc.head: the newest of those, in case the two files are lost
 *
 * Invariants
 *   - the state changes by compare-and-swap: the next revision is created with XATTR_CREATE, and
 *     the highest revision counts. A stalled agent therefore cannot move it back.
 *   - a part's entry is durable before its upload starts
 *   - the state of an earlier release can lack `sinceInit`, `tally`, `deferred` and `quota`
 */
import type { Fields } from '../../observe/archive/stored.js';
import { countOf, encodeJson, fieldsOf, isOlder, listOf, malformed, textOf, u64Of }
  from '../../observe/archive/stored.js';
import { errnoError } from '../../observe/errors.js';
import { ON_CATALOGUE, ON_PARTS, ON_SPARE } from '../state/xattrs.js';
import type { XattrRow } from '../volume/row.js';
import { xattrRowOf } from '../volume/row.js';
import { readStateXattrs } from '../volume/row_pages.js';
import { SPARE_DIR, STATE_DIR } from '../volume/state_paths.js';
import type { Inode, Position, Volume } from '../volume/volume.js';
import { INO_MAX, getJson } from '../volume/volume.js';
import { InoSet } from './ino_set.js';
import type { Deferred } from './lister.js';

const STATE_FORMAT = 1;
const HEAD = ON_SPARE.head.xattr;
const REVISION = ON_CATALOGUE.state.xattr;

/** What decides on the next base (`base_schedule.ts`). */
export interface Tally {
  /** In the parts of the newest base, or of the one in progress. */
  baseLines: number;
  /** Since that base was completed. */
  lines: number;
  parts: number;
  /** Users' files have changed since its first part, so the chain has lines that should expire. */
  hasHistory: boolean;
  keysId: string;
}

export interface CatalogueState {
  revision: number;
  /** The next unused part number. */
  next: number;
  /** All parts below this number have been deleted. */
  floor: number;
  /** The id of the newest confirmed part; null before the first part of a chain. */
  head: string | null;
  /** The time of the newest part, confirmed or not. */
  timeMs: number;
  /** The first part of the newest complete base; null until the chain has one. */
  base: number | null;
  /** When the scan for that base ended. */
  baseMs: number;
  /** A base in progress: its first part, and the next inode number. */
  scan: { from: number; ino: number } | null;
  /** The last position of the meta index that the chain covers. */
  cursor: Position;
  /** Until the first base after `init`: the chain also covers the changes after `seq`. */
  sinceInit: { seq: bigint; cursor: Position } | null;
  tally: Tally | null;
  /** Changed directories whose deletions the chain may lack. */
  deferred: Deferred;
  /** The part of the chain that has the latest quota rules (`quota_record.ts`). */
  quota: { part: string; digest: string } | null;
  /** Includes the group of every inode that has a line in the chain. */
  groups: InoSet;
  /** Inodes before the cursor that could not be read; every part retries them. */
  failed: number[];
  /** Includes every inode whose line is `incomplete`. */
  incomplete: InoSet;
  /** The count of `state/elapsed.ts` at the newest part. */
  elapsedMs: number;
  /** The id of the part that an unfinished rebuild reads. */
  rebuilding: string | null;
}

export interface PartEntry {
  /** More than one only after two volumes have written to the same targets. */
  ids: string[];
  timeMs: number;
  confirmed: boolean;
  /** Of the object. Format 1 does not require it. */
  size?: number | undefined;
  /** The count of `state/elapsed.ts` at `timeMs`; without it, the part is older than that count. */
  elapsedMs?: number | undefined;
  /** It is uploaded outside the writers' queue. */
  background?: true;
  /** Its deletion has begun, and some target may still have it. */
  expired?: true;
  /** The one of `ids` that no target could return in the last verification, though all answered. */
  unreadable?: string | undefined;
  /** Present once the part is confirmed and its chain can be used (`firstNeeded`). */
  covers?: { seq: bigint; base: number; failed?: number[] };
}

/** Whether some target should have a part. An adopted one is never confirmed, and has no size. */
export function isExpected({ confirmed, size, expired }: PartEntry): boolean {
  return (confirmed || size === undefined) && expired !== true;
}

/** Forgets the chain, so that the next part starts a scan of the whole volume. */
export const NO_CHAIN = {
  head: null, base: null, baseMs: 0, scan: null, cursor: { seq: 0n, ino: 0n }, failed: [],
  groups: InoSet.EMPTY, incomplete: InoSet.EMPTY, sinceInit: null, tally: null,
  deferred: new Map<number, bigint>(), quota: null,
} satisfies Partial<CatalogueState>;

/** The oldest part that a recovery needs; null while the chain may lack a file with a copy. */
export function firstNeeded({ base, scan, sinceInit }: CatalogueState): number | null {
  return base ?? (sinceInit && scan)?.from ?? null;
}

export function changesCursor({ cursor, sinceInit }: CatalogueState): Position {
  return sinceInit?.cursor ?? cursor;
}

/** The highest sequence number up to which the chain has all files with a copy, and all ledgers. */
export function coveredSeq(state: CatalogueState): bigint {
  if (firstNeeded(state) === null) return 0n;
  const { seq, ino } = changesCursor(state);
  return ino === INO_MAX ? seq : seq - 1n;
}

function decodeState(revision: number, f: Fields): CatalogueState {
  const what = 'catalogue state';
  if (f['format'] !== STATE_FORMAT) throw malformed(`${what} of a later release; upgrade scoutfs`);
  const count = (value: unknown): number => countOf(value, what);
  const text = (value: unknown): string | null => value === null ? null : textOf(value, what);
  const position = (value: unknown): Position => {
    const { seq, ino } = fieldsOf(value, what);
    return { seq: u64Of(seq, what), ino: u64Of(ino, what) };
  };
  const since = f['sinceInit'] == null ? null : fieldsOf(f['sinceInit'], what);
  const tally = f['tally'] == null ? null : fieldsOf(f['tally'], what);
  const quota = f['quota'] == null ? null : fieldsOf(f['quota'], what);
  const scan = f['scan'] === null ? null : fieldsOf(f['scan'], what);
  const groups = InoSet.parse(textOf(f['groups'], what));
  const incomplete = InoSet.parse(textOf(f['incomplete'] ?? '', what));
  if (groups === null || incomplete === null) throw malformed(what);
  return {
    revision, next: count(f['next']), floor: count(f['floor']), head: text(f['head']),
    timeMs: count(f['timeMs']), base: f['base'] === null ? null : count(f['base']),
    baseMs: count(f['baseMs']),
    scan: scan && { from: count(scan['from']), ino: count(scan['ino']) },
    cursor: position(f['cursor']),
    sinceInit: since && { seq: u64Of(since['seq'], what), cursor: position(since['cursor']) },
    tally: tally && {
      baseLines: count(tally['baseLines']), lines: count(tally['lines']),
      parts: count(tally['parts']), hasHistory: tally['hasHistory'] === true,
      keysId: textOf(tally['keysId'], what),
    },
    deferred: new Map(listOf(f['deferred'] ?? [], what).map((pair) => listOf(pair, what))
      .map(([dir, seq]) => [count(dir), u64Of(seq, what)])),
    quota: quota && { part: textOf(quota['part'], what), digest: textOf(quota['digest'], what) },
    groups, incomplete, failed: listOf(f['failed'], what).map(count),
    elapsedMs: count(f['elapsedMs'] ?? 0), rebuilding: text(f['rebuilding']),
  };
}

const FIRST_STATE: CatalogueState =
  { ...NO_CHAIN, revision: 0, next: 1, floor: 1, timeMs: 0, elapsedMs: 0, rebuilding: null };

function xattrOf(state: CatalogueState): [name: string, value: Buffer] {
  return [REVISION + String(state.revision), encodeJson({ format: STATE_FORMAT, ...state,
    groups: state.groups.toString(), incomplete: state.incomplete.toString(),
    deferred: [...state.deferred], revision: undefined })];
}

/** The state with which a volume is created if its rebuild from that part has begun offline. */
export function rebuildingXattr(headId: string): [name: string, value: Buffer] {
  return xattrOf({ ...FIRST_STATE, revision: 1, rebuilding: headId });
}

export async function openStateFile(volume: Volume, name: string): Promise<Inode> {
  const file = await volume.openPath(`${STATE_DIR}/${name}`);
  return file ?? missing(name);
}

function missing(name: string): never {
  throw errnoError('ENOENT', `${STATE_DIR}/${name} is missing: run 'scoutfs archive adopt'`);
}

const isRevision = (name: string): boolean => name.startsWith(REVISION);
const revisionsAmong = (names: readonly string[]): number[] =>
  names.filter(isRevision).map((name) => Number(name.slice(REVISION.length)));

function stateIn(row: XattrRow): CatalogueState {
  const revision = Math.max(0, ...revisionsAmong(row.names('hidden')));
  const fields = row.json(REVISION + String(revision));
  return fields === null ? { ...FIRST_STATE } : decodeState(revision, fields);
}

/** `StateFiles.read` with far fewer calls. It does not notice a missing `parts` file. */
export async function readState(volume: Volume): Promise<CatalogueState> {
  const row = await readStateXattrs(volume, `${STATE_DIR}/catalogue`, isRevision);
  return stateIn(row ?? missing('catalogue'));
}

export class StateFiles implements AsyncDisposable {
  private constructor(private readonly volume: Volume, private readonly file: Inode,
    private readonly parts: Inode) {}

  static async open(volume: Volume): Promise<StateFiles> {
    const file = await openStateFile(volume, 'catalogue');
    try {
      return new StateFiles(volume, file, await openStateFile(volume, 'parts'));
    } catch (e) {
      await file[Symbol.asyncDispose]();
      throw e;
    }
  }

  async read(): Promise<CatalogueState> {
    return stateIn(await xattrRowOf(this.file, isRevision));
  }

  /** @returns the new state, or null if `from` was not the current one or was soon replaced */
  async swap(from: CatalogueState, changes: Partial<CatalogueState>):
  Promise<CatalogueState | null> {
    const state = { ...from, ...changes, revision: from.revision + 1 };
    if (!await this.file.setXattr(...xattrOf(state), 'create')) return null;
    // The create also succeeds when that revision has come and gone.
    const revisions = revisionsAmong(await this.file.hiddenXattrNames());
    const highest = Math.max(...revisions);
    for (const old of revisions.filter((revision) => revision < highest)) {
      await this.file.removeXattr(REVISION + String(old));
    }
    return highest === state.revision ? state : null;
  }

  /** Applies an idempotent change to whatever state is current. */
  async update(change: (state: CatalogueState) => Partial<CatalogueState>): Promise<void> {
    const state = await this.read();
    if (await this.swap(state, change(state)) === null) await this.update(change);
  }

  async part(number: number): Promise<PartEntry | null> {
    const f = await getJson(this.parts, `${ON_PARTS.part.xattr}${number}`);
    if (f === null) return null;
    const what = `catalogue part ${number}`;
    const covers = f['covers'] === undefined ? null : fieldsOf(f['covers'], what);
    const optional = (value: unknown): number | undefined =>
      (value === undefined ? value : countOf(value, what));
    return {
      ids: listOf(f['ids'], what).map((id) => textOf(id, what)), timeMs: countOf(f['timeMs'], what),
      confirmed: f['confirmed'] === true, size: optional(f['size']),
      elapsedMs: optional(f['elapsedMs']), ...f['expired'] === true && { expired: true },
      ...f['background'] === true && { background: true },
      ...f['unreadable'] !== undefined && { unreadable: textOf(f['unreadable'], what) },
      ...covers && { covers: {
        seq: u64Of(covers['seq'], what), base: countOf(covers['base'], what),
        failed: listOf(covers['failed'] ?? [], what).map((ino) => countOf(ino, what)),
      } },
    };
  }

  async knows({ number, id }: { number: number; id: string }): Promise<boolean> {
    return (await this.part(number))?.ids.includes(id) ?? false;
  }

  /** The number of the first part since a time that some target should have, and none lists. */
  async firstUnlisted({ floor, next }: CatalogueState, isListed: (id: string) => boolean,
    sinceMs = 0): Promise<number | undefined> {
    for (let number = floor; number < next; number++) {
      const entry = await this.part(number);
      if (entry === null || !isExpected(entry) || entry.timeMs < sinceMs) continue;
      if (!entry.ids.some(isListed)) return number;
    }
    return undefined;
  }

  /** @returns false when the condition `only` does not hold */
  setPart(number: number, entry: PartEntry, only?: 'create'): Promise<boolean> {
    return this.parts.setXattr(`${ON_PARTS.part.xattr}${number}`, encodeJson(entry), only);
  }

  /** The id of the newest part that this volume has started to write or has adopted. */
  async lastEntered(): Promise<string | null> {
    await using spare = await this.volume.openPath(SPARE_DIR);
    const f = spare && await getJson(spare, HEAD);
    return f && textOf(f['id'], HEAD);
  }

  async setLastEntered(id: string): Promise<void> {
    await using spare = await this.volume.openPath(SPARE_DIR);
    await spare?.setXattr(HEAD, encodeJson({ id }));
  }

  async removePart(number: number): Promise<void> {
    await this.parts.removeXattr(`${ON_PARTS.part.xattr}${number}`);
  }

  /** What the newest confirmed part covers that is `ageMs` old by the clock and by the count. */
  async coversAt(state: CatalogueState, now: { timeMs: number; elapsedMs: number }, ageMs: number):
  Promise<PartEntry['covers']> {
    const isOld = (entry: PartEntry): boolean =>
      now.elapsedMs - (entry.elapsedMs ?? 0) >= ageMs && isOlder(entry.timeMs, now.timeMs, ageMs);
    // Counts ascend with numbers. A number without an entry counts as too new, which is safe.
    let [low, high] = [state.floor - 1, state.next];
    while (high - low > 1) {
      const middle = Math.floor((low + high) / 2);
      let entry = null;
      for (let n = middle; entry === null && n < high; n++) entry = await this.part(n);
      if (entry !== null && isOld(entry)) low = middle;
      else high = middle;
    }
    for (let number = low; number >= state.floor; number--) {
      const entry = await this.part(number);
      if (entry?.covers !== undefined && isOld(entry)) return entry.covers;
    }
    return undefined;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.file[Symbol.asyncDispose]();
    await this.parts[Symbol.asyncDispose]();
  }
}
