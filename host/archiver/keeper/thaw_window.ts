/**
 * Bounds the data that one agent has thawed for repairs and not yet copied. A thawed object
 * expires after some days, and is billed again if it is requested again.
 *
 *   ledger: srch.arc.thaw   {since,target,size}: the container is in the window
 *
 * The marks outlive the process, and pass to another agent with the container's share. They are
 * only hints: the target is asked for an object's state before each request.
 */
import { encodeJson, isOlder } from '../../observe/archive/stored.js';
import { DEFAULT_THAW } from '../policy/thaw.js';
import type { Copy } from '../state/ledger.js';
import { REPAIR, containerOfInode, fixDeadSeq } from '../state/ledger.js';
import { ON_LEDGER } from '../state/xattrs.js';
import type { Context } from '../store/context.js';
import { thawWindowBytes } from '../store/thaw_ahead.js';
import { DAY_MS, MINUTE_MS } from '../tuning.js';
import type { Inode } from '../volume/volume.js';
import { getJson } from '../volume/volume.js';

const THAW = ON_LEDGER.thaw.xattr;
/** Each container in the window is polled. */
const CONTAINERS_MAX = 20_000;
/** The slowest tier takes two days, and S3 rounds the expiry up to midnight. */
const DELAY_DAYS_MAX = 3;
/** Counts as the first measurement: 1 MiB/s. */
const ASSUMED = { bytes: 60 << 20, ms: MINUTE_MS };

interface Entry {
  ino: bigint;
  target: string;
  size: number;
}

/** Of one source target. */
class Usage {
  bytes = 0;
  containers = 0;
  /** Recent transfers, and the time during which any was running. */
  readonly copied = { ...ASSUMED };
  measuredUntilMs = -Infinity;
}

export class ThawWindow {
  /** Until then, passes do not inspect the files of containers that have no room. */
  inspectAtMs = -Infinity;
  private readonly entries = new Map<bigint, Entry>();
  private readonly usage = new Map<string, Usage>();

  constructor(private readonly ctx: Context) {}

  /** Reads the marks, and removes outdated ones. @returns the containers, oldest request first */
  async load(isMine: (ino: bigint) => boolean): Promise<bigint[]> {
    const { ctx, ctx: { volume } } = this;
    // A search misses uncommitted marks.
    const inos = new Set([...this.entries.values()].map(({ ino }) => ino));
    for await (const ino of volume.search(THAW)) inos.add(ino);
    for (const id of this.entries.keys()) this.set(id, null);
    const found: { id: bigint; since: number }[] = [];
    for (const ino of [...inos].filter(isMine)) {
      const id = await containerOfInode(volume, ino);
      await using file = await volume.open(ino);
      if (id === null || file === null) continue;
      const { since, target, size } = await getJson(file, THAW).catch(() => null) ?? {};
      const { days } = ctx.targets.find(String(target))?.spec.thaw ?? DEFAULT_THAW;
      if (typeof since === 'number' && typeof target === 'string' && typeof size === 'number' &&
        !isOlder(since, ctx.now(), (days + DELAY_DAYS_MAX) * DAY_MS) &&
        await file.getXattr(REPAIR) !== null) {
        this.set(id, { ino, target, size });
        found.push({ id, since });
      } else {
        await fixDeadSeq(file);
        await file.removeXattr(THAW);
      }
    }
    return found.sort((a, b) => a.since - b.since).map(({ id }) => id);
  }

  has(id: bigint): boolean {
    return this.entries.has(id);
  }

  /** An empty window has room for any one container. @param scale multiplies its size */
  hasRoom(id: bigint, { target, size }: Copy, scale = 1): boolean {
    const { bytes, containers, copied } = this.usageOf(target);
    const { targets } = this.ctx;
    // A new copy passes the limit of its target twice, because it is read back.
    const bytesPerSec = Math.min(1000 * copied.bytes / copied.ms, ...copied.ms > ASSUMED.ms ? []
      : targets.all.map(({ spec }) => (spec.limit ?? Infinity) / 2));
    return this.has(id) || containers === 0 || (containers < scale * CONTAINERS_MAX &&
      bytes + size <= scale * thawWindowBytes(targets.get(target).spec, bytesPerSec));
  }

  /** @param scale 0 admits only one container @returns whether `source` may be thawed */
  async enter(file: Inode, id: bigint, source: Copy, scale: number): Promise<boolean> {
    const { target, size } = source;
    if (this.entries.get(id)?.target === target) return scale > 0 || this.firstOf(target) === id;
    if (!this.hasRoom(id, source, scale)) return false;
    this.set(id, { ino: file.ino, target, size });
    await file.setXattr(THAW, encodeJson({ since: this.ctx.now(), target, size }));
    return true;
  }

  async leave(file: Inode, id: bigint): Promise<void> {
    if (!this.has(id)) return;
    this.set(id, null);
    await file.removeXattr(THAW);
  }

  /** Measures a transfer that has just been confirmed. */
  noteCopied({ target, size }: Copy, startMs: number): void {
    const [usage, nowMs] = [this.usageOf(target), this.ctx.clock.monotonicMs()];
    const { copied } = usage;
    const weight = Math.min(1, DAY_MS / copied.ms);
    copied.bytes = weight * copied.bytes + size;
    copied.ms = weight * copied.ms + nowMs - Math.max(startMs, usage.measuredUntilMs);
    usage.measuredUntilMs = nowMs;
  }

  private firstOf(target: string): bigint | null {
    for (const [id, entry] of this.entries) if (entry.target === target) return id;
    return null;
  }

  private usageOf(target: string): Usage {
    const usage = this.usage.getOrInsertComputed(target, () => new Usage());
    return usage;
  }

  private set(id: bigint, entry: Entry | null): void {
    for (const [each, sign] of [[this.entries.get(id), -1], [entry, 1]] as const) {
      if (!each) continue;
      this.usageOf(each.target).bytes += sign * each.size;
      this.usageOf(each.target).containers += sign;
    }
    if (entry === null) this.entries.delete(id);
    else this.entries.set(id, entry);
  }
}
