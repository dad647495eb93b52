/**
 * Reports on the cartridges, the drives and the queue of a pool.
 *
 * Invariants
 *   - no report opens a drive. Only `health` takes a lock, after a cartridge has come or gone.
 *   - the cost of `health` does not depend on the number of objects
 */
import { join } from 'node:path';
import type { Inventory, TapeChanger } from '../env/tape.js';
import type { TapeHealth } from '../observe/archive/tape_health.js';
import { WANTED_NAMES_MAX } from '../observe/archive/tape_health.js';
import { asScoutfsError } from '../observe/errors.js';
import { noteAbsences } from './absence.js';
import { writable } from './append.js';
import type { TapeContext } from './context.js';
import type { DriveRecord } from './drives.js';
import { localDrives, poolDrives } from './drives.js';
import { isLocked } from './files.js';
import { barcodesOf, changerOf } from './loader.js';
import type { Cartridge, Waiting } from './object_index.js';
import { BEING_REMOVED, isInReclaim, relabelledText } from './object_index.js';
import { Queue } from './queue.js';

/** For rejections and failed reads. The agent repeats a read for as long as its reader waits. */
const SHOWN_SEC = 24 * 3600;

export interface CartridgeStatus {
  name: string;
  state: 'empty' | 'writable' | 'full' | 'read-only' | 'unscanned';
  problem: string | null;
  /** `outside` after an export. Otherwise null without a changer, or if it does not respond. */
  location: 'drive' | 'slot' | 'outside' | 'absent' | null;
  usedBytes: number;
  liveBytes: number;
  liveObjects: number;
}

interface LibraryStatus {
  drives: Omit<DriveRecord, 'isFilling' | 'isWaiting' | 'position' | 'progress' | 'rejected'>[];
  /** Unanswered requests, and the cartridges that the reads need. */
  queue: { writes: number; reads: number; oldestAgeSec: number; cartridges: string[] };
  waiting: Waiting[];
  rejected: (DriveRecord['rejected'][number] & { drive: number })[];
  writableCartridges: number;
  changerError: string | null;
}

export interface TapeStatus extends LibraryStatus {
  pool: string;
  cartridges: CartridgeStatus[];
  /** Deletions that are not on tape yet. */
  pendingDeletions: number;
  isReclaimInterrupted: boolean;
}

export const reclaimLockPath = (ctx: TapeContext): string => join(ctx.config.index, 'reclaim.lock');

export const isAway = (location: CartridgeStatus['location']): boolean =>
  location === 'outside' || location === 'absent';

function stateOf(c: Cartridge): CartridgeStatus['state'] {
  if (!c.isScanned) return 'unscanned';
  if (c.isFull) return 'full';
  return c.problem !== null ? 'read-only' : c.sequence === 0 ? 'empty' : 'writable';
}

function queueStatus(ctx: TapeContext): LibraryStatus['queue'] {
  const queue = new Queue(ctx);
  queue.refresh();
  const requests = queue.items.flatMap((item) => item.state === 'answered' ? [] : item.request);
  const reads = requests.flatMap((request) => request.kind === 'put' ? [] : request.cartridge);
  const arrivalSec = Number(requests[0]?.order.slice(0, 10) ?? Infinity);
  return { writes: requests.length - reads.length, reads: reads.length,
    oldestAgeSec: Math.max(0, ctx.clock.now().sec - arrivalSec), cartridges: [...new Set(reads)] };
}

interface Survey {
  library: LibraryStatus;
  inventory: Inventory | null;
  locationOf: (name: string) => CartridgeStatus['location'];
}

async function survey(ctx: TapeContext, changer: TapeChanger | null): Promise<Survey> {
  const state = ctx.index.load();
  let changerError: string | null = null;
  const inventory = await changer?.inventory().catch((e: unknown) => {
    changerError = asScoutfsError(e).message;
  }) ?? null;
  const present = new Set(inventory === null ? [] : barcodesOf(ctx, inventory));
  const [exported, pool] = [ctx.index.exported(), poolDrives(ctx)];
  const drives = pool.map((d) => {
    const { index, host, activity, serial, needsCleaning, alerts, fault } = d;
    const loaded = inventory?.drives[index];
    const cartridge = loaded === null ? null : loaded?.barcode ?? d.cartridge;
    return { index, host, activity, cartridge, serial, needsCleaning, alerts, fault };
  });
  const locationOf = (name: string): CartridgeStatus['location'] => {
    const away = exported.has(name) ? 'outside' : null;
    if (inventory === null) return away;
    if (inventory.drives.some((d) => d?.barcode === name) ||
      drives.some((d) => d.cartridge === name)) return 'drive';
    return present.has(name) ? 'slot' : away ?? 'absent';
  };
  const isRecent = (sec: number): boolean => ctx.clock.now().sec - sec < SHOWN_SEC;
  const rejected = pool.flatMap((d) => d.rejected.map((r) => ({ ...r, drive: d.index })))
    .filter((r) => isRecent(r.sec) && !isAway(locationOf(r.cartridge)));
  const library = {
    drives, queue: queueStatus(ctx), rejected, changerError,
    waiting: ctx.index.waiting()
      .filter((w) => !present.has(w.cartridge) && isRecent(w.lastRequestSec)),
    writableCartridges: writable(state).filter(({ name }) =>
      !isAway(locationOf(name)) && !rejected.some((r) => r.cartridge === name)).length,
  };
  return { library, inventory, locationOf };
}

export async function status(ctx: TapeContext): Promise<TapeStatus> {
  const { library, locationOf } = await survey(ctx, changerOf(ctx));
  const { cartridges } = ctx.index.load();
  const isReclaimInterrupted = cartridges.some(isInReclaim) && !isLocked(reclaimLockPath(ctx));
  const live = new Map(cartridges.map((c) => [c.id, { liveBytes: 0, liveObjects: 0 }]));
  for (const entry of ctx.index.entries('')) {
    const sum = live.get(entry.cartridge);
    if (sum === undefined) continue;
    sum.liveBytes += entry.size;
    sum.liveObjects++;
  }
  return {
    pool: ctx.config.pool,
    cartridges: cartridges.toSorted((a, b) => a.name < b.name ? -1 : 1).map((c) => ({
      name: c.name, state: stateOf(c),
      problem: c.isRelabelled === true ? relabelledText(c.name)
        : c.problem === BEING_REMOVED ? `${BEING_REMOVED} --force ${c.name}` : c.problem,
      location: locationOf(c.name),
      usedBytes: c.usedBytes, liveBytes: 0, liveObjects: 0, ...live.get(c.id),
    })),
    ...library, pendingDeletions: ctx.index.pendingDeletions().length, isReclaimInterrupted,
  };
}

export async function health(ctx: TapeContext): Promise<Required<TapeHealth>> {
  // A host without a drive need not have the changer.
  const changer = localDrives(ctx).length === 0 ? null : changerOf(ctx);
  const { library, inventory } = await survey(ctx, changer);
  // Agents call this every minute, which keeps the hosts without a changer informed.
  if (changer !== null && inventory !== null) await noteAbsences(ctx, changer, inventory);

  const { drives, queue, waiting, rejected, writableCartridges, changerError } = library;
  return {
    drives: drives.length,
    busyDrives: drives.filter((d) => d.activity !== 'idle').length,
    faultyDrives: drives.filter((d) => d.fault !== null).length,
    cleaningRequests: drives.filter((d) => d.needsCleaning).length,
    faultyChangers: Number(changerError !== null),
    queuedWrites: queue.writes, queuedReads: queue.reads, queueAgeSec: queue.oldestAgeSec,
    wantedCartridges: waiting.length,
    wanted: waiting.slice(0, WANTED_NAMES_MAX).map((w) => w.cartridge),
    rejectedCartridges: new Set(rejected.map((r) => r.cartridge)).size,
    writableCartridges,
  };
}
