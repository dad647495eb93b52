/**
 * The archive state of one file: the copies that the policy requires, and those in the ledgers.
 * Copy, release, `ls` and `status` all judge a file here.
 *
 * Invariant: a ledger is read after the file's record and references, or was `done` when it was
 * read. A container that is marked dead after that is still protected by those references.
 */
import assert from 'node:assert/strict';
import { pathText } from '../../env/os/path_bytes.js';
import { piecesOf, truncated } from '../../env/pipeline.js';
import type { Fields } from '../../observe/archive/stored.js';
import { countOf, encodeJson, textOf } from '../../observe/archive/stored.js';
import { asScoutfsError } from '../../observe/errors.js';
import { forEachLimit } from '../../util/async.js';
import { BoundedCache } from '../../util/bounded_cache.js';
import { storedRange } from '../format/container_repack.js';
import type { Placement } from '../policy/policy.js';
import { isBusy, markBusy } from '../state/busy.js';
import type { FilePin } from '../state/file_pins.js';
import { isPinName, pinsIn } from '../state/file_pins.js';
import type { Copy, Ledger } from '../state/ledger.js';
import { countsForPolicy, readLedger } from '../state/ledger.js';
import type { FileRecord, Segment } from '../state/record.js';
import {
  FAILED, RECORD_PARTS, recordFor, recordName, recordsIn, referenceName,
} from '../state/record.js';
import { isRequestXattr } from '../state/stage_requests.js';
import { UNVERIFIED, marksVersion } from '../state/unverified.js';
import { isFatal } from '../stop.js';
import { failureOf } from '../targets/target.js';
import { NO_ARCHIVE, SAM_FLAGS, decodeFlags, isGatewayScratch } from '../volume/gateway.js';
import type { Row, RowParts } from '../volume/row.js';
import { isNamedFile, rowOf } from '../volume/row.js';
import { isQuarantined, isStatePath } from '../volume/state_paths.js';
import type { Inode, InodeStat, PosixStat, Volume } from '../volume/volume.js';
import { getJson } from '../volume/volume.js';
import type { Store } from './store.js';

const LEDGER_CACHE_MS = 1000;
const LEDGER_CACHE_MAX = 1000;
const LEDGERS_PARALLEL = 8;
const REASON_CHARS_MAX = 500;
/** The message of a `TargetError`, up to the end of the text that quotes it. */
const TARGET_MESSAGE = /\b(target [^\s:]+): .*/s;
const READS_AHEAD = 4;
const NOWHERE: Placement = { rules: [], copies: [], release: false };

/** The value of the xattr `FAILED`. */
export interface Failure {
  step: string;
  reason: string;
  at: number;
  /** the data version at that time */
  version: string;
  /** the name of a record that does not match the file's contents */
  invalid?: string;
}

export interface FileView {
  ino: bigint;
  posix: PosixStat;
  stat: InodeStat;
  /** of the hidden xattrs */
  names: string[];
  /** not empty */
  paths: Buffer[];
  placement: Placement;
  /** the gateway's flags */
  flags: bigint;
  /** latest first */
  records: FileRecord[];
  /** the record of the file's contents, if any */
  record: FileRecord | null;
  failure: Failure | null;
  /** its blocks may hold another file's data */
  isUnverified: boolean;
  /** including expired ones */
  pins: FilePin[];
}

/**
 * Any user can read a mark with getxattr(2), and a target's error can contain its address. This
 * works on the text, because errors also come from other agents and from stored marks.
 * @param summary follows the target's name, in place of its error
 */
export function publicReason({ reason }: Pick<Failure, 'reason'>, summary = 'failed'): string {
  return reason.replace(TARGET_MESSAGE, (_, target: string) => `${target} ${summary}`);
}

/** Moves a target's error, which agents of earlier releases store, from a mark to the log. */
export async function redactFailure(ctx: Store, file: Inode, failure: Failure): Promise<void> {
  const reason = publicReason(failure);
  if (reason === failure.reason) return;

  await file.setXattr(FAILED, encodeJson({ ...failure, reason }), 'replace');
  const name = await describeFile(ctx.volume, file.ino);
  ctx.log.warn(`cannot ${failure.step} ${name}: ${failure.reason}`);
}

/** @param f the xattr `FAILED` */
export function failureFrom(f: Fields | null): Failure | null {
  return f === null ? null : {
    step: textOf(f['step'], FAILED), reason: textOf(f['reason'], FAILED),
    at: countOf(f['at'], FAILED), version: textOf(f['version'], FAILED),
    ...typeof f['invalid'] === 'string' ? { invalid: f['invalid'] } : {},
  };
}

export async function readFailure(file: Inode): Promise<Failure | null> {
  return failureFrom(await getJson(file, FAILED));
}

/** What `inspectRow` needs. */
export const VIEW_PARTS = {
  filesOnly: true,
  paths: true,
  xattrs: (name: string): boolean => RECORD_PARTS.xattrs(name) || isPinName(name) ||
    isRequestXattr(name) || name === FAILED || name === UNVERIFIED,
} satisfies RowParts;

/** @returns null for anything but a user's regular file that has a name @throws EUCLEAN */
export function inspectRow(ctx: Pick<Store, 'place'>, row: Row | null): FileView | null {
  if (row === null || !isNamedFile(row.posix)) return null;
  // A roll-forward that fails to replace a file leaves it with a second name in the quarantine.
  const paths = row.paths.filter((path) => !isQuarantined(path));
  if (paths.length === 0 || paths.some(isStatePath)) return null;

  const { ino, posix, stat } = row;
  const flags = decodeFlags(row.xattr(SAM_FLAGS));
  const records = recordsIn(row);
  const eligible = paths.filter((path) => !isGatewayScratch(path));
  return {
    ino, posix, stat, names: row.names('hidden'), flags, records, record: recordFor(records, stat),
    paths: eligible.length === 0 ? paths : eligible,
    placement: eligible.length === 0 || (flags & NO_ARCHIVE) !== 0n ? NOWHERE : ctx.place({
      paths: eligible, size: stat.size, uid: posix.uid, gid: posix.gid, project: stat.projectId,
    }),
    failure: failureFrom(row.json(FAILED)),
    isUnverified: marksVersion(row.json(UNVERIFIED), stat.dataVersion),
    pins: pinsIn(row),
  };
}

/** `inspectRow` for an open inode. */
export async function inspect(ctx: Pick<Store, 'volume' | 'place'>, file: Inode,
  known?: InodeStat): Promise<FileView | null> {
  return inspectRow(ctx, await rowOf(ctx.volume, file, VIEW_PARTS, known));
}

/** The ledger of a container, or null if it has none. @throws the error of reading it */
export type Ledgers = (id: bigint) => Ledger | null;

/** Saves reading the same ledger for each of its files. */
export class LedgerCache {
  private readonly entries =
    new BoundedCache<bigint, { atMs: number; ledger: Promise<Ledger | null> }>(LEDGER_CACHE_MAX);

  constructor(private readonly ctx: Pick<Store, 'volume' | 'clock'>) {}

  async get(id: bigint): Promise<Ledger | null> {
    const atMs = this.ctx.clock.monotonicMs();
    const entry = this.entries.get(id);
    if (entry !== undefined && atMs - entry.atMs < LEDGER_CACHE_MS) {
      const ledger = await entry.ledger;
      if (ledger?.done === true) return ledger;
    }
    const ledger = readLedger(this.ctx.volume, id);
    this.entries.set(id, { atMs, ledger });
    return ledger;
  }

  /** Reads the ledgers of the files' records. Call it after reading their rows. */
  async load(files: Iterable<Pick<FileView, 'record'> | null | undefined>): Promise<Ledgers> {
    const ids = new Set<bigint>();
    for (const file of files) {
      for (const { container } of file?.record?.segments ?? []) ids.add(container);
    }

    const ledgers = new Map<bigint, Ledger | null>();
    const errors = new Map<bigint, unknown>();
    await forEachLimit([...ids], LEDGERS_PARALLEL, async (id) => {
      try {
        ledgers.set(id, await this.get(id));
      } catch (e) {
        if (isFatal(e)) throw e;
        errors.set(id, e);
      }
    });
    return (id) => {
      const ledger = ledgers.get(id);
      if (errors.has(id)) throw errors.get(id);
      assert(ledger !== undefined, 'the ledger was not loaded');
      return ledger;
    };
  }

  forget(id: bigint): void {
    this.entries.delete(id);
  }
}

export function holds(copy: Copy, segment: Pick<Segment, 'at' | 'length'>): boolean {
  return storedRange(copy.gaps, { offset: segment.at, length: segment.length }) !== null;
}

export interface Protection {
  /** Why the file needs a new copy; null if its record is usable. */
  unusable: string | null;
  /** The container that makes it unusable, because no target has a good copy of its segment. */
  lostIn?: bigint;
  /** A container in which every good copy of its segment has failed its last read. */
  failingIn?: bigint;
  /** The targets with a good copy of every segment. */
  present: string[];
  /** The containers that lack a copy which the file's rule asks for. */
  lacking: { ledger: Ledger; targets: string[] }[];
}

/**
 * A `dead` mark is final, so an online file is copied again. References protect what is offline.
 * A partly offline file cannot be copied, so it relies on a container that a sweep has found to be
 * needed: a deletion then takes a new mark and a new search, which finds the file.
 */
function isRemoved({ dead }: Ledger, { onlineBlocks, offlineBlocks }: InodeStat): boolean {
  if (dead === null || dead.revived === true || onlineBlocks === 0) return false;
  return offlineBlocks === 0 || dead.needed !== true;
}

/** Compares the ledgers of a file's record with the file's rule. */
export function protectionIn(ctx: Pick<Store, 'policy'>, view: FileView, ledgers: Ledgers):
Protection {
  const { record } = view;
  const unusable = (why: string): Protection => ({ unusable: why, present: [], lacking: [] });
  if (record === null) return unusable('it has no copy yet');
  if (view.failure?.invalid === recordName(record)) return unusable(publicReason(view.failure));
  const configured = ctx.policy.targets.map((target) => target.name);
  const result: Protection = { unusable: null, present: configured, lacking: [] };
  for (const segment of record.segments) {
    const id = segment.container;
    if (!view.names.includes(referenceName(id))) return unusable(`no reference to container ${id}`);
    const ledger = ledgers(id);
    if (ledger === null) return unusable(`container ${id} has no ledger`);
    if (isRemoved(ledger, view.stat)) return unusable(`container ${id} was removed`);
    const good = ledger.copies.filter((c) => countsForPolicy(c) && configured.includes(c.target));
    const present = good.filter((c) => holds(c, segment)).map((c) => c.target);
    const targets = view.placement.copies.filter((name) => !present.includes(name));
    if (present.length === 0) {
      return { ...unusable(`container ${id} has no good copy`), lostIn: id };
    }
    if (!good.some((c) => holds(c, segment) && c.failing === undefined)) result.failingIn = id;
    result.present = result.present.filter((name) => present.includes(name));
    if (targets.length > 0) result.lacking.push({ ledger, targets });
  }
  return result;
}

/** `protectionIn` for a single file. */
export async function protectionOf(ctx: Pick<Store, 'policy'>, view: FileView,
  ledgers: LedgerCache): Promise<Protection> {
  return protectionIn(ctx, view, await ledgers.load([view]));
}

/** A path or an inode number for messages. Quoted, so that it is inert on a terminal. */
export async function describeFile(volume: Volume, ino: bigint): Promise<string> {
  const [path] = await volume.paths(ino).catch(() => []);
  return path === undefined ? `inode ${ino}` : `"${pathText(path).replaceAll('"', '\\x22')}"`;
}

export interface MarkOptions {
  /** Keep an existing mark. Every change moves the file in the index and changes its ctime. */
  once?: boolean;
  /** This record does not match the file's contents. */
  invalid?: FileRecord;
  /** The caller has logged the reason. */
  isLogged?: boolean;
  /** Every copy is missing or corrupt. */
  isLost?: boolean;
}

/** Logs why a step failed for a file, and marks the file for the hourly retry. */
export async function markFailed(ctx: Store, ino: bigint,
  step: 'copy' | 'release' | 'stage' | 'verify', why: unknown,
  { once = step === 'stage', invalid, isLogged = false, isLost = false }: MarkOptions = {}):
Promise<void> {
  if (isFatal(why)) throw why;
  ctx.stop.check();
  // The file was deleted or changed meanwhile.
  if (asScoutfsError(why).errno === 'ESTALE') return;
  if (isBusy(why)) return markBusy(ctx.volume, ino);
  const reason = asScoutfsError(why).message.slice(0, REASON_CHARS_MAX);
  ctx.stats.counters.failedFiles++;
  if (!isLogged) ctx.log.warn(`cannot ${step} ${await describeFile(ctx.volume, ino)}: ${reason}`);
  try {
    await using file = await ctx.volume.open(ino);
    if (file?.posix.type !== 'file') return;
    const before = await readFailure(file).catch(() => null);
    if (once && before !== null) {
      await redactFailure(ctx, file, before);
      return;
    }

    const kind = isLost ? 'copy missing or corrupt' : failureOf(why) ?? asScoutfsError(why).errno;
    const summary = `failed on host ${ctx.effects.process.host} (${kind})`;
    await file.setXattr(FAILED, encodeJson({
      step, reason: publicReason({ reason }, summary),
      at: ctx.now(), version: (await file.stat()).dataVersion,
      invalid: invalid === undefined ? before?.invalid : recordName(invalid),
    }));
  } catch (e) {
    // An inode that cannot even be marked must not stop the others; the rescan finds it again.
    // A full metadata device affects all files, so the caller must repeat its work.
    if (isFatal(e) || asScoutfsError(e).errno === 'ENOSPC') throw e;
  }
}

/**
 * Reads a range of a file, with read-ahead. Another agent can release the file meanwhile; the read
 * then waits for this process's own stager, which finds the inode in `ctx.reading`.
 */
export async function* readRange(ctx: Store, file: Inode, offset: number, length: number):
AsyncGenerator<Uint8Array, void, undefined> {
  const { pipeline, tuning: { smallBytes } } = ctx;
  // Simulations scale the reads down with `smallBytes`.
  const itemBytes = Math.min(pipeline.chunkBytes, 2 * smallBytes);
  const range = { offset, length };
  ctx.reading.set(file.ino, [...ctx.reading.get(file.ino) ?? [], range]);
  try {
    const chunks = length <= smallBytes ? [await file.read(offset, length)] : pipeline.ahead(
      piecesOf(offset, length, itemBytes), { depth: READS_AHEAD, itemBytes }, async (piece) => {
        const buffer = pipeline.buffers.take(piece.length);
        return truncated(buffer, await file.readInto(buffer, piece.offset));
      });
    for await (const bytes of chunks) {
      ctx.stop.check();
      if (bytes.length > 0) yield bytes;
      // A later read can have data if the file has grown again, but it would not follow these.
      if (bytes.length < itemBytes) return;
    }
  } finally {
    const others = ctx.reading.get(file.ino)?.filter((each) => each !== range) ?? [];
    if (others.length === 0) ctx.reading.delete(file.ino);
    else ctx.reading.set(file.ino, others);
  }
}
