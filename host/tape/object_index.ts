/**
 * The index on disk: where each object is, and what is known about each cartridge.
 *
 *   state.json           the cartridges; see `save` and `saveCartridge`
 *   objects/BUCKET/KEY   the position of a live object   ┐
 *   deleted/BUCKET/KEY   a tombstone                     │ changed under the index lock,
 *   pending/KEY          a deletion not yet on tape      │ which is held only briefly
 *   cache/BUCKET/KEY     the data of a cached object     ┘
 *   waiting/NAME         the last read that failed because this cartridge was absent
 *   exported/NAME        `export` has moved it to a mail slot, or accepted that it has left
 *   absent               the cartridges that the last inventory lacked, without an export
 *   checked              when a listing last compared the index with the cartridges
 *   forgotten/NAME       what the index knew of the last cartridge that it dropped under this name
 *
 * Invariants
 *   - readers take no lock: every file is replaced atomically
 *   - a lookup reads one file, and a listing only the buckets that can match its prefix
 *   - the highest sequence number wins, so records can be applied repeatedly and in any order
 *   - an entry moves to another copy of its record only after that copy has been read from tape,
 *     or when its own copy is given up. It remembers the other copies as spares.
 *   - a missing or stale index is an error, never an empty one
 */
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import type { Clock } from '../env/clock.js';
import { removeFile, syncPath } from '../env/os/whole_file.js';
import type { TapeConfig } from './config.js';
import { Failure } from './errors.js';
import {
  ifPresent, ifPresentNow, makeDirectory, namesIn, publishJson, readJson, saveFile, withLock,
} from './files.js';
import type { Journal } from './format.js';
import { isName } from './format.js';
import { blocksOf, openCopy, sha256Of } from './spool.js';

const FORMAT = 1;
const INCOMPLETE = 'is incomplete';
const INDEX_WAIT_MS = 60_000;
/** Container ids begin with their time: 6 digits are a few hours. */
const CONTAINER_BUCKET_CHARS = 'c/'.length + 6;
export const RUN_SCAN = 'run scoutfs tape scan';
/** The problem of a cartridge while its cached objects move elsewhere. Journals omit it. */
export const BEING_REMOVED = 'is being removed; finish with scoutfs tape forget';
/** The problems of a cartridge during a reclaim. Journals omit one that is being erased. */
export const BEING_RECLAIMED = 'is being reclaimed';
export const BEING_ERASED = 'is being erased by a reclaim';
/** Stops writes, but another reclaim can still erase the cartridge. */
export const HAD_READ_ERRORS = 'had read errors during a reclaim';

export const relabelledText = (name: string): string =>
  `was labelled again; run scoutfs tape forget --force ${name}, then scoutfs tape scan`;

export interface Cartridge {
  name: string;
  /** Null if only a journal has named the cartridge. */
  id: string | null;
  /** Whether the index has all of its records. */
  isScanned: boolean;
  /** A scan has found another id under its name, and has not read those records. */
  isRelabelled?: boolean;
  isFull: boolean;
  /** Why it takes no more writes, other than being full. */
  problem: string | null;
  /** Consecutive errors while writing, or while spacing to the end of data. */
  writeErrors: number;
  /** The file number of the last label that is known to be on it. */
  lastLabel: number;
  /** The highest sequence number on it; saved before the write, so a higher one is news. */
  sequence: number;
  usedBytes: number;
  /** The offset in an object at which the cartridge ended, although it was empty before. */
  overflowBytes: number | null;
  /** A hash of the cartridge list in its last journal. */
  journalled: string | null;
}

export interface State {
  format: number;
  /** Absent in the index of an earlier release until a scan. */
  pool?: string;
  /** Why the index must not be used until a scan has finished. */
  invalid: string | null;
  cartridges: Cartridge[];
}

export interface Place {
  /** The id of the cartridge, and the file number of the data. */
  cartridge: string;
  file: number;
  /** For a copy by a reclaim, the cartridge's sequence number at that time. */
  copySequence?: number | undefined;
}

export interface Entry extends Place {
  key: string;
  size: number;
  sha256: string;
  sequence: number;
  /** Other copies of the record. They may be bad, or erased by now. */
  spares?: Place[] | undefined;
}

interface Tombstone {
  key: string;
  sequence: number;
  /** Its cartridge was dropped from the index. A scan of that cartridge brings the object back. */
  isLost?: boolean;
}

export interface Waiting {
  cartridge: string;
  key: string;
  lastRequestSec: number;
}

export function newCartridge(name: string, id: string | null): Cartridge {
  return { name, id, isScanned: false, isFull: false, problem: null, writeErrors: 0, lastLabel: 0,
    sequence: 0, usedBytes: 0, overflowBytes: null, journalled: null };
}

export const isInReclaim = ({ problem }: Cartridge): boolean =>
  problem === BEING_RECLAIMED || problem === BEING_ERASED;

export const isLeaving = ({ problem }: Cartridge): boolean =>
  problem === BEING_REMOVED || problem === BEING_ERASED;

export const isSamePlace = (a: Entry | null, b: Entry): boolean =>
  a?.cartridge === b.cartridge && a.file === b.file;

export const isNewer = (a: Place, b: Place): boolean =>
  (a.copySequence ?? 0) > (b.copySequence ?? 0);

const placeOf = ({ cartridge, file, copySequence }: Place): Place =>
  ({ cartridge, file, copySequence });

export const sparesOf = (entry: Entry): Entry[] =>
  (entry.spares ?? []).map((place) => ({ ...entry, ...placeOf(place) }));

const fileName = (key: string): string => key.replaceAll('/', '+');

/** A prefix of the key that ends before its first dot. */
function bucketOf(key: string): string {
  const [stem = ''] = key.split('.');
  return `@${fileName(stem.slice(0, key.startsWith('c/') ? CONTAINER_BUCKET_CHARS : -2))}`;
}

export class ObjectIndex {
  readonly dir: string;

  constructor(private readonly config: TapeConfig, private readonly clock: Clock) {
    this.dir = config.index;
  }

  /** Null if there is no index. */
  find(): State | null {
    if (!fs.existsSync(join(this.dir, 'objects'))) return null;
    const state = this.read<State>(join(this.dir, 'state.json'), 'cartridges');
    if (state === null || state.format === FORMAT) return state;
    throw new Failure('config', `the index in ${this.dir} has a later format; upgrade scoutfs`);
  }

  /** Whether the first `scan` or `label` has ended. */
  wasCompleted(): boolean {
    const state = this.find();
    return state !== null && state.invalid !== INCOMPLETE;
  }

  /** @throws down unless the index is usable */
  load(): State {
    const state = this.find();
    if (state === null) {
      throw new Failure('down', `no index in ${this.dir}; if another host uses this pool, share ` +
        `its index; otherwise ${RUN_SCAN}, or scoutfs tape label CARTRIDGE for a new library`);
    }
    if (state.invalid === null) return state;
    throw new Failure('down', `the index in ${this.dir} ${state.invalid}; ${RUN_SCAN}`);
  }

  /** @throws config if a write would mix two pools */
  checkPool(): void {
    const { pool = this.config.pool, cartridges = [] } = this.find() ?? {};
    if (pool === this.config.pool || cartridges.length === 0) return;
    throw new Failure('config', `the index in ${this.dir} belongs to pool ${pool}, not ${
      this.config.pool}; correct pool or index in the configuration`);
  }

  /** An index that is invalid until the caller has filled it. */
  create(): State {
    const state = { format: FORMAT, invalid: INCOMPLETE, cartridges: [] };
    this.save(state);
    for (const tree of ['objects', 'deleted', 'cache']) makeDirectory(join(this.dir, tree));
    return state;
  }

  /** The caller holds the whole pool (access.ts). */
  save(state: State): void {
    saveFile(join(this.dir, 'state.json'), [`${JSON.stringify(state)}\n`]);
  }

  /**
   * Saves the cartridge that is in the caller's drive, while other drives save theirs.
   * @param change runs first, on the current state and under the lock
   */
  saveCartridge(cartridge: Cartridge, change?: (state: State) => void): Promise<void> {
    return this.locked(() => {
      const state = this.find() ?? this.load();
      state.cartridges = state.cartridges.map((c) => c.name === cartridge.name ? cartridge : c);
      change?.(state);
      this.save(state);
    });
  }

  entry(key: string): Entry | null {
    return this.read<Entry>(this.path('objects', key), 'sha256');
  }

  isDeleted(key: string): boolean {
    return this.tombstone(key) !== null;
  }

  isLost(key: string): boolean {
    return this.tombstone(key)?.isLost === true;
  }

  /** A new record of `key` counts only with a sequence number above this one. */
  lastSequence(key: string): number {
    return Math.max(this.entry(key)?.sequence ?? 0, this.tombstone(key)?.sequence ?? 0);
  }

  *entries(prefix: string): Generator<Entry> {
    const [root, start] = [join(this.dir, 'objects'), fileName(prefix)];
    const buckets = prefix.includes('.') ? [bucketOf(prefix)] : fs.readdirSync(root)
      .filter((bucket) => bucket.startsWith(`@${start}`) || `@${start}`.startsWith(bucket));
    for (const bucket of buckets) {
      const names = ifPresentNow(root, join(root, bucket), (dir) => fs.readdirSync(dir)) ?? [];
      for (const name of names.filter((n) => n.startsWith(start) && !n.startsWith('.'))) {
        const entry = this.read<Entry>(join(root, bucket, name), 'sha256');
        if (entry !== null) yield entry;
      }
    }
  }

  /** Whether a record is neither deleted nor replaced. */
  isLive({ key, sequence }: Entry): boolean {
    const tombstone = this.tombstone(key);
    return (this.entry(key)?.sequence ?? 0) <= sequence &&
      (tombstone === null || tombstone.sequence < sequence + (tombstone.isLost === true ? 1 : 0));
  }

  /** The entry of a record's key, if it names another copy of that record. */
  otherCopy(record: Entry): Entry | null {
    const entry = this.entry(record.key);
    return entry?.sequence === record.sequence && !isSamePlace(entry, record) ? entry : null;
  }

  /**
   * @param data to be cached
   * @param isVerified the caller has read the record intact, and still has its cartridge loaded
   */
  add(entry: Entry, data: Iterable<Uint8Array> | null, isVerified = false): Promise<void> {
    return this.locked(() => {
      if (!this.isLive(entry)) return;
      const old = this.entry(entry.key);
      const others = (old?.sequence === entry.sequence ? [old, ...sparesOf(old)] : [])
        .filter((copy) => !isSamePlace(copy, entry));
      if (!isVerified && others[0] === old) {
        this.writeEntry(old, [...others.slice(1), entry]);
        return;
      }
      if (data !== null) this.write(this.path('cache', entry.key), data);
      this.writeEntry(entry, others);
    });
  }

  /** Gives up the copy that an entry names. @returns whether a spare has replaced it */
  async giveUp(entry: Entry, { cartridges }: State): Promise<boolean> {
    const [spare, ...rest] = sparesOf(entry).filter((copy) => copy.cartridge !== entry.cartridge &&
      cartridges.some((c) => c.id === copy.cartridge && !isLeaving(c)));
    await this.locked(() => {
      if (!isSamePlace(this.entry(entry.key), entry)) return;
      if (spare !== undefined) this.writeEntry(spare, rest);
      else this.bury({ key: entry.key, sequence: entry.sequence, isLost: true });
    });
    return spare !== undefined;
  }

  /** Deletes an object now, and on tape with the next write. */
  delete(key: string): Promise<void> {
    return this.locked(() => {
      const entry = this.entry(key);
      if (entry === null) return;
      const tombstone = { key, sequence: entry.sequence };
      saveFile(join(this.dir, 'pending', fileName(key)), [JSON.stringify(tombstone)]);
      this.bury(tombstone);
    });
  }

  /** Makes a deletion pending again, because its journal is about to be erased. */
  repeatDeletion(tombstone: Tombstone): Promise<void> {
    return this.locked(() => {
      const path = join(this.dir, 'pending', fileName(tombstone.key));
      if ((this.read<Tombstone>(path, 'sequence')?.sequence ?? 0) >= tombstone.sequence) return;
      saveFile(path, [JSON.stringify(tombstone)]);
    });
  }

  applyDeletion(tombstone: Tombstone): Promise<void> {
    return this.locked(() => { this.bury(tombstone); });
  }

  pendingDeletions(countMax = Infinity): Journal['deleted'] {
    const dir = join(this.dir, 'pending');
    return namesIn(dir).slice(0, countMax)
      .flatMap((name) => this.read<Tombstone>(join(dir, name), 'sequence') ?? []);
  }

  /** These deletions are on tape. */
  clearPending(deletions: Journal['deleted']): Promise<void> {
    return this.locked(() => {
      for (const { key, sequence } of deletions) {
        const path = join(this.dir, 'pending', fileName(key));
        if (this.read<Tombstone>(path, 'sequence')?.sequence === sequence) fs.unlinkSync(path);
      }
    });
  }

  /** Opens the cached data of an object; null unless its checksum matches. */
  openCached(entry: Entry): number | null {
    const fd = openCopy(this.path('cache', entry.key), entry.size);
    if (fd === null || sha256Of(blocksOf(fd, 0, entry.size)) === entry.sha256) return fd;
    fs.closeSync(fd);
    return null;
  }

  noteWaiting(cartridge: string, key: string): void {
    makeDirectory(join(this.dir, 'waiting'));
    fs.writeFileSync(join(this.dir, 'waiting', cartridge), key);
  }

  clearWaiting(cartridge: string): void {
    removeFile(join(this.dir, 'waiting', cartridge));
  }

  waiting(): Waiting[] {
    return namesIn(join(this.dir, 'waiting')).filter(isName).flatMap((cartridge) => {
      const path = join(this.dir, 'waiting', cartridge);
      return ifPresent(() => ({ cartridge, key: fs.readFileSync(path, 'utf8'),
        lastRequestSec: Math.floor(fs.statSync(path).mtimeMs / 1000) })) ?? [];
    });
  }

  /** The caller holds the changer's lock. */
  noteExported(cartridge: string): void {
    saveFile(join(this.dir, 'exported', cartridge), []);
  }

  clearExported(cartridge: string): void {
    removeFile(join(this.dir, 'exported', cartridge));
  }

  exported(): Set<string> {
    return new Set(namesIn(join(this.dir, 'exported')));
  }

  /** The caller holds the changer's lock. */
  noteAbsent(cartridges: readonly string[]): void {
    saveFile(join(this.dir, 'absent'), cartridges.map((name) => `${name}\n`));
  }

  absent(): string[] {
    const text = ifPresent(() => fs.readFileSync(join(this.dir, 'absent'), 'utf8')) ?? '';
    return text.split('\n').filter(isName);
  }

  noteChecked(): void {
    publishJson(join(this.dir, 'checked'), { sec: this.clock.now().sec });
  }

  checkedSec(): number {
    return { sec: 0, ...readJson(join(this.dir, 'checked')) }.sec;
  }

  /** The caller holds the whole pool. */
  noteForgotten(cartridge: Cartridge): void {
    saveFile(join(this.dir, 'forgotten', cartridge.name), [JSON.stringify(cartridge)]);
  }

  forgotten(name: string): Cartridge | null {
    return this.read<Cartridge>(join(this.dir, 'forgotten', name), 'lastLabel');
  }

  private writeEntry(entry: Entry, others: Place[]): void {
    const ids = new Set(others.length === 0 ? [] : this.find()?.cartridges.map((c) => c.id));
    const spares = others.filter((copy) => ids.has(copy.cartridge)).map(placeOf);
    this.write(this.path('objects', entry.key),
      [`${JSON.stringify({ ...entry, spares: spares.length > 0 ? spares : undefined })}\n`]);
  }

  private bury(tombstone: Tombstone): void {
    const { key, sequence } = tombstone;
    if ((this.tombstone(key)?.sequence ?? 0) <= sequence) {
      this.write(this.path('deleted', key), [JSON.stringify(tombstone)]);
    }
    if ((this.entry(key)?.sequence ?? Infinity) > sequence) return;
    fs.unlinkSync(this.path('objects', key));
    syncPath(dirname(this.path('objects', key)));
    removeFile(this.path('cache', key));
  }

  private tombstone(key: string): Tombstone | null {
    return this.read<Tombstone>(this.path('deleted', key), 'sequence');
  }

  private path(tree: string, key: string): string {
    return join(this.dir, tree, bucketOf(key), fileName(key));
  }

  private write(path: string, chunks: Iterable<Uint8Array | string>): void {
    makeDirectory(dirname(dirname(path)));
    saveFile(path, chunks);
  }

  private read<T extends object>(path: string, required: keyof T): T | null {
    const text = ifPresentNow(this.dir, path, (file) => fs.readFileSync(file, 'utf8'));
    if (text === null) return null;
    try {
      const value = JSON.parse(text) as T;
      if (required in value) return value;
    } catch {
      // Reported below.
    }
    throw new Failure('down', `${path} is corrupt; remove that file and ${RUN_SCAN}`);
  }

  private locked(action: () => void): Promise<void> {
    return withLock({ path: join(this.dir, 'index.lock'), resource: `the index in ${this.dir}`,
      purpose: 'update', clock: this.clock, waitMs: INDEX_WAIT_MS }, action);
  }
}
