/**
 * The catalogue as the agent uses it. The catalogue is the namespace of the volume, stored on
 * every target, so that released files can be found again from the targets alone.
 *
 *   writing   writer.ts, collector.ts, describe.ts, children.ts, state.ts, maintain.ts
 *   format    part.ts, line.ts
 *   reading   part_store.ts, chain.ts, snapshot.ts, sorter.ts, history.ts, adopt.ts
 *
 * Invariants
 *   - if `covers` is true for a file, a confirmed part has its current state, a path to it and the
 *     ledgers of its containers
 *   - nothing is written or deleted while the newest parts on a target are not this volume's
 *   - all state is in the volume, so any number of agents may call any method at any time
 */
import { ScoutfsError } from '../../observe/errors.js';
import type { Maintained, MaintainOptions } from './maintain.js';
import { maintain } from './maintain.js';
import { numberOfId, parsePartKey, partKey } from './part.js';
import { PartStore } from './part_store.js';
import { StateFiles } from './state.js';
import type { CatalogueDeps } from './writer.js';
import { coveredSeq, writePart } from './writer.js';

export type { CatalogueDeps, Maintained, MaintainOptions };

/** The `code` of the error for a volume that must not write to its targets. */
export const NOT_OWNER = 'ARCHIVE_NOT_OWNER';
/** How many of the newest parts the ownership check examines. */
const OWNERSHIP_PARTS = 8;

export interface Coverage {
  /** Changes up to this sequence number are in the catalogue; 0 until the first base is done. */
  seq: bigint;
  covers(ino: bigint, metaSeq: bigint): boolean;
}

export interface Ownership {
  owned: boolean;
  /** Why not, with the way out; empty if owned. */
  reason: string;
}

export interface CatalogueStatus {
  /** The number and time of the newest confirmed part. */
  part: number | null;
  partMs: number | null;
  coveredSeq: bigint;
  /** When the newest base was completed; null if there is none, so that nothing is released. */
  baseMs: number | null;
  scanning: boolean;
  /** Inodes that cannot be read. They are not released. */
  failed: number[];
  rebuilding: boolean;
}

export class Catalogue {
  constructor(private readonly d: CatalogueDeps) {}

  /**
   * Writes a part with the committed changes, if there are any. With `drain` it continues until
   * those changes and a base in progress are complete.
   * @returns `more` if another part is due at once
   * @throws NOT_OWNER; CATALOGUE_NOT_WRITTEN if no target accepts the part
   */
  async write({ drain = false } = {}): Promise<{ parts: number; lines: number; more: boolean }> {
    await using files = await StateFiles.open(this.d.volume);
    const { committedSeq } = await this.d.volume.stat();
    const total = { parts: 0, lines: 0, more: false };
    do {
      const { lines, more } = await writePart(this.d, files, committedSeq, () => this.checkOwner());
      total.parts += lines > 0 ? 1 : 0;
      total.lines += lines;
      total.more = more;
    } while (drain && total.more);
    return total;
  }

  /** What may be released. */
  async coverage(): Promise<Coverage> {
    await using files = await StateFiles.open(this.d.volume);
    const state = await files.read();
    const seq = coveredSeq(state);
    const failed = new Set(state.failed.map(BigInt));
    return { seq, covers: (ino, metaSeq) => seq > 0n && metaSeq <= seq && !failed.has(ino) };
  }

  /** The highest sequence number that was covered at a time; 0 if none was. */
  async coveredAt(timeMs: number): Promise<bigint> {
    await using files = await StateFiles.open(this.d.volume);
    const state = await files.read();
    // While the chain is being replaced, an older one is what a rebuild would use.
    if (state.base === null) return 0n;
    return (await files.coversAt(state, timeMs))?.seq ?? 0n;
  }

  /** Whether this volume may write to the targets and delete from them. Lists each target once. */
  async ownership(): Promise<Ownership> {
    // A part is entered in the volume before it is written, so the listing must come first.
    const store = await PartStore.list(this.d.targets, this.d.archiveId);
    await using files = await StateFiles.open(this.d.volume);
    if ((await files.read()).rebuilding !== null) {
      return { owned: false,
        reason: "a rebuild of this volume has not finished: run 'scoutfs archive rebuild' again" };
    }
    for (const part of store.parts.slice(-OWNERSHIP_PARTS).reverse()) {
      // Expired parts lose their entries, possibly after the listing.
      if (await files.knows(part) || part.number < (await files.read()).floor) continue;
      return { owned: false, reason: `another volume wrote catalogue part ${part.number} to `
        + `target ${part.replicas[0]?.target.name ?? ''}, so this one is a clone or an older `
        + "dump; if the other volume is no longer used, run 'scoutfs archive adopt'" };
    }
    return { owned: true, reason: '' };
  }

  /** Fills lagging targets, repairs corrupt parts and deletes expired ones. @throws NOT_OWNER */
  async maintain(o: MaintainOptions): Promise<Maintained> {
    await this.checkOwner();
    await using files = await StateFiles.open(this.d.volume);
    return await maintain(this.d, files, o);
  }

  async status(): Promise<CatalogueStatus> {
    await using files = await StateFiles.open(this.d.volume);
    const state = await files.read();
    const { head } = state;
    return {
      part: head === null ? null : numberOfId(head),
      partMs: head === null ? null : parsePartKey(partKey(head))?.timeMs ?? null,
      coveredSeq: coveredSeq(state), baseMs: state.base === null ? null : state.baseMs,
      scanning: state.scan !== null, failed: state.failed, rebuilding: state.rebuilding !== null,
    };
  }

  private async checkOwner(): Promise<void> {
    const { owned, reason } = await this.ownership();
    if (!owned) throw new ScoutfsError(NOT_OWNER, 'EPERM', { message: reason });
  }
}
