/**
 * What files refer to in each container, by ledger directory. The volume's totals are up to 10 s
 * old, so they are only a hint.
 *
 *   state: arc.ledgers   {at,host,pid,dirs}   directories that lacked a ledger at the last check
 */
import { isOlder } from '../../observe/archive/stored.js';
import { U64Set } from '../../util/u64_set.js';
import { SpillTable, directoryPrefix } from '../spill/spill_table.js';
import { STATE } from '../state/keys.js';
import { LEDGER_DIRS, dirNrOf, ledgerDir, ledgerDirs, ledgerPath, ledgersIn }
  from '../state/ledger.js';
import { referencedContainers } from '../state/members.js';
import { TOTALS_ID } from '../state/record.js';
import { ignoreUnlessFatal, isFatal } from '../stop.js';
import { DAY_MS } from '../tuning.js';
import { liveAgents } from './heartbeat.js';
import type { Store } from './store.js';

export interface Live {
  bytes: number;
  files: number;
}

export class LiveTotals implements AsyncDisposable {
  private constructor(private readonly table: SpillTable, readonly dirs: ReadonlySet<number>) {}

  static async read(ctx: Store, isWanted?: (dirNr: number) => boolean): Promise<LiveTotals> {
    const dirs = new Set<number>();
    return new LiveTotals(await new SpillTable(ctx.spill).filledBy(async (table) => {
      for await (const { id, total, count } of ctx.volume.totals(TOTALS_ID)) {
        ctx.stop.check();
        const dirNr = dirNrOf(id);
        if (count <= 0 || isWanted?.(dirNr) === false) continue;
        dirs.add(dirNr);
        await table.add(`${directoryPrefix(dirNr)}${id} ${total} ${count}`);
      }
    }), dirs);
  }

  get containers(): number {
    return this.table.count;
  }

  /** The same totals always have the same order. */
  async in(dirNr: number): Promise<Map<bigint, Live>> {
    const totals = new Map<bigint, Live>();
    for await (const line of this.table.scan(directoryPrefix(dirNr))) {
      const [id = '', bytes, files] = line.split(' ');
      totals.set(BigInt(id), { bytes: Number(bytes), files: Number(files) });
    }
    return totals;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.table[Symbol.asyncDispose]();
  }
}

/** The containers that files refer to and that have no ledger. Linear in the containers. */
export async function missingLedgers(ctx: Store, isWanted?: (dirNr: number) => boolean):
Promise<U64Set> {
  const missing = new U64Set();
  try {
    await using totals = await LiveTotals.read(ctx, isWanted);
    for (const dirNr of totals.dirs) {
      ctx.stop.check();
      const ids = await totals.in(dirNr);
      for (const { id } of await ledgersIn(ctx.volume, dirNr)) ids.delete(id);
      for (const id of ids.keys()) missing.add(id);
    }
  } catch (e) {
    if (isFatal(e)) throw e;
    // Readers and the catalogue wait for the result, so it must not depend on scratch space.
    for await (const id of referencedContainers(ctx.volume)) {
      ctx.stop.check();
      await using file = await ctx.volume.openPath(ledgerPath(id));
      if (file === null) missing.add(id);
    }
  }
  return missing;
}

/** As `missingLedgers`, without the directories that a recent periodic check has found complete. */
export async function knownMissingLedgers(ctx: Store): Promise<U64Set> {
  const last = await ctx.state.get(STATE.ledgers);
  if (last === null) return missingLedgers(ctx);
  // Once that keeper has exited, the volume may have been unmounted and repaired.
  const isWatched = (await liveAgents(ctx))
    .some(({ host, pid, started }) => host === last.host && pid === last.pid && started <= last.at);
  if (!isWatched || isOlder(last.at, ctx.now(), DAY_MS)) return missingLedgers(ctx);
  const dirs = new Set(last.dirs);
  return dirs.size === 0 ? new U64Set() : missingLedgers(ctx, (dirNr) => dirs.has(dirNr));
}

/** For the periodic check. On a mounted volume, a ledger goes only with a change of a directory. */
export class LedgerWatch {
  /** Of the directories that were complete at the last check. */
  private stamps = new Map<number, { stamp: string; sinceMs: number; checkedMs: number }>();

  constructor(private readonly ctx: Store) {}

  /** As `missingLedgers`. It compares an unchanged directory only once per `tuning.rescanMs`. */
  async missing(): Promise<U64Set> {
    const { ctx, ctx: { clock, tuning, volume } } = this;
    const stamps: typeof this.stamps = new Map();
    const unchanged = new Set<number>();
    const nowMs = clock.monotonicMs();
    for (const dirNr of await ledgerDirs(volume)) {
      await using dir = await volume.openPath(ledgerDir(BigInt(dirNr)));
      const stamp = [dir?.ino, dir?.posix.size, dir?.posix.ctimeNs].join();
      const last = this.stamps.get(dirNr);
      const entry = last?.stamp === stamp ? last : { stamp, sinceMs: nowMs, checkedMs: nowMs };
      // The totals can lag behind a change, so it takes a second check.
      if (entry.checkedMs > entry.sinceMs && nowMs - entry.checkedMs < tuning.rescanMs) {
        unchanged.add(dirNr);
      }
      stamps.set(dirNr, unchanged.has(dirNr) ? entry : { ...entry, checkedMs: nowMs });
    }
    const missing = unchanged.size === LEDGER_DIRS ? new U64Set()
      : await missingLedgers(ctx, (dirNr) => !unchanged.has(dirNr));
    const dirs = new Set<number>();
    for (const id of missing) dirs.add(dirNrOf(id));
    for (const dirNr of dirs) stamps.delete(dirNr);
    this.stamps = stamps;
    // Only `status` reads it, so a full metadata device must not fail the check.
    const result = { at: ctx.now(), ...ctx.effects.process, dirs: [...dirs] };
    await ctx.state.set(STATE.ledgers, result).catch(ignoreUnlessFatal);
    return missing;
  }
}
