/**
 * The control file `debug/volume`: space usage and pending background work as of the last commit,
 * and the history of free space.
 *
 *   meta total 98304 free 60000 reserved 34836        blocks of 64 KiB; reserved is not usable
 *   data total 3145728 free 3100000                   blocks of 4 KiB
 *   log_trees open 2 finalized 0
 *   log_merge seq 1234 secs_since 3.500000000         while one runs; since it was first seen here
 *   srch logs 1 sorted 5 compacting 4                 files
 *   orphans 0                                         256: that many or more
 *   feed_held rid 5a5b0c7e9d1f2a3b addr 10.0.0.2 seq 1200 secs_since 3.500000000
 *                                                     for each mount that holds back the feed
 *   before secs_since 86400.000000000 meta 61000 data 3140000       free blocks at that time
 *
 * Everything is read from the device, so no server and no lock is needed. Free space is sampled
 * periodically. When there are too many samples, every second one is dropped, so the history
 * reaches back to the start of the mount.
 */
import type { Clock, TimerHandle } from '../env/clock.js';
import type { Core } from '../core/core.js';
import {
  LOG_MERGE_STATUS_ZONE, LogMergeStatus, SRCH_BLOCKS_TYPE, SRCH_LOG_TYPE, SRCH_ZONE,
} from '../core/format.js';
import type { BtreeRoot, SuperBlock } from '../core/format.js';
import { keyOnes, makeKey } from '../core/keys.js';
import { TreeReader, withRoot } from '../core/trees.js';
import { ipv4String } from '../env/net.js';
import { decode } from '../net/messages.js';
import { asScoutfsError } from '../observe/errors.js';
import { secondsText } from '../observe/pending.js';
import { countStable } from '../server/alloc_counts.js';
import type { FreeCount } from '../server/alloc_counts.js';
import type { FeedHolder } from '../server/feed_holders.js';
import { allLogTrees, isFinalized, itemsBetween } from '../server/log_trees_items.js';
import { hex16 } from '../util/text.js';
import { readOrphans } from './open_map.js';

const NOTE_MS = 600_000;
const NOTES_MAX = 144;
/** Commits may replace the blocks being counted; the count restarts up to this many times. */
const TRIES = 5;
/** Counting stops at this many files. */
const SRCH_FILES_MAX = 10_000;

interface Note {
  atMs: number;
  meta: number;
  data: number;
}

export interface VolumeSource {
  readonly core: Core;
  readSuper(): Promise<SuperBlock>;
  /** Reserved metadata blocks. */
  reservedBlocks(): Promise<number>;
  feedHolders(): readonly FeedHolder[];
}

export class VolumeView {
  private notes: Note[] = [];
  private timer: TimerHandle | null = null;
  private merge: { seq: number; sinceMs: number } | null = null;

  constructor(private readonly clock: Clock, private readonly source: VolumeSource) {}

  /** Starts sampling free space. */
  start(): void {
    this.timer = this.clock.after(this.notes.length === 0 ? 0 : NOTE_MS, () => {
      this.note().catch(() => undefined).finally(() => { if (this.timer !== null) this.start(); });
    });
  }

  stop(): void {
    this.timer?.cancel();
    this.timer = null;
  }

  /** The text of the file. @throws device errors */
  async text(): Promise<string> {
    const { sb, meta, data } = await this.free();
    const nowMs = this.clock.monotonicMs();
    const before = this.notes.map((n) =>
      `before secs_since ${secondsText(nowMs - n.atMs)} meta ${n.meta} data ${n.data}`);
    const held = this.source.feedHolders().map((h) => `feed_held rid ${hex16(h.rid)} addr ${
      ipv4String(h.addr)} seq ${h.seq} secs_since ${secondsText(nowMs - h.sinceMs)}`);
    const reserved = await this.source.reservedBlocks();
    return [
      `meta total ${sb.totalMetaBlocks} free ${meta} reserved ${reserved}`,
      `data total ${sb.totalDataBlocks} free ${data}`,
      ...await this.leftOver(), ...held, ...before, ''].join('\n');
  }

  private async note(): Promise<void> {
    const { meta, data } = await this.free();
    this.notes.push({ atMs: this.clock.monotonicMs(), meta, data });
    if (this.notes.length > NOTES_MAX) this.notes = this.notes.filter((_, i) => i % 2 === 0);
  }

  private async free(): Promise<{ sb: SuperBlock; meta: number; data: number }> {
    const { core } = this.source;
    const { sb, free } = await countStable(core, 'free space', () => this.source.readSuper());
    const sum = (of: (f: FreeCount) => boolean): number =>
      free.reduce((n, f) => of(f) ? n + f.blocks : n, 0);
    return { sb, meta: sum((f) => f.meta), data: sum((f) => !f.meta) };
  }

  /** The lines about pending work. They read a few blocks; the other lines may read many. */
  async leftOver(): Promise<string[]> {
    for (let tries = 1; ; tries++) {
      try {
        const sb = await this.source.readSuper();
        return [await this.logTrees(sb), ...await this.logMerge(sb), await this.srch(sb),
          `orphans ${(await readOrphans(this.source.core, sb.fsRoot, 0)).length}`];
      } catch (e) {
        if (asScoutfsError(e).errno !== 'ESTALE' || tries === TRIES) throw e;
      }
    }
  }

  private async logTrees(sb: SuperBlock): Promise<string> {
    let [open, finalized] = [0, 0];
    await this.withRoot(sb.logsRoot, async (reader, root) => {
      for await (const { lt } of allLogTrees(reader, root)) {
        if (isFinalized(lt)) finalized += 1;
        else open += 1;
      }
    });
    return `log_trees open ${open} finalized ${finalized}`;
  }

  private async logMerge(sb: SuperBlock): Promise<string[]> {
    let status: LogMergeStatus | null = null;
    const key = makeKey({ zone: LOG_MERGE_STATUS_ZONE });
    await this.withRoot(sb.logMerge, async (reader, root) => {
      for await (const { val } of itemsBetween(reader, root, key, key)) {
        status = decode(LogMergeStatus, val);
      }
    });
    const seq = (status as LogMergeStatus | null)?.seq;
    const nowMs = this.clock.monotonicMs();
    if (seq === undefined) this.merge = null;
    else if (this.merge?.seq !== seq) this.merge = { seq, sinceMs: nowMs };
    return this.merge === null ? []
      : [`log_merge seq ${this.merge.seq} secs_since ${secondsText(nowMs - this.merge.sinceMs)}`];
  }

  private async srch(sb: SuperBlock): Promise<string> {
    const files = new Map<number, number>();
    const end = { ...keyOnes(), zone: SRCH_ZONE };
    await this.withRoot(sb.srchRoot, async (reader, root) => {
      let nr = 0;
      for await (const { key } of itemsBetween(reader, root, makeKey({ zone: SRCH_ZONE }), end)) {
        files.set(key.type, (files.get(key.type) ?? 0) + 1);
        if (++nr === SRCH_FILES_MAX) break;
      }
    });
    const [logs, sorted] = [files.get(SRCH_LOG_TYPE) ?? 0, files.get(SRCH_BLOCKS_TYPE) ?? 0];
    const all = [...files.values()].reduce((a, b) => a + b, 0);
    return `srch logs ${logs} sorted ${sorted} compacting ${all - logs - sorted}`;
  }

  private withRoot(root: BtreeRoot, fn: (reader: TreeReader, root: number) => Promise<void>):
  Promise<void> {
    const { core } = this.source;
    return withRoot(core, root, (ptr) => fn(new TreeReader(core), ptr));
  }
}
