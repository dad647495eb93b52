/**
 * Ledgers: one file without data per container, `.scoutfs-archive/containers/XX/ID`, whose xattrs
 * list the container's objects on the targets.
 *
 *   arc.want.TARGET       {since?}            the target should have a copy; `since` if it was
 *                                             added later, for some of the members
 *   arc.more.TARGET       {since}             a member may be in none of the target's copies
 *   arc.put.TARGET:KEY    {since,purge?}      an upload was started
 *   arc.copy.TARGET:KEY   {size,sha256,gaps,cold,written,verified,...}   a confirmed upload
 *   arc.bad.TARGET:KEY    {since,reason}      the object is missing or corrupt
 *   arc.old.TARGET:KEY    {since,seq?}        the object was replaced or abandoned (`Retired`)
 *   arc.locked.TARGET:KEY {since,until}       its deletion waits for the end of its Object Lock
 *   arc.done              {since}             the writer has set all references
 *   arc.dead              {since,seq?,needed?,revived?}   no file refers to the container
 *   arc.died              {dead,seq}          the ledger's sequence number under that dead mark
 *   arc.expired           {dead}              the sweep has begun to delete it under that mark
 *   arc.purged.TIME.AT    {members}           these members were purged (`purge_marks.ts`)
 *   arc.into.ID           {since}             members were merged into that container
 *   arc.pieces.AT                             hashes within a large segment (`piece_hashes.ts`)
 *   srch.arc.resume.HASH                      a segment of an unfinished copy (`copy/resume.ts`)
 *   srch.arc.thaw         {since,target,size} thawed for a repair (`keeper/thaw_window.ts`)
 *   srch.arc.repair       {since}             a wanted copy may be missing or bad
 *
 * Invariants
 *   - each fact has its own xattr, so a stalled agent cannot overwrite a newer fact
 *   - `put` is durable before the upload starts. The agent that removes it decides the outcome:
 *     it sets either `copy` or `old`.
 *   - `old` and `dead` are final: such objects are still read, but permit no release unless
 *     the mark is `revived`, or is `needed` and the file is partly offline
 */
import type { Random } from '../../env/random.js';
import { PIECES } from '../../observe/archive/pieces.js';
import { CONTAINERS_DIR, STATE_DIR, ledgerDir, ledgerPath }
  from '../../observe/archive/state_dir.js';
import type { Fields } from '../../observe/archive/stored.js';
import { ARC, countOf, decodeJson, encodeJson, fieldsOf, sha256Of, textOf, u64Of }
  from '../../observe/archive/stored.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { StoredCopy } from '../format/container_repack.js';
import type { RowParts, XattrRow } from '../volume/row.js';
import { xattrRowOf } from '../volume/row.js';
import { readStateXattrs } from '../volume/row_pages.js';
import type { Inode, Volume } from '../volume/volume.js';
import { getJson } from '../volume/volume.js';
import { list, tuple } from './decoders.js';
import type { Marked } from './purge_marks.js';
import { addMarks, decodeMarks } from './purge_marks.js';
import { ON_LEDGER } from './xattrs.js';

export { CONTAINERS_DIR, PIECES, ledgerDir, ledgerPath };

/** Passes take one directory at a time: it bounds their memory, and is their unit of progress. */
export const LEDGER_DIRS = 256;
export const DONE = ON_LEDGER.done.xattr;
export const DEAD = ON_LEDGER.dead.xattr;
const DIED = ON_LEDGER.died.xattr;
export const EXPIRED = ON_LEDGER.expired.xattr;
export const REPAIR = ON_LEDGER.repair.xattr;

const ID_RANDOM_BITS = 20n;
const OBJECT_XATTR = /^scoutfs\.hide\.arc\.(put|copy|bad|old|locked)\.(.+):([^:]+)$/s;
const WANT = ON_LEDGER.want.xattr;
const MORE = ON_LEDGER.more.xattr;
const INTO = /^scoutfs\.hide\.arc\.into\.(\d{1,20})$/;

export interface ObjectId {
  target: string;
  key: string;
}

/** Since when something has not been needed. */
export interface Retired {
  since: number;
  /** The catalogue has this fact once it covers the ledger at this sequence number. */
  seq?: bigint;
  /** A file was found that still refers to it. */
  needed?: boolean;
  /** Referenced before the mark could expire (`restore/copy_references.ts`). Permits a release. */
  revived?: boolean;
  /** Its deletion has begun. */
  expired?: boolean;
  /** The start of an upload that a purge has cancelled. Its writer may still finish it. */
  started?: number;
}

/** The object of a compressed or encrypted copy (`codec/container_codec.ts`). */
export interface Encoding {
  /** Of the stored bytes. */
  size: number;
  sha256: string;
  /** The gzip frames per entry of the table. */
  stride: number;
  /** The stored length of each entry, as LEB128 numbers in Base64. */
  frames: string;
  /** `header` is in Base64. */
  age?: { header: string; recipients: readonly string[] };
}

/** `size` and `sha256` are of the tar file. `storedOf` gives those of the object. */
export interface CopyInfo extends StoredCopy {
  /** `sha256` is that of another copy (`store/assumed_hash.ts`). */
  assumed?: true | undefined;
  encoding?: Encoding | undefined;
  /** The object must be thawed before it is read. */
  cold: boolean;
  written: number;
  verified: number;
  /** The number of live files at the repack; another one is useless until that changes. */
  packedFiles?: number;
  /** Since when its reads fail although its target answers (`store/unreadable.ts`). */
  failing?: number | undefined;
}

export interface Copy extends ObjectId, CopyInfo {
  bad: { since: number; reason: string } | null;
  old: Retired | null;
}

export interface Lock extends ObjectId {
  since: number;
  until: number;
}

export interface Ledger extends Marked {
  id: bigint;
  wants: string[];
  /** Those of `wants` that the container was not written for. */
  added: string[];
  /** Targets whose copies lack a member that belongs there. */
  more: string[];
  copies: Copy[];
  /** `purge`: it is the repack of a purge, and so lacks the purged members. */
  uploads: (ObjectId & { since: number; purge?: true })[];
  /** includes abandoned uploads, which have no copy */
  old: (ObjectId & Retired)[];
  /** The objects whose deletion was due, but has met a lock. */
  locked?: Lock[];
  /** The containers that members were merged into. */
  into: bigint[];
  done: boolean;
  dead: Retired | null;
  repair: boolean;
}

export function newContainerId(timeMs: number, random: Random): bigint {
  return (BigInt(timeMs) << ID_RANDOM_BITS) + BigInt(random.below(2 ** Number(ID_RANDOM_BITS)));
}

export function containerTimeMs(id: bigint): number {
  return Number(id >> ID_RANDOM_BITS);
}

/** A key that was never used before. */
export function newContainerKey(id: bigint, random: Random): string {
  return `c/${id}.${Buffer.from(random.bytes(8)).toString('hex')}.tar`;
}

/** @returns null for the key of anything but a container */
export function containerOfKey(key: string): bigint | null {
  const id = /^c\/(\d{1,20})\.[0-9a-f]+\.tar(?:\.gz(?:\.age)?)?$/.exec(key)?.[1];
  return id === undefined ? null : BigInt(id);
}

/** @returns null if the inode is no ledger */
export async function containerOfInode(volume: Volume, ino: bigint): Promise<bigint | null> {
  return containerOfPath((await volume.paths(ino))[0]?.toString() ?? '');
}

export function containerOfPath(path: string): bigint | null {
  const id = /\/(\d{1,20})$/.exec(path)?.[1];
  return id !== undefined && path === ledgerPath(BigInt(id)) ? BigInt(id) : null;
}

export function wantName(target: string): string {
  return WANT + target;
}

export function moreName(target: string): string {
  return MORE + target;
}

export function intoName(id: bigint): string {
  return `${ON_LEDGER.into.xattr}${id}`;
}

export const objectKey = ({ target, key }: ObjectId): string => `${target}:${key}`;

export function objectName(fact: 'put' | 'copy' | 'bad' | 'old' | 'locked', o: ObjectId): string {
  return `${ARC}${fact}.${objectKey(o)}`;
}

/** @returns null unless the xattr describes a copy */
export function targetOfCopyName(name: string): string | null {
  const [, fact, target = null] = OBJECT_XATTR.exec(name) ?? [];
  return fact === 'copy' ? target : null;
}

/** Whether `copy` has every member that `other` has. */
export function hasAllOf(copy: Copy, other: Copy): boolean {
  return copy.gaps.every(([start, bytes]) =>
    other.gaps.some(([from, length]) => from <= start && start + bytes <= from + length));
}

export function isSameObject(a: ObjectId, b: ObjectId): boolean {
  return a.target === b.target && a.key === b.key;
}

export function isAmong(objects: readonly ObjectId[], object: ObjectId): boolean {
  return objects.some((each) => isSameObject(each, object));
}

export function encodeCopy(copy: CopyInfo): Buffer {
  const { size, sha256, gaps, cold, written, verified, packedFiles, encoding, failing } = copy;
  return encodeJson({ size, sha256, gaps, cold, written, verified, packedFiles, encoding, failing,
    members: copy.members, names: copy.names, assumed: copy.assumed });
}

/** The size and SHA-256 of a copy's object. */
export function storedOf(copy: Pick<CopyInfo, 'size' | 'sha256' | 'encoding'>):
{ size: number; sha256: string } {
  return copy.encoding ?? copy;
}

export function encodingOf(f: Fields, what: string): Encoding {
  const age = f['age'] === undefined ? null : fieldsOf(f['age'], what);
  return {
    size: countOf(f['size'], what), sha256: sha256Of(f['sha256'], what),
    stride: Math.max(1, countOf(f['stride'], what)), frames: textOf(f['frames'], what),
    ...age && { age: { header: textOf(age['header'], what),
      recipients: list(textOf)(age['recipients'], what) } },
  };
}

function copyInfoOf(f: Fields, what: string): CopyInfo {
  return {
    size: countOf(f['size'], what), sha256: sha256Of(f['sha256'], what), cold: f['cold'] === true,
    gaps: list(tuple(countOf, countOf))(f['gaps'], what),
    written: countOf(f['written'], what), verified: countOf(f['verified'], what),
    ...f['packedFiles'] === undefined ? {} : { packedFiles: countOf(f['packedFiles'], what) },
    ...f['members'] !== undefined && { members: countOf(f['members'], what) },
    ...typeof f['names'] === 'string' && { names: f['names'] },
    ...f['assumed'] === true && { assumed: true },
    ...f['failing'] !== undefined && { failing: countOf(f['failing'], what) },
    ...f['encoding'] !== undefined && { encoding: encodingOf(fieldsOf(f['encoding'], what), what) },
  };
}

function retiredOf(f: Fields, what: string): Retired {
  return {
    since: countOf(f['since'], what),
    ...f['seq'] === undefined ? {} : { seq: u64Of(f['seq'], what) },
    ...f['needed'] === true ? { needed: true } : {},
    ...f['revived'] === true ? { revived: true } : {},
    ...f['started'] !== undefined && { started: countOf(f['started'], what) },
  };
}

/** Decodes the xattrs of a ledger file, from the volume or from the catalogue. @throws EUCLEAN */
export function decodeLedger(id: bigint, xattrs: ReadonlyMap<string, Uint8Array>): Ledger {
  const what = `ledger ${id}`;
  const get = <T>(name: string, decode: (f: Fields, what: string) => T): T | null => {
    const value = xattrs.get(name);
    return value === undefined ? null : decode(decodeJson(value, what), what);
  };
  const ledger: Ledger = {
    id, wants: [], added: [], more: [], copies: [], uploads: [], old: [],
    into: [...xattrs.keys()].flatMap((name) => INTO.exec(name)?.[1] ?? []).map(BigInt),
    done: xattrs.has(DONE), dead: get(DEAD, retiredOf), repair: xattrs.has(REPAIR),
  };
  const [{ dead }, died, expired] = [ledger, get(DIED, (f) => f), get(EXPIRED, (f) => f)];
  if (dead !== null && died?.['dead'] === dead.since) dead.seq = u64Of(died['seq'], what);
  if (dead !== null && expired?.['dead'] === dead.since) dead.expired = true;
  for (const [name, value] of xattrs) {
    addMarks(ledger, decodeMarks(name, value, what));
    if (name.startsWith(MORE)) ledger.more.push(name.slice(MORE.length));
    if (name.startsWith(WANT)) {
      ledger.wants.push(name.slice(WANT.length));
      if ('since' in decodeJson(value, what)) ledger.added.push(name.slice(WANT.length));
    }
    const [, fact, target, key] = OBJECT_XATTR.exec(name) ?? [];
    if (target === undefined || key === undefined) continue;
    const o = { target, key };
    const fields = decodeJson(value, what);
    if (fact === 'put') {
      ledger.uploads.push({ ...o, since: countOf(fields['since'], what),
        ...fields['purge'] === true && { purge: true } });
    }
    if (fact === 'old') ledger.old.push({ ...o, ...retiredOf(fields, what) });
    if (fact === 'locked') {
      (ledger.locked ??= []).push(
        { ...o, since: countOf(fields['since'], what), until: countOf(fields['until'], what) });
    }
    if (fact !== 'copy') continue;
    ledger.copies.push({
      ...o, ...copyInfoOf(fields, what), old: get(objectName('old', o), retiredOf),
      bad: get(objectName('bad', o), (f) =>
        ({ since: countOf(f['since'], what), reason: textOf(f['reason'], what) })),
    });
  }
  return ledger;
}

/** What `ledgerXattrsIn` needs. */
export const LEDGER_PARTS =
  { xattrs: (name: string): boolean => !name.startsWith(PIECES) } satisfies RowParts;

/** For `decodeLedger`. */
export function ledgerXattrsIn(row: XattrRow): Map<string, Buffer> {
  const names = row.names('hidden').filter(LEDGER_PARTS.xattrs);
  return new Map(names.map((name) => [name, row.xattr(name) as Buffer]));
}

export async function readLedgerOf(file: Inode, id: bigint): Promise<Ledger> {
  return decodeLedger(id, ledgerXattrsIn(await xattrRowOf(file, LEDGER_PARTS.xattrs)));
}

/** @returns null when the volume has no such container */
export async function readLedger(volume: Volume, id: bigint): Promise<Ledger | null> {
  const row = await readStateXattrs(volume, ledgerPath(id), LEDGER_PARTS.xattrs);
  return row && decodeLedger(id, ledgerXattrsIn(row));
}

/**
 * Call it before changing a ledger that may be dead. `keep` counts from the part that has covered
 * the ledger, so every verification would start it again.
 */
export async function fixDeadSeq(file: Inode): Promise<void> {
  const dead = (await getJson(file, DEAD))?.['since'];
  if (dead === undefined || (await getJson(file, DIED))?.['dead'] === dead) return;
  await file.setXattr(DIED, encodeJson({ dead, seq: (await file.stat()).metaSeq }));
}

/** Marks a container as dead, and its deletion as begun. */
export async function markExpired(file: Inode, since: number): Promise<void> {
  await file.setXattr(DEAD, encodeJson({ since }));
  await file.setXattr(EXPIRED, encodeJson({ dead: since }));
}

/** Opens a ledger for a change that must not prolong `keep`. @returns null if there is none */
export async function openForChange(volume: Volume, id: bigint): Promise<Inode | null> {
  const file = await volume.openPath(ledgerPath(id));
  try {
    if (file !== null) await fixDeadSeq(file);
    return file;
  } catch (e) {
    await file?.[Symbol.asyncDispose]();
    throw e;
  }
}

/** Creates a ledger without facts. @returns false when it exists */
export async function createLedgerFile(volume: Volume, id: bigint): Promise<boolean> {
  await volume.create(ledgerDir(id), 'directory').catch(async (e: unknown) => {
    if (asScoutfsError(e).errno !== 'ENOENT') throw e;
    // A blocked reader needs its ledger before the agent has restored a removed state directory.
    for (const dir of [STATE_DIR, CONTAINERS_DIR, ledgerDir(id)]) {
      await volume.create(dir, 'directory');
    }
  });
  if (!await volume.create(ledgerPath(id), 'file')) return false;
  await volume.pad(ledgerPath(id));
  return true;
}

export interface LedgerEntry {
  id: bigint;
  ino: bigint;
}

export const dirNrOf = (id: bigint): number => Number(id % BigInt(LEDGER_DIRS));

/** The numbers of the ledger directories that exist, ascending. */
export async function ledgerDirs(volume: Volume): Promise<number[]> {
  const numbers: number[] = [];
  await using top = await volume.openPath(CONTAINERS_DIR);
  for await (const { name } of top?.entries() ?? []) {
    if (/^[0-9a-f]{2}$/.test(name.toString())) numbers.push(parseInt(name.toString(), 16));
  }
  return numbers.sort((a, b) => a - b);
}

export async function ledgersIn(volume: Volume, dirNr: number): Promise<LedgerEntry[]> {
  const found: LedgerEntry[] = [];
  await using dir = await volume.openPath(ledgerDir(BigInt(dirNr)));
  for await (const { name, ino } of dir?.posix.type === 'directory' ? dir.entries() : []) {
    const id = /^\d{1,20}$/.test(name.toString()) ? BigInt(name.toString()) : null;
    if (id !== null && dirNrOf(id) === dirNr) found.push({ id, ino });
  }
  return found;
}

/** The containers with their ledgers' inodes. */
export async function* ledgerEntries(volume: Volume): AsyncGenerator<LedgerEntry, void, undefined> {
  for (const dirNr of await ledgerDirs(volume)) yield* await ledgersIn(volume, dirNr);
}

/** The IDs of all containers. */
export async function* ledgerIds(volume: Volume): AsyncGenerator<bigint, void, undefined> {
  for await (const { id } of ledgerEntries(volume)) yield id;
}

export function lockOn({ locked }: Ledger, o: ObjectId): Lock | undefined {
  return locked?.find((lock) => isSameObject(lock, o));
}

/**
 * Whether a copy is not known to be missing or corrupt. That includes replaced copies. Only a probe
 * shows that the object exists now (`confirmedCopies` in `store/objects.ts`).
 */
export function isReadable(copy: Copy): boolean {
  return copy.bad === null;
}

/** Whether a copy is readable and has not been replaced. */
export function countsForPolicy(copy: Copy): boolean {
  return isReadable(copy) && copy.old === null;
}

/** Whether the container has a file's present contents, or a version within `keep`. */
export function isRetained(ledger: Ledger): boolean {
  return !isUnused(ledger) || ledger.dead?.expired !== true;
}

/** Whether no existing file needs the container. */
export function isUnused({ dead }: Ledger): boolean {
  return dead !== null && dead.needed !== true;
}

/** The targets of the policy that should have members of a container, and may lack some. */
export function lackingTargets(policy: { targets: readonly { name: string }[] }, ledger: Ledger):
string[] {
  const names = policy.targets.map((target) => target.name);
  // Only the files that exist can be rescued without a source.
  const hasSource = ledger.copies.some((c) => isReadable(c) && names.includes(c.target));
  if (!isRetained(ledger) || (isUnused(ledger) && !hasSource)) return [];
  return names.filter((name) => {
    const copies = ledger.copies.filter((c) => c.target === name && c.old === null);
    if (!ledger.wants.includes(name)) return false;
    if (copies.some((c) => countsForPolicy(c) && c.gaps.length === 0)) return false;
    // Copies with gaps can hold different members.
    return copies.length === 0 || !copies.every(countsForPolicy) || ledger.more.includes(name);
  });
}
