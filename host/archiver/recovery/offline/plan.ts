/**
 * Divides the newest state of the catalogue into the *plain* inodes, which `items.ts` writes to the
 * metadata device under their own numbers, and the *residue*, which `rebuild` creates on the mount.
 *
 *   parts --threads--> heads, bodies --> latest heads --> entries by hash and by position
 *                                             '--> the residue; data index and references
 *
 * Invariants
 *   - every live inode is written or in the residue, and the residue has its own ancestors
 *   - a written inode has only safe, unique names, in written directories, and reachable data
 *   - an inode is in the residue with all that shares a name with it, so a `Snapshot` of the
 *     residue decides as one of the whole catalogue does
 *   - the plan changes nothing, and the writer needs no further scratch space
 */
import { DT_DIR, DT_REG } from '../../../core/format.js';
import { counterAfterLoad } from '../../../core/load_gap.js';
import type { SyncScratch } from '../../../env/scratch.js';
import { scratchDir } from '../../../env/scratch.js';
import type { StartThread } from '../../../env/thread.js';
import { assert, errnoError } from '../../../observe/errors.js';
import { num, setNum } from '../../../tools/check/keys.js';
import { BoundedCache } from '../../../util/bounded_cache.js';
import { bytesText } from '../../../util/text.js';
import type { Chain } from '../../catalogue/chain.js';
import { readChain, selectHead } from '../../catalogue/chain.js';
import { InoBitmap, InoSet, InoSetBuilder } from '../../catalogue/ino_set.js';
import { firstUnissuedIno } from '../../catalogue/issued_inos.js';
import { ledgerIn } from '../../catalogue/ledger_lines.js';
import { ROOT_INO } from '../../catalogue/line.js';
import { Part } from '../../catalogue/part.js';
import { REPEATED_CHARS_MAX } from '../../catalogue/shared_lines.js';
import type { Snapshot } from '../../catalogue/snapshot.js';
import { Holdings } from '../../restore/holdings.js';
import type { Recovery } from '../../restore/recovery.js';
import { LOST_AND_FOUND } from '../../restore/steps.js';
import type { RunRecord } from '../../../tools/rewrite/runs.js';
import { Runs } from '../../../tools/rewrite/runs.js';
import { STATE_DIR } from '../../volume/state_paths.js';
import { SAMPLED_INODES, zeroCounts } from '../census.js';
import { Directories } from './directories.js';
import { leafBytesOf } from './encode.js';
import { Encoders } from './encoders.js';
import {
  ENTRY, KIND, LINK, addPinOwners, dataSeqOf, dirOfLink, entryTypeOf, firstLink, forEachReference,
  isDirectory, itemBytesOf, kindOf, lineCharsOf, nameCountOf, nextLink, projectOf, segmentsOf,
  sizeOf,
} from './head.js';
import type { Residue } from './residue.js';
import { NOTHING_WRITTEN } from './residue.js';
import { STATE_INOS, encodeStateFiles } from './state_files.js';

/** The written inodes share meta seqs as if a mount had created them. */
export const INODES_PER_SEQ = 4096;
const CACHED_CONTAINERS = 200_000;
const PROGRESS_RECORDS = 1 << 16;
/** The peak of the scratch space, for each byte of heads and bodies. */
const SCRATCH_FACTOR = 1.5;
/** A snapshot has its lines or entries in up to two files at once. */
const SNAPSHOT_FACTOR = 2;
/** A smaller part of the catalogue says little about the rest. */
const PROJECTED_BYTES_MIN = 8 << 20;

export interface PlanEffects {
  scratch: SyncScratch;
  startThread: StartThread;
}

export interface PlanOptions extends PlanEffects {
  /** The format version of the new volume. */
  fmtVers: number;
}

const inoOfEntry = ({ view, at }: RunRecord): number => num(view, at);
const nameOfEntry = ({ bytes, at, end }: RunRecord): string =>
  bytes.toString('latin1', at + ENTRY.name, end);

function setOf(inos: Iterable<number>): InoSet {
  const builder = new InoSetBuilder(InoSet.EMPTY);
  for (const ino of inos) builder.add(ino);
  return builder.finish();
}

function checkScratch(neededBytes: number, freeBytes: number): void {
  if (neededBytes <= freeBytes) return;
  throw errnoError('ENOSPC', `the catalogue needs about ${bytesText(neededBytes)} of temporary `
    + `files, but ${scratchDir()} has ${bytesText(freeBytes)} free: set TMPDIR to a directory `
    + 'with more space');
}

/** An estimate of the scratch space that an inode takes in a `Snapshot`. */
function snapshotBytesOf(head: RunRecord): number {
  const chars = lineCharsOf(head);
  const furtherNames = Math.max(0, nameCountOf(head) - 1);
  return SNAPSHOT_FACTOR * (chars + furtherNames * Math.min(chars, REPEATED_CHARS_MAX));
}

export class OfflinePlan {
  /** The record that the volume gets. */
  residue!: Residue;
  /** The names in the catalogue, and its live inodes. */
  nameCount = 0;
  inodeCount = 0;
  /** The live inodes whose lines lack xattrs or names. */
  incompleteCount = 0;
  /** The written inodes, including the new state files, and their space in btree leaves. */
  writtenCount = 0;
  itemBytes = 0;

  /** The live inodes that are not written. */
  readonly omitted = new InoBitmap();
  readonly directories = new Directories();
  /** The latest head of each live inode, with the positions of its entries. */
  readonly latest: Runs;
  readonly bodies: Runs;
  /** Values of entry items, also of omitted inodes: by directory and hash, and by position. */
  readonly byHash: Runs;
  readonly byPosition: Runs;
  /** Without payloads: by data_seq and inode, and by container and length. */
  readonly dataIndex: Runs;
  readonly references: Runs;

  private readonly heads: Runs;
  private readonly allRuns: Runs[] = [];
  /** What becomes `Residue.inodes`. */
  private readonly left = new InoBitmap();
  private readonly written = { ...NOTHING_WRITTEN };
  private readonly counts = zeroCounts();
  private readonly pinOwners = new Set<number>();
  private readonly sample = new InoBitmap();
  /** In written inodes: the range that is being sampled, and its chosen inode. */
  private readonly sampling = { start: 1, next: 1 };
  private highestIno = 0;
  private highestDataSeq = 0;
  private firstNewIno = 0;
  /** The scratch space: what was free at the start, and what the heads and bodies need. */
  private freeBytes = 0;
  private neededBytes = 0;

  private constructor(private readonly recovery: Recovery, readonly o: PlanOptions) {
    const newRuns = (): Runs => {
      const runs = new Runs(() => o.scratch.create());
      this.allRuns.push(runs);
      return runs;
    };
    this.heads = newRuns();
    this.bodies = newRuns();
    this.latest = newRuns();
    this.byHash = newRuns();
    this.byPosition = newRuns();
    this.dataIndex = newRuns();
    this.references = newRuns();
  }

  /**
   * @returns the plan, and a snapshot with all files that lack a copy; the caller closes both. Null
   *   for an earlier time, open tips or a flaw of the catalogue, which need all of `rebuild`.
   * @throws as `readChain` does; ENOSPC if the scratch space is too small
   */
  static async make(recovery: Recovery, o: PlanOptions):
  Promise<{ plan: OfflinePlan; snapshot: Snapshot } | null> {
    const { atMs, store, tips, warn } = recovery;
    if (atMs !== undefined) return null;

    // Later parts can belong to the unfinished base of a recovered volume, which no rebuild reads.
    const { head: { id: headId }, gaps } = await selectHead(store, { warn });
    if (gaps.length > 0) return null;
    if ((await tips.openFor(await tips.originOf(headId), headId)).length > 0) return null;

    const plan = new OfflinePlan(recovery, o);
    let snapshot: Snapshot | null = null;
    try {
      const chain = await plan.encodeParts(headId);
      if (chain !== null) snapshot = await plan.divide(chain);
      return snapshot && { plan, snapshot };
    } finally {
      if (snapshot === null) plan.close();
    }
  }

  close(): void {
    for (const runs of this.allRuns) runs.close();
  }

  /** @returns null if the chain has a flaw */
  private async encodeParts(headId: string): Promise<Chain | null> {
    const { store, warn, progress } = this.recovery;
    const freeBytes = await this.o.scratch.freeBytes();
    this.freeBytes = freeBytes;
    let isValid = true as boolean;
    await using encoders = new Encoders(this.o, ({ heads, bodies, highestIno, end }) => {
      // What does not fit is only measured, so that the refusal can name the need.
      this.neededBytes += (heads.length + bodies.length) * SCRATCH_FACTOR;
      if (this.neededBytes > freeBytes) return;

      this.heads.addRun(heads);
      this.bodies.addRun(bodies);
      this.highestIno = Math.max(this.highestIno, highestIno);
      isValid &&= end !== 'invalid';
    });

    let readBytes = 0;
    let chainBytes = 0;
    const chain = await readChain(store, { headId, warn }, async (part, done, total) => {
      assert(part instanceof Part, 'the plan reads whole parts');
      const { id, base } = part.header;
      chainBytes ||= store.parts.filter(({ number }) => number >= (base ?? 0))
        .reduce((sum, { replicas }) => sum + (replicas[0]?.size ?? 0), 0);

      await encoders.start({ bytes: part.bytes, archive: store.archive, id, partAge: done - 1 });
      readBytes += part.size;
      const growth = chainBytes / readBytes;
      if (readBytes >= PROJECTED_BYTES_MIN) checkScratch(this.neededBytes * growth, freeBytes);
      progress.update('reading the catalogue', done, total, 'parts');
    });
    await encoders.finish();
    checkScratch(this.neededBytes, freeBytes);

    return isValid && chain.complete && chain.gaps.length === 0 ? chain : null;
  }

  /** @returns null if the catalogue lacks the root or a latest line, or leaves no inode numbers */
  private async divide({ head }: Chain): Promise<Snapshot | null> {
    const { recovery, o: { fmtVers } } = this;
    const now = recovery.effects.clock.now();
    const firstNewIno = this.firstNewIno =
      firstUnissuedIno(recovery.store, { ino: this.highestIno, timeMs: head.timeMs }, now);
    if (!Number.isSafeInteger(firstNewIno + STATE_INOS)) return null;
    const stateFiles = { fmtVers, firstNewIno, now, headId: head.id };
    this.heads.addRun(encodeStateFiles(stateFiles, null).heads.take());

    if (!this.listDirectories() || !this.directories.has(ROOT_INO)) return null;
    this.numberEntries();
    this.omitDisputed();
    this.omitUndecided();

    this.checkSnapshotSpace();
    const snapshot = await recovery.loadOnly(this.left, head.id);
    try {
      await this.omitUnreachable(snapshot);
      // `rebuild` and its verification load these inodes after the devices are written.
      this.checkSnapshotSpace();
      const firstSeq = counterAfterLoad(this.highestDataSeq, now);
      this.residue = {
        headId: head.id, inodes: setOf(this.left), sample: setOf(this.sample),
        written: this.written, counts: this.counts, pinOwners: [...this.pinOwners], firstNewIno,
        seq: firstSeq + Math.ceil(this.writtenCount / INODES_PER_SEQ),
      };
      this.bodies.addRun(encodeStateFiles(stateFiles, this.residue).bodies.take());
      for (const runs of this.allRuns) runs.flush();
      return snapshot;
    } catch (e) {
      await snapshot.close();
      throw e;
    }
  }

  /** The latest head of each live inode. */
  private *liveHeads(runs: Runs, step: string): Generator<RunRecord> {
    const { progress } = this.recovery;
    let done = 0;
    for (const merge = runs.merge(); merge.current !== undefined;) {
      const head = merge.current;
      const ino = head.first;
      if (kindOf(head) !== KIND.deleted) {
        yield head;
        if (++done % PROGRESS_RECORDS === 0) {
          if (this.inodeCount === 0) progress.count(`inodes ${step}`, done);
          else progress.update(step, done, this.inodeCount, 'inodes');
        }
      }
      merge.seek(ino + 1);
    }
  }

  private checkSnapshotSpace(): void {
    let bytes = this.neededBytes;
    for (const head of this.liveHeads(this.latest, 'checking space')) {
      if (this.left.has(head.first) || this.sample.has(head.first)) bytes += snapshotBytesOf(head);
    }
    checkScratch(bytes, this.freeBytes);
  }

  /** @returns false if the latest line of an inode is invalid */
  private listDirectories(): boolean {
    let inodeCount = 0;
    for (const head of this.liveHeads(this.heads, 'found')) {
      if (kindOf(head) === KIND.invalid) return false;
      if (isDirectory(head)) {
        const link = firstLink(head);
        const parent = link < head.end ? dirOfLink(head, link) : 0;
        this.directories.add(head.first, parent, projectOf(head));
      }
      if (head.first >= this.firstNewIno) continue;

      inodeCount++;
      this.nameCount += nameCountOf(head);
      if (kindOf(head) === KIND.incomplete) this.incompleteCount++;
    }
    this.inodeCount = inodeCount;
    return true;
  }

  /** Positions follow the inode numbers, so that a walk reads the inodes in their order. */
  private numberEntries(): void {
    for (const head of this.liveHeads(this.heads, 'sorting')) {
      const { bytes, view } = head;
      for (let link = firstLink(head); link < head.end; link = nextLink(head, link)) {
        const dir = dirOfLink(head, link);
        // A corrupt link must not lead into the new state directory.
        if (dir >= this.firstNewIno && head.first < this.firstNewIno) this.detach(head.first);
        const pos = this.directories.takePosition(dir);
        if (pos === null) continue;

        const entry = link + LINK.entry;
        const end = nextLink(head, link);
        setNum(view, entry + ENTRY.pos, pos);
        this.byPosition.add(dir, pos, 0, bytes, entry, end);
        this.byHash.add(dir, view.getUint32(entry + ENTRY.hashHigh, true),
          view.getUint32(entry + ENTRY.hashLow, true), bytes, entry, end);
      }
      this.latest.add(head.first, head.second, 0, bytes, head.at, head.end);
    }
    this.heads.close();
  }

  /** Omits all inodes that claim the same name, and those that `rebuild` looks up in the root. */
  private omitDisputed(): void {
    // Only a name that shares its hash is compared, so each is read a second time.
    const ahead = this.byHash.merge();
    const behind = this.byHash.merge();
    while (ahead.current !== undefined) {
      const { first: dir, second: high, third: low } = ahead.current;
      let count = 0;
      for (; ahead.isAt(dir, high, low); ahead.advance()) count++;
      if (count === 1 && dir !== ROOT_INO) {
        behind.advance();
        continue;
      }

      const claimants = new Map<string, number>();
      for (; count > 0; count--, behind.advance()) {
        const entry = behind.current as RunRecord;
        const ino = inoOfEntry(entry);
        const name = nameOfEntry(entry);
        if (ino >= this.firstNewIno) continue;

        const other = claimants.get(name);
        if (other === undefined) claimants.set(name, ino);
        else for (const each of [other, ino]) this.detach(each);

        if (dir !== ROOT_INO) continue;
        if (name === STATE_DIR) this.detach(ino);
        if (!name.startsWith(LOST_AND_FOUND)) continue;
        if (entry.bytes[entry.at + ENTRY.type] === DT_DIR) this.addPathTo(this.left, ino);
        else this.detach(ino);
      }
    }
  }

  /** Omits what is not plain or not below the root. Such a directory stays, and is unfinished. */
  private omitUndecided(): void {
    for (const head of this.liveHeads(this.latest, 'checking names')) {
      const kind = kindOf(head);
      let isWritten = kind === KIND.plain || (kind !== KIND.stray && isDirectory(head));
      for (let link = firstLink(head); link < head.end; link = nextLink(head, link)) {
        isWritten &&= this.directories.isPlaced(dirOfLink(head, link));
      }

      if (!isWritten || this.omitted.has(head.first)) this.omit(head);
      else if (kind !== KIND.plain) this.addWithAncestors(this.left, head);
    }
  }

  /** Omits the files whose data is not within reach, and accepts the rest. */
  private async omitUnreachable(ledgers: Snapshot): Promise<void> {
    const holdings = new Holdings(this.recovery, [(id) => ledgerIn(ledgers, id)]);
    const isWhole = new BoundedCache<bigint, boolean>(CACHED_CONTAINERS);

    for (const head of this.liveHeads(this.latest, 'checking copies')) {
      if (this.omitted.has(head.first)) continue;

      let isReachable = true;
      for (const segment of segmentsOf(head)) {
        const { container } = segment;
        if (!isWhole.has(container)) isWhole.set(container, await holdings.isWhole(container));
        if (isWhole.get(container) === true) continue;
        const { reach } = await holdings.availability({ segments: [segment] });
        isReachable &&= reach === 'reachable';
      }

      if (isReachable) this.accept(head);
      else this.omit(head);
    }

    // `rebuild` counts the directories that it enters.
    for (const ino of this.left) {
      if (!this.omitted.has(ino) && this.directories.has(ino)) this.written.directories--;
    }
  }

  /** Makes `omitUndecided` omit an inode, and all below it. */
  private detach(ino: number): void {
    this.omitted.add(ino);
    this.directories.detach(ino);
  }

  private omit(head: RunRecord): void {
    this.omitted.add(head.first);
    this.addWithAncestors(this.left, head);
  }

  private addWithAncestors(set: InoBitmap, head: RunRecord): void {
    set.add(head.first);
    for (let link = firstLink(head); link < head.end; link = nextLink(head, link)) {
      this.addPathTo(set, dirOfLink(head, link));
    }
  }

  /** Adds a directory and those above it. */
  private addPathTo(set: InoBitmap, dir: number): void {
    const { directories } = this;
    for (let at = dir; directories.has(at) && !set.has(at); at = directories.parentOf(at)) {
      set.add(at);
    }
  }

  private accept(head: RunRecord): void {
    const isFile = entryTypeOf(head) === DT_REG;
    this.writtenCount++;
    this.itemBytes += itemBytesOf(head) + leafBytesOf(0) * (isFile ? 2 : 1);
    for (let link = firstLink(head); link < head.end; link = nextLink(head, link)) {
      this.itemBytes += 3 * leafBytesOf(nextLink(head, link) - link - LINK.entry);
    }

    if (isFile) this.dataIndex.add(dataSeqOf(head), head.first);
    if (head.first >= this.firstNewIno) return;

    const { counts, written } = this;
    if (head.first !== ROOT_INO) counts.inodes++;
    counts.names += nameCountOf(head);
    forEachReference(head, (high, low, bytes) => {
      this.references.add(high, low, bytes);
      counts.references++;
      counts.containerSum += (BigInt(high) << 32n) + BigInt(low);
    });
    addPinOwners(head, this.pinOwners);
    this.offerToSample(head);

    if (isDirectory(head)) {
      written.directories++;
      return;
    }
    written[isFile ? 'files' : 'other']++;
    written.hard_links += nameCountOf(head) - 1;
    written.bytes += sizeOf(head);
    if (sizeOf(head) > 0) written.released++;
    this.highestDataSeq = Math.max(this.highestDataSeq, dataSeqOf(head));
  }

  /** Takes a random inode from each of `SAMPLED_INODES` equal ranges. */
  private offerToSample(head: RunRecord): void {
    const { sampling, writtenCount, recovery: { effects: { random } } } = this;
    if (writtenCount < sampling.next) return;

    this.addWithAncestors(this.sample, head);

    const range = Math.max(1, Math.floor((this.inodeCount - this.omitted.size) / SAMPLED_INODES));
    sampling.start += range;
    sampling.next = sampling.start + random.below(range);
  }
}
