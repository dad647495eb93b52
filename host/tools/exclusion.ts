/**
 * Keeps an offline command from writing a volume that another host uses. Hosts share nothing but
 * the devices, so two mechanisms work through those:
 *
 *   watch   The super blocks and quorum blocks must stay as the command first read them. A member
 *           records its start, and then waits before any server writes.
 *   lock    A mark in a super block makes every new mount fail (lock_mark.ts). Its heartbeat shows
 *           other commands that the holder is alive. Mounts never remove it.
 *
 * Invariants
 *   - a guarded write starts at most VERIFY_MS after the watched blocks were found unchanged
 *   - a command removes another's lock only after SILENCE_MS without a heartbeat; the holder then
 *     finds a watched block changed, and stops
 *
 * Design: decisions/0038-offline-commands-lock-the-volume.md.
 */
import { BLOCK_SM_SIZE, QUORUM_BLOCKS, SUPER_BLKNO } from '../core/format.js';
import { realClock } from '../env/clock.js';
import type { Clock } from '../env/clock.js';
import { writeParts } from '../env/device.js';
import type { Device } from '../env/device.js';
import { realRandom } from '../env/random.js';
import type { Random } from '../env/random.js';
import { ScoutfsError, assert } from '../observe/errors.js';
import { newBlock } from '../disk/block.js';
import { lockOf, removeLock, setLock } from '../disk/lock_mark.js';

/** Well below the wait of a member after its BEGIN, 120 ms (server/quorum/own_block.ts). */
const VERIFY_MS = 50;
/** Of two commands that lock at once, the one whose mark was overwritten notices after this. */
const SETTLE_MS = 100;
const HEARTBEAT_MS = 500;
const SILENCE_MS = 5000;
const SUPER_OFFSET = SUPER_BLKNO * BLOCK_SM_SIZE;

export interface ExclusionEnv {
  clock: Pick<Clock, 'monotonicMs' | 'sleep'>;
  random: Random;
}

export const REAL_ENV: ExclusionEnv = { clock: realClock, random: realRandom };

interface Watched {
  dev: Device;
  offset: number;
  /** Null if it could not be read. */
  block: Uint8Array | null;
}

function readOrNull(dev: Device, offset: number, block = newBlock('small')): Uint8Array | null {
  try {
    dev.readSync(offset, block);
    return block;
  } catch {
    return null;
  }
}

function lockOn(dev: Device): bigint | null {
  const block = readOrNull(dev, SUPER_OFFSET);
  return block === null ? null : lockOf(block);
}

function inUse(message: string): ScoutfsError {
  return new ScoutfsError('IN_USE', 'EBUSY', { message });
}

/**
 * @returns whether an interrupted command has left its lock on the device
 * @throws IN_USE (EBUSY) if the holder is alive
 */
export async function hasStaleLock(dev: Device, { clock }: ExclusionEnv): Promise<boolean> {
  const first = lockOn(dev);
  if (first === null) return false;
  for (let waitedMs = 0; waitedMs < SILENCE_MS; waitedMs += HEARTBEAT_MS) {
    await clock.sleep(HEARTBEAT_MS);
    const now = lockOn(dev);
    if (now === null) return false;
    if (now === first) continue;
    throw inUse(`${dev.path}: the volume is locked by a command that is running on another host; `
      + 'wait for it to finish');
  }
  return true;
}

/** As `hasStaleLock`, and removes that lock. */
export async function breakStaleLock(dev: Device, env: ExclusionEnv): Promise<boolean> {
  if (!await hasStaleLock(dev, env)) return false;
  const block = newBlock('small');
  dev.readSync(SUPER_OFFSET, block);
  if (removeLock(block)) await dev.write(SUPER_OFFSET, block);
  await dev.flush();
  return true;
}

export class Exclusion {
  private readonly watched: Watched[];
  private readonly scratch = newBlock('small');
  private held: { at: Watched; owner: number; heartbeat: number; renewedMs: number } | null = null;
  private verifiedMs = -Infinity;
  private failure: Error | null = null;

  /** Starts the watch. The caller reads the volume, and checks that it is unmounted, afterwards. */
  constructor(private readonly meta: Device, data: Device | null,
    private readonly env: ExclusionEnv) {
    const watch = (dev: Device, offset: number): Watched =>
      ({ dev, offset, block: readOrNull(dev, offset) });
    this.watched = [
      ...Array.from({ length: 1 + QUORUM_BLOCKS }, (_, i) =>
        watch(meta, SUPER_OFFSET + i * BLOCK_SM_SIZE)),
      ...data === null ? [] : [watch(data, SUPER_OFFSET)],
    ];
  }

  get isLocked(): boolean {
    return this.held !== null;
  }

  /** @throws IN_USE (EBUSY) if another host has written to the volume; DEVICE_IO (EIO) */
  verify(): void {
    this.compare(this.watched);
  }

  /** @param dev has a valid super block; the data device if possible, which no mount writes */
  async lock(dev: Device): Promise<void> {
    const at = this.watched.find((w) => w.dev === dev && w.offset === SUPER_OFFSET);
    assert(at !== undefined && this.held === null, 'one watched super block is locked, once');
    this.verify();
    if (at.block !== null && lockOf(at.block) !== null) throw this.changed();
    const owner = Number(this.env.random.u64() >> 32n);
    this.held = { at, owner, heartbeat: 0, renewedMs: -Infinity };
    this.renew();
    await dev.flush();
    await this.env.clock.sleep(SETTLE_MS);
    this.verify();
  }

  /** For long steps that write nothing. A failure is kept for the next write. */
  heartbeat(): void {
    try {
      if (this.isRenewalDue()) this.beforeWrite();
    } catch (e) {
      this.failure = e as Error;
    }
  }

  /** The device, with each write subject to the watch. */
  guard(dev: Device): Device {
    const writeSync = (): never => { throw new Error('guarded writes are asynchronous'); };
    return {
      path: dev.path, sizeBytes: dev.sizeBytes, isBlockDevice: dev.isBlockDevice,
      majMin: dev.majMin, writeSync,
      read: (offset, buf) => dev.read(offset, buf),
      readSync: (offset, buf) => { dev.readSync(offset, buf); },
      write: async (offset, buf) => {
        const own = this.watched.find((w) => w.dev === dev && w.offset === offset);
        if (own?.offset === SUPER_OFFSET) this.verify();
        this.beforeWrite();
        await dev.write(offset, buf);
        if (own === undefined) return;
        assert(buf.length === BLOCK_SM_SIZE, 'watched blocks are written one at a time');
        own.block = newBlock('small');
        own.block.set(buf);
        // A new super block replaces the mark.
        if (own === this.held?.at) this.held = null;
      },
      writeParts: async (offset, parts) => {
        assert(offset > SUPER_OFFSET + QUORUM_BLOCKS * BLOCK_SM_SIZE, 'runs are of large blocks');
        this.beforeWrite();
        await writeParts(dev, offset, parts);
      },
      flush: () => dev.flush(),
      flushSync: () => { dev.flushSync(); },
      close: () => Promise.resolve(),
    };
  }

  /** Removes the lock, unless another command has replaced it. */
  async unlock(): Promise<void> {
    const { held, scratch } = this;
    if (held === null) return;
    this.held = null;
    const { at, at: { dev } } = held;
    dev.readSync(SUPER_OFFSET, scratch);
    if (Number((lockOf(scratch) ?? -1n) >> 16n & 0xffffffffn) !== held.owner) return;
    at.block = newBlock('small');
    at.block.set(scratch);
    if (removeLock(at.block)) await dev.write(SUPER_OFFSET, at.block);
    await dev.flush();
  }

  /** Runs `fn` with the lock on `dev`, if one is given. */
  async locked<T>(dev: Device | null, fn: () => Promise<T>): Promise<T> {
    let result: T;
    try {
      if (dev !== null) await this.lock(dev);
      result = await fn();
    } catch (e) {
      // The first error is the cause. A lock that stays is removed by the next attempt.
      await this.unlock().catch(() => undefined);
      throw e;
    }
    await this.unlock();
    return result;
  }

  private isRenewalDue(): boolean {
    return this.held !== null && this.env.clock.monotonicMs() - this.held.renewedMs >= HEARTBEAT_MS;
  }

  private beforeWrite(): void {
    // A bad sector can take seconds to fail, so only `verify` reads those again.
    if (this.failure !== null || this.env.clock.monotonicMs() - this.verifiedMs >= VERIFY_MS) {
      this.compare(this.watched.filter((w) => w.block !== null));
    }
    if (!this.isRenewalDue()) return;
    this.renew();
    // That write may have stalled for long enough to lose the lock.
    this.compare(this.watched.filter((w) => w.block !== null));
  }

  private renew(): void {
    const { held } = this;
    assert(held !== null && held.at.block !== null, 'the lock is in a readable super block');
    setLock(held.at.block, held.owner, held.heartbeat++);
    held.at.dev.writeSync(SUPER_OFFSET, held.at.block);
    held.renewedMs = this.env.clock.monotonicMs();
  }

  private compare(some: readonly Watched[]): void {
    if (this.failure !== null) throw this.failure;
    const { scratch } = this;
    for (const { dev, offset, block } of some) {
      if (block !== null) dev.readSync(offset, scratch);
      const isSame = block === null ? readOrNull(dev, offset, scratch) === null
        : Buffer.compare(block, scratch) === 0;
      if (!isSame) throw this.failure = this.changed();
    }
    this.verifiedMs = this.env.clock.monotonicMs();
  }

  private changed(): ScoutfsError {
    return inUse(`${this.meta.path}: another host has mounted or changed the volume since this `
      + 'command started; unmount it on all hosts and run the command again');
  }
}
