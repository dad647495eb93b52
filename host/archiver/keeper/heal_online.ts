/**
 * Fills a target from the data device, which needs no download and no thaw.
 *
 * If online files have only part of what the target lacks, a readable copy is the better source:
 * it is read whole anyway, and gives one object. If that copy is cold, the online part goes first.
 *
 * Invariants
 *   - an object is stored only if each member has the SHA-256 of its record
 *   - `more` is set before an object with gaps is written, so that a crash cannot end the repair
 */
import { assert, errnoError } from '../../observe/errors.js';
import { ContainerWriter, checksumLine, namesHash } from '../format/container.js';
import { storedRange } from '../format/container_repack.js';
import { BLOCK, latin1 } from '../format/tar.js';
import { announcing } from '../pool/read_backs.js';
import type { PooledTarget } from '../pool/target_pool.js';
import type { Copy, Ledger } from '../state/ledger.js';
import { isReadable, moreName, readLedgerOf } from '../state/ledger.js';
import type { Segment } from '../state/record.js';
import { ignoreUnlessFatal, isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { describeFile, inspect, markFailed, readRange } from '../store/inspect.js';
import type { Written } from '../store/objects.js';
import { readRange as readStored, setFact, upload } from '../store/objects.js';
import { isOnline } from '../store/thaw_ahead.js';
import { StallError } from '../targets/stall.js';
import { collect } from '../targets/target.js';
import type { Read } from '../volume/row_pages.js';
import { mapRows, withOpen } from '../volume/row_pages.js';
import type { Inode } from '../volume/volume.js';
import { BATCH_DATA_BYTES_MAX } from '../volume/volume.js';
import type { Placed } from './allotment.js';
import { allotmentOf } from './allotment.js';
import type { Entry, Layout } from './online_layout.js';
import { onlineLayout } from './online_layout.js';

/** Uploads that are discarded for changing files before the copies become the source. */
const DISCARDS_MAX = 3;
const REJECTED_MAX = 100_000;
/** The most that is read from the end of a copy to find its checksum member. */
const CHECKSUMS_BYTES_MAX = 4 << 20;
const DIFFERS = new Error('online data differs from its record');

const keyOf = ({ container, at }: Segment): string => `${container} ${at}`;

export class OnlineSource {
  /** Members that have failed their check. Each attempt costs an upload. */
  private readonly rejected = new Set<string>();

  constructor(private readonly ctx: Context) {}

  /**
   * @param needsThaw whether the other source is cold
   * @returns false if the target has not confirmed an upload
   */
  async fill(file: Inode, id: bigint, members: Placed, target: PooledTarget,
    needsThaw: () => Promise<boolean>): Promise<boolean> {
    const { ctx } = this;
    // Only a file with segments can be partly online, and each segment has its own container.
    const candidates = new Map(members.files
      .filter((m) => m.isCurrent && (!m.isOnlyArchived || members.files.length === 1))
      .map((member) => [member.segment.at, member]));
    for (let discards = 0; candidates.size > 0 && discards < DISCARDS_MAX;) {
      const ledger = await readLedgerOf(file, id);
      const { isWhole, missing } = allotmentOf(ctx.policy, ledger, members, target.name);
      const layout = await onlineLayout(ctx, ledger, members.files, missing
        .flatMap((s) => (this.rejected.has(keyOf(s)) ? [] : candidates.get(s.at) ?? [])));
      const { entries, gaps } = layout;
      if (entries.length === 0) break;
      const isComplete = entries.length === missing.length && !layout.lacksXattrs &&
        (!isWhole || gaps.length === 0) && !await this.isRenamed(ledger, entries);
      if (!isComplete && !await needsThaw()) break;
      await ctx.checkOwner();
      if (gaps.length > 0) await setFact(ctx, file, moreName(target.name));
      try {
        if (!await this.write(file, ledger, layout, target)) return false;
        for (const { segment } of entries) candidates.delete(segment.at);
      } catch (e) {
        if (e instanceof StallError) return false;
        if (e !== DIFFERS) throw e;
        discards++;
        for (const entry of entries) {
          if (this.rejected.has(keyOf(entry.segment))) await this.requestVerification(entry);
        }
      }
    }
    return true;
  }

  /**
   * Recovery with tar joins segments by name, and lets a later container replace a file of the same
   * name. A copy with the original names is therefore better.
   */
  private async isRenamed({ copies }: Ledger, entries: readonly Entry[]): Promise<boolean> {
    const { targets } = this.ctx;
    const isWarm = (copy: Copy): boolean =>
      !copy.cold && isReadable(copy) && targets.find(copy.target)?.isWorthTrying('read') === true;
    if (!copies.some(isWarm)) return false;
    const lines = entries.map((e) => checksumLine(e.segment.sha256, latin1(e.header.path)));
    const known = copies.find((c) => c.names !== undefined && c.members === entries.length);
    if (known !== undefined) return known.names !== namesHash(lines);
    const copy = copies.find((c) =>
      isWarm(c) && c.gaps.length === 0 && targets.get(c.target).spec.sequential !== true);
    if (copy === undefined) return false;
    const { at, length } = (entries.at(-1) as Entry).segment;
    const offset = Math.max(at + length, copy.size - CHECKSUMS_BYTES_MAX);
    const tail = await targets.get(copy.target).withSlot(
      (held) => collect(readStored(held, copy, { offset, length: copy.size - offset })),
      { hasAlternative: true }).catch(() => null);
    // The checksum member has a line for each member, in their order.
    let from = 0;
    return tail !== null && lines.some((line) => (from = tail.indexOf(line, from, 'latin1')) < 0);
  }

  private async write(file: Inode, ledger: Ledger, layout: Layout, target: PooledTarget):
  Promise<boolean> {
    const { ctx } = this;
    const sizeHint = layout.entries.reduce((sum, { header }) => sum + 4 * BLOCK + header.size, 0);
    const source = this.stream(ledger, layout);
    const uploaded = await announcing([target], () => target.withSlot(
      (held) => upload(ctx, file, ledger.id, [held], source, sizeHint),
      { writes: true, hasAlternative: ctx.targets.skips.transfers }));
    if ((await uploaded.confirmed()).length === 0) return false;
    ctx.log.info(`container ${ledger.id}: new copy on ${target.name}, from online files`);
    ctx.stats.counters.healedCopies++;
    return true;
  }

  /** @throws DIFFERS only after the last member, so that the next attempt omits all such files */
  private async *stream({ id, copies }: Ledger, { entries, gaps }: Layout):
  AsyncGenerator<Uint8Array, Written> {
    const { ctx } = this;
    const writer = new ContainerWriter(String(id), ctx.clock.now(), ctx.pipeline,
      entries.reduce((sum, { segment }) => sum + segment.length, 0));
    const ahead = mapRows(ctx, entries, { batchOnly: true, dataBytesMax: ctx.tuning.smallBytes },
      async (read) => ({ entry: read.item, small: await this.readSmall(read) }));
    let isIntact = true;
    for await (const { entry, entry: { header, segment }, small } of ahead) {
      const placed = yield* writer.add(header, small === null ? this.openAndRead(entry) : [small]);
      ctx.stop.check();
      assert(placed.offset === storedRange(gaps, { offset: segment.at, length: 1 })?.offset,
        'a member lies where its record expects it');
      if (placed.error === null && placed.sha256 === segment.sha256) {
        writer.confirm(placed);
      } else {
        isIntact = false;
        await this.reject(entry, placed.error ?? DIFFERS);
      }
    }
    if (!isIntact) throw DIFFERS;
    yield* writer.finish();
    const { members, names } = copies.find((copy) => copy.members !== undefined) ?? {};
    return { ...writer.stored, gaps, members, names };
  }

  /** @returns null for a large member, and after an error, which `openAndRead` then reports */
  private async readSmall(read: Read<Entry>): Promise<Uint8Array | null> {
    const { offset, length } = read.item.segment;
    if (length > BATCH_DATA_BYTES_MAX) return null;

    const data = read.rowOrNull?.data?.subarray(offset, offset + length);
    this.ctx.stats.readBytes += data?.length ?? 0;
    return data ?? await collect(this.openAndRead(read.item)).catch(() => null);
  }

  private async *openAndRead({ ino, segment }: Entry): AsyncGenerator<Uint8Array> {
    await using file = await this.ctx.volume.open(ino);
    // The upload may have queued for long, and a read of released data would stage it.
    if (file === null || !await isOnline(file, segment)) return;
    for await (const chunk of readRange(this.ctx, file, segment.offset, segment.length)) {
      this.ctx.stats.readBytes += chunk.length;
      yield chunk;
    }
  }

  /** The retry of a failed verification compares the file with its record, and keeps both. */
  private async requestVerification({ ino, segment }: Entry): Promise<void> {
    const { ctx } = this;
    // The repair of the container must go on after an error, and `reject` has logged the file.
    await withOpen(ctx.volume, ino, async (file) => {
      const view = await inspect(ctx, file);
      // A write or a release explains the difference.
      if (view?.failure !== null || !await isOnline(file, segment) ||
        view.record?.segments.some((each) => keyOf(each) === keyOf(segment)) !== true) return;
      await markFailed(ctx, ino, 'verify', errnoError('EUCLEAN', DIFFERS.message),
        { isLogged: true });
    }).catch(ignoreUnlessFatal);
  }

  private async reject({ ino, segment }: Entry, why: Error): Promise<void> {
    const { ctx: { log, volume }, rejected } = this;
    if (isFatal(why)) throw why;
    if (rejected.size >= REJECTED_MAX) rejected.clear();
    rejected.add(keyOf(segment));
    log.warn(`container ${segment.container}: using the archived copy of ${
      await describeFile(volume, ino)}: ${why.message}`);
  }
}
