/**
 * Searches the targets for the data of a purged path. It changes nothing.
 *
 * A version leaves the catalogue after `keep`, but stays in a container that is mostly in use. The
 * tar headers are therefore read wherever the catalogue does not list every member.
 *
 * Invariants
 *   - whatever cannot be listed or read is reported, because it may have the data
 *   - a member that an existing file refers to is never purged
 *   - memory holds one container
 */
import { asScoutfsError } from '../../../observe/errors.js';
import { joinSorted } from '../../../util/join.js';
import type { U64Set } from '../../../util/u64_set.js';
import { listMembers, scanContainer } from '../../format/container_repack.js';
import { latin1 } from '../../format/tar.js';
import type { PooledTarget } from '../../pool/target_pool.js';
import type { Erasure } from '../../reclaim/erasure.js';
import { holdsPurged, isWhollyPurged } from '../../reclaim/erasure.js';
import { SpillTable, containerPrefix } from '../../spill/spill_table.js';
import type { Copy, Ledger, ObjectId } from '../../state/ledger.js';
import {
  containerOfKey, containerTimeMs, decodeLedger, hasAllOf, isAmong, isReadable, isSameObject,
  ledgerIds, lockOn, readLedger,
} from '../../state/ledger.js';
import { membersOf } from '../../state/members.js';
import type { MemberRange } from '../../state/record.js';
import type { Context } from '../../store/context.js';
import { liveAgents } from '../../store/heartbeat.js';
import { holds } from '../../store/inspect.js';
import { isBadObject, readRange, readUnknown } from '../../store/objects.js';
import { collect, failureOf, isMissingOn, unlessMissing } from '../../targets/target.js';
import { MINUTE_MS } from '../../tuning.js';
import type { ListedMember, PurgeHistory } from './history.js';

const CONTAINER_PREFIX = 'c/';
/** For how long an upload may belong to a writer without a heartbeat, such as `archive copy`. */
const UNSEEN_WRITER_MS = 60 * MINUTE_MS;

/** A place that has the data, or may have it. */
export interface Holder {
  target: string;
  /** Null for the whole target. */
  key: string | null;
  /** Why a purge cannot erase it now; null if it can. */
  obstacle: string | null;
  /** When the obstacle ends, if that is known. */
  untilMs?: number;
}

interface Member extends MemberRange, Pick<ListedMember, 'fate' | 'paths'> {
  /** Only the catalogue has it. */
  sha256?: string;
}

export interface Finding {
  id: bigint;
  /** Those that are purged or moved, and still stored. */
  members: Member[];
  holders: Holder[];
  erasure: Erasure;
  isWhole: boolean;
  /** Data of the path was seen, and is not only suspected. */
  isCertain: boolean;
}

/** `version`: a bucket has some version of it, which may be the current one. */
interface Stored extends ObjectId {
  kind: 'object' | 'version' | 'upload';
}

/** @throws what is no fault of a target or an object */
function faultOf(e: unknown): string {
  const { code, message } = asScoutfsError(e);
  if (failureOf(e) === null && code !== 'BAD_CONTAINER' && !isBadObject(e)) throw e;
  return message;
}

class ContainerSearch {
  private readonly members = new Map<number, Member>();
  private readonly holders: Holder[] = [];
  private readonly selected: ObjectId[] = [];
  private readonly pending: ObjectId[] = [];
  /** The copies whose members are not all known, with the reason. */
  private readonly unsearched = new Map<Copy, string>();
  /** Without those that are known to be missing. */
  private readonly copies: Copy[] = [];
  private isInOtherObject = false;

  /** @param listed the targets that `stored` is from */
  constructor(private readonly ctx: Context, private readonly history: PurgeHistory,
    private readonly listed: ReadonlySet<string>, private readonly ledger: Ledger,
    private readonly stored: readonly Stored[]) {}

  async run(): Promise<Finding> {
    const { copies, holders, ledger, unsearched } = this;
    for (const copy of ledger.copies) if (await this.mayExist(copy)) copies.push(copy);
    const { members, formerTargets } = await this.history.of(ledger.id);
    for (const member of members) this.members.set(member.at, member);
    if (!copies.some((copy) => copy.members === members.length)) await this.readHeaders();
    if (this.purged.length > 0) await this.spareReferenced();

    const all = [...this.members.values()].sort((a, b) => a.at - b.at);
    const erasure: Erasure = {
      purged: this.purged.map(({ at, length }) => ({ at, length })),
      others: all.filter(({ fate }) => fate !== 'purged')
        .map(({ at, length, sha256 }) => ({ at, length, isListed: sha256 !== undefined })),
      objects: this.selected, pending: this.pending, isComplete: unsearched.size === 0,
    };
    const isWhole = isWhollyPurged(ledger, erasure);
    for (const copy of copies) {
      const fault = unsearched.get(copy);
      if (holdsPurged(copy, erasure)) await this.addCopy(copy, isWhole);
      else if (fault !== undefined) this.add(copy, `it cannot be searched: ${fault}`);
    }
    // A kill can leave the entry of a deleted object.
    for (const copy of ledger.copies.filter((each) => !copies.includes(each))) {
      if (holdsPurged(copy, erasure) && (copy.old !== null || isWhole)) {
        this.selected.push({ target: copy.target, key: copy.key });
      }
    }

    const isClean = erasure.purged.length === 0 &&
      copies.some((copy) => copy.gaps.length === 0 && !unsearched.has(copy));
    if (!isClean) await this.addOtherObjects();
    for (const target of erasure.purged.length > 0 ? formerTargets : []) {
      if (ledger.copies.some((copy) => copy.target === target)) continue;
      this.add({ target, key: `${CONTAINER_PREFIX}${ledger.id}.*` },
        'its target was forgotten: erase that storage yourself');
    }

    const stored = all.filter((m) => m.fate !== 'other' && copies.some((copy) => holds(copy, m)));
    return { id: ledger.id, members: stored, holders, erasure, isWhole,
      isCertain: stored.length > 0 || this.isInOtherObject };
  }

  private get purged(): Member[] {
    return [...this.members.values()].filter(({ fate }) => fate === 'purged');
  }

  private add({ target, key }: ObjectId, obstacle: string | null, untilMs?: number): void {
    this.holders.push({ target, key, obstacle, ...untilMs !== undefined && { untilMs } });
  }

  /** Leaves an object to the sweep. */
  private select({ target, key }: ObjectId, obstacle: string | null = null, untilMs?: number):
  void {
    this.selected.push({ target, key });
    this.add({ target, key }, obstacle, untilMs);
  }

  /** A copy can be newer than the listing. */
  private async mayExist(copy: Copy): Promise<boolean> {
    if (!this.listed.has(copy.target)) return true;
    return isAmong(this.stored, copy) ||
      !await isMissingOn(this.ctx.targets.get(copy.target).io, copy.key);
  }

  private whyOutOfReach({ target }: ObjectId): string | null {
    const spec = this.ctx.targets.find(target)?.spec;
    if (spec === undefined) return 'its target has left the policy: erase that storage yourself';
    if (spec.sequential === true) return 'it is on tape, until its cartridge is erased';
    return this.listed.has(target) ? null : 'its target cannot be listed';
  }

  /** Reads as few copies as have all members between them. */
  private async readHeaders(): Promise<void> {
    const searched: Copy[] = [];
    const isCovered = (copy: Copy): boolean => searched.some((other) => hasAllOf(other, copy));
    const rank = (copy: Copy): number => Number(copy.cold || !isReadable(copy));

    for (const copy of this.copies.toSorted((a, b) => rank(a) - rank(b) || b.size - a.size)) {
      if (isCovered(copy)) continue;
      const fault = this.whyOutOfReach(copy) ?? await this.readCopy(copy).then(() => null, faultOf);
      if (fault === null) searched.push(copy);
      else this.unsearched.set(copy, fault);
    }
    for (const copy of this.copies.filter(isCovered)) this.unsearched.delete(copy);
  }

  private async readCopy(copy: Copy): Promise<void> {
    const found = await this.ctx.targets.get(copy.target).withSlot((held) =>
      listMembers(copy, (range) => collect(readRange(held, copy, range))));
    for (const member of found.filter(({ at }) => !this.members.has(at))) {
      const judged = await this.history.judgeUnlisted(this.ledger.id, member);
      this.members.set(member.at, { ...member, ...judged });
    }
  }

  /** A file without a name is still open. The sweep waits for it. */
  private async spareReferenced(): Promise<void> {
    const { volume } = this.ctx;
    for (const { ino, segment } of (await membersOf(volume, this.ledger.id)).files) {
      const member = this.members.get(segment.at);
      if (member?.fate !== 'purged') continue;
      const [path] = await volume.paths(ino, 1);
      if (path) this.members.set(member.at, { ...member, fate: 'moved', paths: [latin1(path)] });
    }
  }

  private async addCopy(copy: Copy, isWhole: boolean): Promise<void> {
    const { ctx, ledger } = this;
    const fault = this.unsearched.get(copy);
    let obstacle = this.whyOutOfReach(copy);
    if (copy.cold && !isWhole && copy.old === null) {
      obstacle ??= 'it is in cold storage, until the other files in it have expired';
    }
    if (fault !== undefined && isReadable(copy) && !isWhole) {
      obstacle ??= `it cannot be read: ${fault}`;
    }
    if (obstacle !== null) {
      this.add(copy, obstacle);
      return;
    }

    const chargedMs = copy.cold ? copy.written + ctx.tuning.coldKeepMs : 0;
    // The deletion finds a lock that this request has missed.
    const lockedMs = lockOn(ledger, copy)?.until ??
      await ctx.targets.get(copy.target).locks?.lockedUntilMs(copy.key).catch(() => 0) ?? 0;
    if (Math.max(chargedMs, lockedMs) <= ctx.now()) this.select(copy);
    else if (lockedMs > chargedMs) this.select(copy, 'it has an Object Lock', lockedMs);
    else this.select(copy, 'its cold storage class charges for a minimum time', chargedMs);
  }

  /** The uploads, and what the ledger does not name. */
  private async addOtherObjects(): Promise<void> {
    const { ledger, stored } = this;
    const uploads = [...ledger.uploads, ...ledger.old];
    const seen: ObjectId[] = [...ledger.copies];
    for (const object of [...uploads, ...stored]) {
      const isThis = (other: ObjectId): boolean => isSameObject(other, object);
      if (seen.some(isThis) || this.whyOutOfReach(object) !== null) continue;
      seen.push(object);

      const kinds = stored.filter(isThis).map(({ kind }) => kind);
      const suspicion = await this.suspicionOf(object, kinds)
        .catch((e: unknown) => `it cannot be searched: ${faultOf(e)}`);
      const put = ledger.uploads.find((each) => isThis(each) && each.purge !== true);
      const startedMs = put?.since ?? ledger.old.find(isThis)?.started;
      if (!uploads.some(isThis)) {
        if (suspicion !== null) this.add(object, suspicion);
      } else if (startedMs !== undefined && !kinds.includes('object')) {
        await this.addPending(object, startedMs, put !== undefined || kinds.length > 0);
      } else if (suspicion !== null || kinds.length === 0 || this.purged.length > 0) {
        this.select(object);
      }
    }
  }

  /** An upload whose object can still arrive. The ledger does not name its writer. */
  private async addPending({ target, key }: ObjectId, startedMs: number, needsCancel: boolean):
  Promise<void> {
    const { ctx, history, ledger } = this;
    const object = { target, key };
    this.pending.push(object);
    if (needsCancel) this.selected.push(object);

    const mayHaveData = this.purged.length > 0 || containerTimeMs(ledger.id) <= history.goneMs;
    const hasAgent = (await liveAgents(ctx)).some(({ started }) => started <= startedMs);
    const untilMs = startedMs + (hasAgent ? ctx.tuning.abandonMs : UNSEEN_WRITER_MS);
    if (mayHaveData && ctx.now() < untilMs) {
      this.add(object, 'an upload that may have the data can still arrive', untilMs);
    } else if (needsCancel) {
      this.add(object, null);
    }
  }

  /** @returns why an object that is no copy has the data or may have it; otherwise null */
  private async suspicionOf({ target: name, key }: ObjectId, kinds: readonly Stored['kind'][]):
  Promise<string | null> {
    const target = this.ctx.targets.get(name);
    if (kinds.includes('upload')) {
      return 'an unfinished upload that this volume does not know may have the data: remove it';
    }
    const scan = !kinds.includes('object') ? null : await target
      .withSlot((held) => scanContainer(readUnknown(held, key), held.pipeline))
      .catch(unlessMissing);
    if (scan === null) {
      const versions = kinds.includes('version') ? target.versions?.list(key) : null;
      for await (const version of versions ?? []) {
        if (version.key !== key) continue;
        return 'the bucket keeps a noncurrent version, which may have the data: delete it';
      }
      return null;
    }

    // The offsets in a repacked object are unknown, so members are recognized by their contents.
    const listed = new Set([...this.members.values()].map(({ sha256 }) => sha256));
    const purged = new Set(this.purged.map(({ sha256 }) => sha256));
    for (const member of scan.members) {
      const isPurged = listed.has(member.sha256) ? purged.has(member.sha256)
        : (await this.history.judgeUnlisted(this.ledger.id, member)).fate === 'purged';
      if (!isPurged) continue;
      this.isInOtherObject = true;
      return "it has the data, but this volume does not know it: delete it if 'scoutfs archive "
        + "verify' finds all copies intact";
    }
    return null;
  }
}

async function* storedOn({ name, io, versions }: PooledTarget): AsyncGenerator<Stored> {
  // In the order of an object's life, so that one that advances meanwhile is not missed.
  const listings = {
    upload: () => io.unfinished(CONTAINER_PREFIX),
    object: () => io.list(CONTAINER_PREFIX),
    version: () => versions?.list(CONTAINER_PREFIX) ?? [],
  };
  for (const kind of ['upload', 'object', 'version'] as const) {
    for await (const { key } of listings[kind]()) yield { target: name, key, kind };
  }
}

/**
 * Yields the targets that cannot be searched, and then the containers that concern the path.
 * @param only the containers to search; null for all
 */
export async function* search(ctx: Context, history: PurgeHistory, only: U64Set | null):
AsyncGenerator<Holder | Finding, void, undefined> {
  await using table = new SpillTable(ctx.spill);
  const add = async (id: bigint | null, ...stored: Stored[]): Promise<void> => {
    ctx.stop.check();
    if (id === null || only?.has(id) === false) return;
    await table.add(containerPrefix(id) + JSON.stringify([String(id), stored]));
  };

  const listed = new Set<string>();
  for (const target of ctx.targets.all) {
    const whole = { target: target.name, key: null };
    if (target.spec.sequential === true) {
      yield { ...whole, obstacle: 'a tape also keeps deleted objects, until it is erased' };
      continue;
    }
    try {
      for await (const stored of storedOn(target)) await add(containerOfKey(stored.key), stored);
      listed.add(target.name);
    } catch (e) {
      yield { ...whole, obstacle: `it cannot be searched: ${faultOf(e)}` };
    }
  }
  for await (const id of only ?? ledgerIds(ctx.volume)) await add(id);
  for (const id of history.containers) await add(id);

  const prefixOf = (line: string): string => line.slice(0, line.indexOf(' '));
  for await (const [lines = []] of joinSorted([table.drain()], prefixOf)) {
    ctx.stop.check();
    const entries =
      lines.map((line) => JSON.parse(line.slice(line.indexOf(' '))) as [string, Stored[]]);
    const id = BigInt(entries[0]?.[0] ?? 0);
    const ledger = await readLedger(ctx.volume, id) ?? decodeLedger(id, new Map());
    const stored = entries.flatMap(([, objects]) => objects);
    const finding = await new ContainerSearch(ctx, history, listed, ledger, stored).run();
    const { members, holders, erasure } = finding;
    if (members.length + holders.length + erasure.objects.length > 0) yield finding;
  }
}
