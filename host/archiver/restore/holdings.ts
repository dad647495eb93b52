/**
 * Which archived data the targets have now, from their listings and the ledgers.
 *
 * A catalogue can be older than the targets: a container may have been healed or repacked under a
 * key that its ledger does not name yet, and a ledger may be lost. `examine` then searches the
 * catalogue's history, and as the last resort reads the object and finds members by their SHA-256.
 *
 * Invariants
 *   - `reachable` needs an object that is listed now with its size, is not marked bad, holds
 *     the segment and can be decrypted
 *   - a purged member is never `reachable`, unless `noteInUse` has shown a later file with it
 *   - a target that cannot be listed is down, never empty
 *   - nothing is written, and nothing is thawed
 */
import { nowMs } from '../../observe/archive/stored.js';
import { asScoutfsError } from '../../observe/errors.js';
import { Gate } from '../../util/async.js';
import { BoundedCache } from '../../util/bounded_cache.js';
import { findLedgers } from '../catalogue/earlier.js';
import { componentsOf } from '../catalogue/ledger_lines.js';
import { nullIfCode } from '../expected_errors.js';
import type { Rows } from '../spill/rows.js';
import type { Scan } from '../format/container_repack.js';
import { gapsOfScan, scanContainer } from '../format/container_repack.js';
import type { Copy, CopyInfo, ObjectId } from '../state/ledger.js';
import {
  containerOfKey, containerTimeMs, hasAllOf, isAmong, isReadable, isSameObject, ledgerPath,
  storedOf,
} from '../state/ledger.js';
import type { Marked } from '../state/purge_marks.js';
import { addMarks, hasPurgedMember, isPurged, outlivesPurge } from '../state/purge_marks.js';
import type { FileRecord, Segment } from '../state/record.js';
import type { Copies } from '../store/fetch.js';
import { Fetcher, rangeIn } from '../store/fetch.js';
import { checkKeyFor, isBadObject, readUnknown } from '../store/objects.js';
import { TapeOrder } from '../store/tape_order.js';
import { failureOf } from '../targets/target.js';
import { CopyCheck } from './copy_check.js';
import type { Recovery } from './recovery.js';

const CACHED_CONTAINERS = 10_000;
/** Up to this many containers are listed one by one; then one listing of all is cheaper. */
const SINGLE_LISTINGS_MAX = 8;

/**
 * From best to worst:
 * - `suspect`: listed, but marked bad or with another size; not known to be unreadable
 * - `down`: on a target of the policy that cannot be reached, or encrypted for other keys
 * - `dropped`: on a target that is not in the policy
 * - `gone`: its copies are missing or corrupt
 * - `unknown`: no ledger names a copy with it, or a purge has deleted those
 * - `purged`: it has a purge mark, whether or not a target still has it
 */
const REACHES = ['reachable', 'suspect', 'down', 'dropped', 'gone', 'unknown', 'purged'] as const;
export type Reach = (typeof REACHES)[number];

export interface Availability {
  reach: Reach;
  /** Why it is not `reachable`. */
  reason: string;
}

export type LedgerSource = (id: bigint) => Promise<(Copies & Marked) | null>;

interface Listed extends ObjectId {
  size: number;
}

type Listing = Rows<[container: bigint, key: string], Listed>;

interface Container extends Copies, Marked {
  id: bigint;
  listed: Listed[];
  /** Those of `copies` that the ledger sources do not have. */
  learned: Copy[];
  /** The listed objects that no ledger names, once they were read; null if that failed. */
  scans: Map<Listed, (Scan & Pick<CopyInfo, 'encoding'>) | null>;
  /** Why this node cannot decrypt a copy. */
  locked: Map<Copy, string>;
  /** While there are such objects: the segments that were asked for, by their position. */
  asked: Map<number, Segment>;
  /** What the scans show about `asked`; null when it must be computed again. */
  scanned: { copy: Copy; found: Set<number> }[] | null;
  /** Whether the suspect copies have a segment intact, by its position. */
  tested: Map<number, boolean>;
  isSearched: boolean;
}

const REACHABLE: Availability = { reach: 'reachable', reason: '' };
const PURGED: Availability = { reach: 'purged', reason: 'it was purged' };
const rankOf = ({ reach }: Availability): number => REACHES.indexOf(reach);
const unnamedOf = (c: Container): Listed[] =>
  c.listed.filter((o) => !isAmong(c.copies, o));

/** A copy of the same bytes in another object. `verified` makes the agent read it soon. */
const twinOf = (copy: Copy, { target, key }: ObjectId, cold: boolean): Copy =>
  ({ ...copy, target, key, cold, verified: 0, bad: null, old: null });

export class Holdings {
  /** Set by `forBrowsing`. */
  private check: CopyCheck | null = null;
  private readonly cache = new BoundedCache<bigint, Promise<Container>>(CACHED_CONTAINERS);
  /** Containers with facts that cannot be loaded again. */
  private readonly pinned = new Map<bigint, Container>();
  /** By container: the offsets of the members that a file has had after their purge. */
  private readonly inUse = new Map<bigint, Set<number>>();
  private readonly listings = new Map<string, Promise<Listing | null>>();
  private readonly up: Set<string>;
  private readonly searching = new Gate(1);
  private loads = 0;
  private isRecorded = false;

  /**
   * @param sources a later one has the newer facts about an object
   * @param onTwins receives the copies on a renamed or mirrored target, possibly more than once.
   *   Every container can have one, so they are not kept for `discovered`.
   */
  constructor(readonly recovery: Recovery, private readonly sources: LedgerSource[],
    private readonly onTwins?: (found: Copies & { id: bigint }) => Promise<void>) {
    this.up = new Set(recovery.store.reachable.map((target) => target.name));
  }

  /** It reads no object, so it never waits for a tape, and lists only what `stat` leaves open. */
  static forBrowsing(recovery: Recovery, sources: LedgerSource[]): Holdings {
    const holdings = new Holdings(recovery, sources);
    holdings.check = new CopyCheck(recovery, async (id) => {
      const ledger = await holdings.ledgerOf(id);
      return ledger.copies.filter((copy) => !hasPurgedMember(ledger, copy));
    });
    return holdings;
  }

  /** Whether `stat` finds a good copy of each segment. Calls may overlap. */
  async isConfirmed(segments: readonly Segment[]): Promise<boolean> {
    for (const segment of segments) if (await this.check?.confirms(segment) !== true) return false;
    return true;
  }

  /** That of the record's worst segment. */
  async availability({ segments }: Pick<FileRecord, 'segments'>): Promise<Availability> {
    let worst = REACHABLE;
    for (const segment of segments) {
      if (this.check !== null && await this.check.confirms(segment)) continue;
      const each = this.ofSegment(await this.container(segment.container), segment);
      if (rankOf(each) > rankOf(worst)) worst = each;
    }
    return worst;
  }

  /** Whether each segment in a container is `reachable`. */
  async isWhole(id: bigint): Promise<boolean> {
    const c = await this.container(id);
    return (c.purged?.size ?? 0) === 0 &&
      c.copies.some((copy) => copy.gaps.length === 0 && this.ofCopy(c, copy, 0) === REACHABLE);
  }

  /** Whether a `reachable` copy has all that any copy of a container has. It calls `onTwins`. */
  async hasFullestCopy(id: bigint): Promise<boolean> {
    const c = await this.container(id);
    return c.copies.some((copy) => this.ofCopy(c, copy, 0) === REACHABLE &&
      c.copies.every((other) => hasAllOf(copy, other)));
  }

  /** The time of the record's purge mark; null if it has none. */
  async purgedMs({ segments }: FileRecord): Promise<number | null> {
    for (const { container, at } of segments) {
      const timeMs = (await this.container(container)).purged?.get(at);
      if (timeMs !== undefined) return timeMs;
    }
    return null;
  }

  /** Notes that an existing file had this record at that time. Earlier purges do not apply. */
  async noteInUse({ segments }: Pick<FileRecord, 'segments'>, timeMs: number): Promise<void> {
    for (const { container: id, at } of segments) {
      if (!outlivesPurge(await this.container(id), { at }, timeMs)) continue;
      this.inUse.set(id, (this.inUse.get(id) ?? new Set<number>()).add(at));
    }
  }

  /** Looks harder for the segments that are not `reachable`. It may read parts and objects. */
  async examine(records: readonly Pick<FileRecord, 'segments'>[]): Promise<void> {
    const open = new Map<Container, Segment[]>();
    const all = Map.groupBy(records.flatMap((record) => record.segments), (s) => s.container);
    for (const [id, segments] of all) {
      if (await this.isConfirmed(segments)) continue;
      const c = await this.container(id);
      const lacking = this.lacking(c, segments);
      // Without any object, only a lost ledger is worth a search: it names the targets.
      if (lacking.length === 0 || (c.listed.length === 0 && c.copies.length > 0)) continue;
      this.pinned.set(id, c);
      open.set(c, lacking);
    }
    await this.searchLedgers([...open.keys()]);
    if (this.check !== null) return;
    const onTape = new Map<string, { object: Listed; read: () => Promise<void> }>();
    for (const [c, segments] of open) {
      const object = open.size > 1 ? this.nextOnTape(c, segments) : undefined;
      if (object === undefined) await this.read(c, segments);
      else onTape.set(object.key, { object, read: () => this.read(c, segments) });
    }
    if (onTape.size === 0) return;
    await using order = new TapeOrder(this.recovery.fetchDeps());
    for (const { object } of onTape.values()) await order.add(object, '');
    await order.read(async ({ key }) => { await onTape.get(key)?.read(); });
  }

  /** Reads the objects of a container that no ledger names. One that lacks a segment is bad. */
  async scanAll(id: bigint, segments: readonly Segment[]): Promise<Copy[]> {
    const c = await this.load(id);
    for (const segment of segments) c.asked.set(segment.at, segment);
    let isAllRead = true;
    for (const object of unnamedOf(c)) if (!await this.scan(c, object)) isAllRead = false;
    // A ledger with only bad copies would hide the unread one from the next run.
    if (!isAllRead && this.scannedOf(c).every(({ found }) => found.size < c.asked.size)) return [];
    const bad = { since: nowMs(this.recovery.effects.clock), reason: 'lacks the data of a file' };
    return this.scannedOf(c).filter(({ found }) => found.size > 0)
      .map(({ copy, found }) => (found.size < c.asked.size ? { ...copy, bad } : copy));
  }

  /** Whether any reachable target has an object of each container of the record. */
  async isListed({ segments }: FileRecord): Promise<boolean> {
    if (await this.isConfirmed(segments)) return true;
    for (const { container } of segments) {
      if ((await this.container(container)).listed.length === 0) return false;
    }
    return true;
  }

  /** Whether the agent knows only bad copies of a segment, although a target has another one. */
  async needsUnknownCopy({ segments }: FileRecord): Promise<boolean> {
    for (const segment of this.isRecorded ? [] : segments) {
      const c = await this.container(segment.container);
      const known = c.copies.filter((o) => !c.learned.includes(o) && rangeIn(o, segment) !== null);
      if (known.length > 0 && !known.some(isReadable) &&
        this.ofSegment(c, segment) === REACHABLE) return true;
    }
    return false;
  }

  /** Every object that is worth reading. One that was not examined comes with guessed gaps. */
  readonly copiesOf = async (id: bigint): Promise<Copies> => {
    const c = await this.container(id);
    const known = [...c.copies, ...this.scannedOf(c).map(({ copy }) => copy)];
    const listed = this.infersOffsets ? c.listed : [];
    const guesses = listed.filter((o) => !isAmong(known, o)).map((o) => ({
      ...this.copyOf(c, o, { size: o.size, sha256: '', gaps: [] }), old: { since: 0 },
      gaps: known.find((copy) => copy.size === o.size)?.gaps ?? [],
    }));
    const unlisted = { since: 0, reason: 'not found on the target' };
    return { wants: c.wants, copies: [...guesses, ...known.filter((o) => this.up.has(o.target))
      .map((copy) => isAmong(c.listed, copy) ? copy : { ...copy, bad: unlisted })] };
  };

  /** After a failed read: a later ledger has the gaps that `copiesOf` can only guess. */
  readonly findLaterCopies = (id: bigint): Promise<void> => this.searching.run(async () => {
    const c = await this.container(id);
    if (c.isSearched || unnamedOf(c).length === 0) return;

    // One pass over the history serves all containers that may fail next.
    await this.searchLedgers([...new Set([c, ...this.pinned.values()])]);
  });

  /** The copies that the ledger sources lack, for `rebuild` to record. Call it after `plan`. */
  *discovered(): Generator<Copies & { id: bigint }> {
    this.isRecorded = true;
    for (const c of this.pinned.values()) {
      const scanned = this.scannedOf(c).filter(({ found }) => found.size > 0);
      const copies = [...c.learned, ...scanned.map(({ copy }) => copy)];
      if (copies.length > 0) yield { id: c.id, wants: c.wants, copies };
    }
  }

  /**
   * Whether objects that no ledger names are used. A user receives a large segment before its
   * SHA-256 is checked, and a wrong offset would deliver another user's file.
   */
  private get infersOffsets(): boolean {
    return this.recovery.access === undefined;
  }

  private async read(c: Container, segments: readonly Segment[]): Promise<void> {
    for (const object of this.infersOffsets ? unnamedOf(c) : []) {
      if (c.scans.has(object) || this.lacking(c, segments).length === 0) continue;
      await this.scan(c, object);
    }
    await this.test(c, this.untested(c, segments));
  }

  /** The first object on a sequential target that `read` may need. */
  private nextOnTape(c: Container, segments: readonly Segment[]): Listed | undefined {
    const isOnTape = ({ target }: Listed): boolean =>
      this.recovery.pool.get(target).spec.sequential === true;
    if (!c.listed.some(isOnTape) || this.lacking(c, segments).length === 0) return undefined;
    return [...unnamedOf(c).filter((object) => !c.scans.has(object)),
      ...this.untested(c, segments).length > 0 ? c.listed : []].find(isOnTape);
  }

  private untested(c: Container, segments: readonly Segment[]): Segment[] {
    return segments.filter((s) => !c.tested.has(s.at) && this.ofSegment(c, s).reach === 'suspect');
  }

  private lacking(c: Container, segments: readonly Segment[]): Segment[] {
    for (const segment of segments) this.ask(c, segment);
    return segments.filter((segment) => ![REACHABLE, PURGED].includes(this.ofSegment(c, segment)));
  }

  private ask(c: Container, segment: Segment): void {
    if (c.asked.has(segment.at) || unnamedOf(c).length === 0) return;
    this.pinned.set(c.id, c);
    c.asked.set(segment.at, segment);
    c.scanned = null;
  }

  private ofSegment(c: Container, segment: Segment): Availability {
    this.ask(c, segment);
    const hasPurgeMark = isPurged(c, segment);
    if (hasPurgeMark && this.inUse.get(c.id)?.has(segment.at) !== true) return PURGED;

    const holding = c.copies.filter((copy) => rangeIn(copy, segment) !== null);
    const [best] = holding.map((copy) => this.ofCopy(c, copy, segment.at))
      .sort((a, b) => rankOf(a) - rankOf(b));
    if (best === REACHABLE || this.isScanned(c, segment)) return REACHABLE;

    // A lost object can be put back, but the one that a purge has deleted will not return.
    const isErased = hasPurgeMark &&
      holding.every((copy) => this.up.has(copy.target) && !isAmong(c.listed, copy));
    if (best !== undefined && isErased) return { ...best, reach: 'unknown' };
    return best ?? { reach: 'unknown', reason: `its data is no longer in container ${c.id}` };
  }

  private isScanned(c: Container, { at, sha256 }: Segment): boolean {
    // The agent finds a segment only where the recorded gaps put it.
    if (this.isRecorded) return this.scannedOf(c).some(({ found }) => found.has(at));
    return [...c.scans.values()].some((scan) => scan?.hashes.has(sha256));
  }

  /** @param at the position of the segment */
  private ofCopy(c: Container, copy: Copy, at: number): Availability {
    const { target, key } = copy;
    const where = `target ${target}: ${key}`;
    if (!this.up.has(target)) {
      if (!isReadable(copy)) return { reach: 'gone', reason: `${where} is marked bad` };
      return this.recovery.pool.find(target) === undefined
        ? { reach: 'dropped', reason: `the policy lacks target ${target}` }
        : { reach: 'down', reason: `target ${target} is unreachable` };
    }
    const listed = c.listed.find((o) => isSameObject(o, copy));
    if (listed === undefined) return { reach: 'gone', reason: `${where} is missing` };
    const locked = c.locked.get(copy);
    if (locked !== undefined) {
      return { reach: 'down', reason: this.recovery.redaction.reason(locked) };
    }
    if (isReadable(copy) && listed.size === storedOf(copy).size) return REACHABLE;
    if (c.tested.get(at) === false) return { reach: 'gone', reason: `${where} is corrupt` };
    return { reach: 'suspect',
      reason: `${where} ${isReadable(copy) ? 'has the wrong size' : 'is marked bad'}` };
  }

  private container(id: bigint): Promise<Container> {
    const pinned = this.pinned.get(id);
    if (pinned !== undefined) return Promise.resolve(pinned);
    return this.cache.getOrCompute(id, () => this.load(id));
  }

  private async load(id: bigint): Promise<Container> {
    const prefix = ++this.loads > SINGLE_LISTINGS_MAX ? 'c/' : `c/${id}.`;
    const listed = await Promise.all([...this.up].map((name) => this.listed(name, prefix, id)));
    const c: Container = {
      id, ...await this.ledgerOf(id), listed: listed.flat(),
      learned: [], scans: new Map(), asked: new Map(), scanned: null, tested: new Map(),
      locked: new Map(), isSearched: false,
    };
    this.learnTwins(c);
    if (c.learned.length > 0 && !this.isRecorded) {
      await this.onTwins?.({ id, wants: c.wants, copies: c.learned });
    }
    await this.checkKeys(c);
    return c;
  }

  private async ledgerOf(id: bigint): Promise<Copies & Marked> {
    const c: Copies & Marked = { wants: [], copies: [] };
    for (const source of this.sources) {
      const ledger = await source(id).catch(nullIfCode('ARCHIVE_MALFORMED', this.recovery.warn));
      if (ledger === null) continue;
      addMarks(c, ledger.purged);
      c.wants = ledger.wants;
      c.copies = [...c.copies.filter((a) => !isAmong(ledger.copies, a)), ...ledger.copies];
    }
    return c;
  }

  private async checkKeys(c: Container): Promise<void> {
    for (const copy of c.copies.filter(({ target }) => this.up.has(target))) {
      await checkKeyFor(this.recovery.pool.get(copy.target), copy)
        .catch((e: unknown) => c.locked.set(copy, asScoutfsError(e).message));
    }
  }

  private async listed(target: string, prefix: string, id: bigint): Promise<Listed[]> {
    const listing = this.listings.get(`${target}:${prefix}`) ?? this.list(target, prefix);
    this.listings.set(`${target}:${prefix}`, listing);
    return await Array.fromAsync((await listing)?.under(id) ?? []);
  }

  private async list(name: string, prefix: string): Promise<Listing | null> {
    const table: Listing = this.recovery.newRows();
    try {
      for await (const { key, size } of this.recovery.pool.get(name).io.list(prefix)) {
        const id = containerOfKey(key);
        if (id !== null) await table.add([id, key], { target: name, key, size });
      }
    } catch (e) {
      if (failureOf(e) === null) throw e;
      this.recovery.warn(asScoutfsError(e).message);
      this.up.delete(name);
    }
    return this.up.has(name) ? table : null;
  }

  /** A key is never used for other bytes, so this is a target that was renamed or mirrored. */
  private learnTwins(c: Container): void {
    for (const object of unnamedOf(c)) {
      const twin = c.copies.find((copy) =>
        copy.key === object.key && storedOf(copy).size === object.size);
      if (twin !== undefined) this.learn(c, twinOf(twin, object, this.isCold(object)));
    }
  }

  private learn(c: Container, copy: Copy): void {
    c.copies.push(copy);
    c.learned.push(copy);
  }

  private isCold({ target }: ObjectId): boolean {
    return this.recovery.pool.get(target).io.cold;
  }

  private copyOf(c: Container, object: Listed,
    stored: Pick<Copy, 'size' | 'sha256' | 'gaps' | 'encoding'>): Copy {
    return { ...object, ...stored, cold: this.isCold(object), written: containerTimeMs(c.id),
      verified: 0, bad: null, old: null };
  }

  private async searchLedgers(containers: readonly Container[]): Promise<void> {
    const wanted = containers.filter((c) =>
      !c.isSearched && (c.copies.length === 0 || unnamedOf(c).length > 0));
    if (wanted.length === 0) return;
    const { store, search } = this.recovery;
    const ids = wanted.map((c) => c.id);
    await using excerpt =
      await this.recovery.excerptIfFaster({ paths: ids.map((id) => componentsOf(ledgerPath(id))) });
    const { found } = await findLedgers(excerpt?.store ?? store, ids, search);
    for (const c of wanted) {
      c.isSearched = true;
      const { wants = [], copies = [], purged } = found.get(c.id)?.ledger ?? {};
      addMarks(c, purged);
      if (c.wants.length === 0) c.wants = wants;
      for (const copy of copies) {
        if (!isAmong(c.copies, copy)) this.learn(c, copy);
      }
      this.learnTwins(c);
      await this.checkKeys(c);
    }
  }

  /** @returns false if the target has failed, so that the object may be intact */
  private async scan(c: Container, object: Listed): Promise<boolean> {
    const target = this.recovery.pool.get(object.target);
    c.scans.set(object, null);
    if (target.io.cold) {
      // Healing keeps the offsets, and the agent checks a cold object by its size, too.
      const twin = c.copies.find((copy) => copy.size === object.size);
      if (twin !== undefined && target.codec === null) {
        this.learn(c, twinOf({ ...twin, encoding: undefined, assumed: true }, object, true));
      }
      return true;
    }
    try {
      let encoding: CopyInfo['encoding'];
      const scan = await target.withSlot((held) => scanContainer((async function* () {
        encoding = yield* readUnknown(held, object.key);
      })(), held.pipeline));
      c.scans.set(object, { ...scan, encoding });
      c.scanned = null;
      return true;
    } catch (e) {
      const { code, message } = asScoutfsError(e);
      if (failureOf(e) === null && code !== 'BAD_CONTAINER' && !isBadObject(e)) throw e;
      this.recovery.warn(
        code === 'BAD_CONTAINER' ? `target ${target.name}: ${object.key}: ${message}` : message);
      return code === 'BAD_CONTAINER' || isBadObject(e);
    }
  }

  private scannedOf(c: Container): NonNullable<Container['scanned']> {
    c.scanned ??= [...c.scans].flatMap(([object, scan]) => {
      if (scan === null) return [];
      const { gaps, found } = gapsOfScan(scan, [...c.asked.values()]);
      const { size, sha256, encoding } = scan;
      return { copy: this.copyOf(c, object, { size, sha256, gaps, encoding }), found };
    });
    return c.scanned;
  }

  /** Most members of a bad object are intact, and an older version must not replace those. */
  private async test(c: Container, segments: readonly Segment[]): Promise<void> {
    const copies = c.copies.filter((copy) => isAmong(c.listed, copy));
    if (segments.length === 0 || copies.some((copy) => copy.cold)) return;
    const fetcher = new Fetcher(this.recovery.fetchDeps(),
      () => Promise.resolve({ wants: c.wants, copies }));
    const items = segments.map((segment) => ({ segment }));
    const unfetched = await fetcher.fetch(items, {
      write: () => Promise.resolve(),
      async stream(_, read) {
        for (const chunks = read()[Symbol.asyncIterator](); (await chunks.next()).done !== true;);
      },
    });
    for (const item of items) {
      c.tested.set(item.segment.at, unfetched.get(item)?.outcome !== 'lost');
    }
  }
}
