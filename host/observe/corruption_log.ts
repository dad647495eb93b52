/**
 * The corrupt metadata blocks that a mount knows of: the control file `debug/corruption`.
 *
 *   block 1234 id BLOCK_CHECKSUM vital 0 secs_since 3.500000000     vital: it prevents mounting
 *   merge_stalled secs_since 60.000000000          this mount's log merges keep failing
 *   scrub time 1700000000                          when the last scrub of this host completed
 *
 * `scoutfs scrub` writes its result as one line: `scrub secs DURATION`, then a `block` entry
 * without `secs_since` for each bad block. Blocks that it has not found bad again are dropped.
 * The file is world-readable, so it has no paths.
 */
import type { Saved } from '../util/saved.js';
import type { ErrnoName } from './errors.js';
import { ScoutfsError, errnoError } from './errors.js';
import type { Log } from './log.js';
import { secondsText } from './pending.js';

export const CORRUPTION_FILE = 'debug/corruption';
/** Limited so that a scrub's result fits in one write. */
const CORRUPT_BLOCKS_MAX = 64;
/** The error code and corruption id of a sync log that cannot be replayed. */
export const SYNC_LOG_CORRUPT = 'SYNC_LOG_CORRUPT';
/** The log's mount stays recorded, so a repair without the option refuses the volume. */
export const SYNC_LOG_ADVICE =
  'unmount on all hosts, then run scoutfs repair --crashed META-DEVICE DATA-DEVICE';
export const REPAIR_ADVICE =
  'unmount on all hosts, then run scoutfs repair META-DEVICE DATA-DEVICE';
/** How corruption and device errors appear. The protocol turns the server's ESTALE into EINVAL. */
export const CORRUPTION_ERRNOS: readonly ErrnoName[] = ['EIO', 'ESTALE', 'EINVAL'];

/** These ids are for blocks of 4 KiB, which have their own numbers. */
const SMALL_IDS: readonly string[] = ['SUPER_BLOCK', 'DATA_SUPER_BLOCK', 'QUORUM_BLOCK'];
/** A scrub does not detect the other kinds, so it cannot show that they are gone. */
const SCRUBBED_IDS: readonly string[] =
  ['BLOCK_CHECKSUM', 'BLOCK_HEADER', 'BLOCK_READ', ...SMALL_IDS];

export interface Corruption {
  id: string;
  blkno: number;
  isVital: boolean;
}

/**
 * The block that an error or one of its causes blames. With errno ESTALE the block may only have
 * been reused, which the caller has to rule out.
 */
export function corruptionOf(e: unknown, isVital = false): Corruption | null {
  if (!(e instanceof ScoutfsError)) return null;
  const { corruption: id, blkno } = e.data;
  return typeof id === 'string' && typeof blkno === 'number' ? { id, blkno, isVital }
    : corruptionOf(e.cause, isVital);
}

export function isSmallBlock({ id }: Corruption): boolean {
  return SMALL_IDS.includes(id);
}

export function blockName(c: Corruption): string {
  return `${isSmallBlock(c) ? '4 KiB' : 'metadata'} block ${c.blkno}`;
}

function blockLine({ id, blkno, isVital }: Corruption): string {
  return `block ${blkno} id ${id} vital ${Number(isVital)}`;
}

/** The `block` entries of the file, or of a scrub's result. */
export function parseCorruptions(text: string): Corruption[] {
  return [...text.matchAll(/\bblock (\d{1,16}) id (\w{1,40}) vital ([01])\b/g)]
    .map(([, blkno, id = '', vital]) => ({ id, blkno: Number(blkno), isVital: vital === '1' }));
}

/** What a scrub writes to the file. It is one line, because bash writes each line separately. */
export function scrubResultText(tookMs: number, bad: readonly Corruption[]): string {
  const first = [...bad].sort((a, b) => Number(b.isVital) - Number(a.isVital))
    .slice(0, CORRUPT_BLOCKS_MAX);
  return `${[`scrub secs ${Math.ceil(tookMs / 1000)}`, ...first.map(blockLine)].join(' ')}\n`;
}

/** The clock, as far as this module needs it. */
interface Time {
  monotonicMs(): number;
  now(): { sec: number };
}

export class CorruptionLog {
  /** Blocks that were added since the mount began. */
  total = 0;
  /** Since when this mount's log merges keep failing. */
  mergeStalledMs: number | null = null;
  /** Unix time of the last scrub. */
  scrubSec: number | null = null;
  private readonly known = new Map<string, Corruption & { firstMs: number; lastMs: number }>();

  constructor(private readonly clock: Time, private readonly log: Log) {}

  save(): { blocks: Corruption[]; scrubSec: number | null } {
    const blocks = this.blocks.map(({ id, blkno, isVital }) => ({ id, blkno, isVital }));
    return { blocks, scrubSec: this.scrubSec };
  }

  restore({ blocks, scrubSec }: Saved<CorruptionLog>): void {
    for (const block of blocks) this.note(block);
    this.scrubSec = scrubSec;
  }

  get blocks(): Corruption[] {
    return [...this.known.values()];
  }

  /** Records a confirmed corruption. Each block is logged once. */
  note(c: Corruption | null): void {
    if (c === null) return;
    const nowMs = this.clock.monotonicMs();
    const key = `${isSmallBlock(c) ? c.id : ''}${c.blkno}`;
    const known = this.known.get(key);
    if (known !== undefined) {
      known.isVital ||= c.isVital;
      known.lastMs = nowMs;
    } else if (this.known.size < CORRUPT_BLOCKS_MAX) {
      this.known.set(key, { ...c, firstMs: nowMs, lastMs: nowMs });
      this.total += 1;
      const advice = c.id === SYNC_LOG_CORRUPT ? SYNC_LOG_ADVICE : REPAIR_ADVICE;
      this.log.error(`${c.id}: ${blockName(c)} is corrupt; ${advice}`);
    }
  }

  read(): string {
    const since = (ms: number): string =>
      `secs_since ${secondsText(this.clock.monotonicMs() - ms)}`;
    return [
      ...[...this.known.values()].map((c) => `${blockLine(c)} ${since(c.firstMs)}`),
      ...this.mergeStalledMs === null ? [] : [`merge_stalled ${since(this.mergeStalledMs)}`],
      ...this.scrubSec === null ? [] : [`scrub time ${this.scrubSec}`], '',
    ].join('\n');
  }

  /** Takes the result of a scrub. @throws EINVAL */
  write(text: string): void {
    const secs = /^scrub secs (\d+)\s/.exec(text)?.[1];
    if (secs === undefined) throw errnoError('EINVAL', 'not the result of a scrub');
    const beganMs = this.clock.monotonicMs() - Number(secs) * 1000;
    const found = parseCorruptions(text);
    for (const [key, c] of this.known) {
      if (c.lastMs < beganMs && SCRUBBED_IDS.includes(c.id) &&
        !found.some((f) => f.blkno === c.blkno)) this.known.delete(key);
    }
    for (const c of found) this.note(c);
    this.scrubSec = this.clock.now().sec;
  }
}
