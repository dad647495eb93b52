/**
 * How mounts and agents agree on waiting for space: through xattrs on `.scoutfs-archive/agents`.
 * They reach every mount without a network message, and other programs ignore them.
 *
 *   arc.promise.RID   an agent keeps a reserve for staging, and frees space on demand
 *   arc.demand.ID     writers of a mount, or a stager, wait for space
 *
 * Both are leases: an entry that its owner does not renew expires. Both are advisory, so a
 * malformed entry is skipped, and no guarantee about data rests on them.
 */
import type { Clock } from '../../env/clock.js';
import { LeaseObserver } from './lease_observer.js';
import type { Fields } from './stored.js';
import { ARC, countOf, decodeJson, listOf, nowMs, u64Of } from './stored.js';

export const AGENTS_FILE = '.scoutfs-archive/agents';
export const PROMISE = `${ARC}promise.`;
export const DEMAND = `${ARC}demand.`;
/** `exhaustedSeq` of an agent that has given up for all writers. */
export const ALL_SEQS = BigInt(Number.MAX_SAFE_INTEGER);
/** Keeps an entry within the size limit of an xattr. */
export const INOS_MAX = 3000;
/** An entry whose renewal was not observed counts as new while its time is this recent. */
const SKEW_MAX_MS = 300_000;

export interface Lease {
  /** the time of the last renewal, by the owner's clock */
  at: number;
  validMs: number;
}

export interface SpacePromise extends Lease {
  /** Writers wait while less than this is free. */
  reserveBytes: number;
  /** Nothing more can be freed for demands up to this `seq`. */
  exhaustedSeq: bigint;
  /** The agent is waiting for the kernel's lock of these inodes, which their writers hold. */
  blockedOn: bigint[];
}

export interface SpaceDemand extends Lease {
  /** The data that filled the device was written up to this sequence number. */
  seq: bigint;
  /** The files whose writers wait, or that `archive stage` needs. They are not released. */
  inos: bigint[];
  /** Free space that staging waits for. */
  stageBytes: number;
}

function inosOf(value: unknown): bigint[] {
  return listOf(value, 'inodes').map((ino) => u64Of(ino, 'inode'));
}

export function leaseOf(f: Fields): Lease {
  return { at: countOf(f['at'], 'at'), validMs: countOf(f['validMs'], 'validMs') };
}

export function promiseOf(f: Fields): SpacePromise {
  return { ...leaseOf(f), reserveBytes: countOf(f['reserveBytes'], 'reserveBytes'),
    exhaustedSeq: u64Of(f['exhaustedSeq'], 'exhaustedSeq'), blockedOn: inosOf(f['blockedOn']) };
}

export function demandOf(f: Fields): SpaceDemand {
  return { ...leaseOf(f), seq: u64Of(f['seq'], 'seq'), inos: inosOf(f['inos']),
    stageBytes: countOf(f['stageBytes'], 'stageBytes') };
}

/** Finds the entries that have not expired. */
export class Leases<T extends Lease> {
  private readonly observer: LeaseObserver;
  private readMs = -Infinity;

  constructor(private readonly clock: Clock, private readonly parse: (f: Fields) => T) {
    this.observer = new LeaseObserver(clock);
  }

  /** @param values all entries of one kind, by name */
  live(values: ReadonlyMap<string, Uint8Array>): Map<string, T> {
    const monotonicMs = this.clock.monotonicMs();
    const live = new Map<string, T>();
    this.observer.keep(values.keys());
    for (const [name, bytes] of values) {
      let entry: T;
      try {
        entry = this.parse(decodeJson(bytes, name));
      } catch {
        continue;
      }
      // A renewal came after the previous read, which corrects the estimate of a wrong clock.
      const ageMs = Math.min(Math.max(0, nowMs(this.clock) - entry.at - SKEW_MAX_MS),
        monotonicMs - this.readMs);
      if (this.observer.unchangedMs(name, entry.at, ageMs) < entry.validMs) live.set(name, entry);
    }
    this.readMs = monotonicMs;
    return live;
  }
}
