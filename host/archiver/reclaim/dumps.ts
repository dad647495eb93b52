/**
 * Deletes metadata dumps from a target.
 *
 * Invariants
 *   - only the archive's owner deletes, and an interim owner only what it has written itself
 *   - a dump displaces only older ones of its own volume and kind, on the same target
 *   - the dumps of a former volume stay for the policy's `keep`, and until this one has a full set
 */
import type { DumpsSpec } from '../policy/dumps.js';
import { DEFAULT_DUMPS } from '../policy/dumps.js';
import type { TargetSpec } from '../policy/policy.js';
import type { PooledTarget } from '../pool/target_pool.js';
import type { Context } from '../store/context.js';
import type { DumpKey, StoredDump } from '../store/dumps.js';
import { DUMP_PREFIX, dumpsOn, parseDumpKey } from '../store/dumps.js';
import { keepInForce } from '../store/keep.js';
import { LockedError } from '../targets/object_lock.js';
import { retainUntilMs } from '../targets/s3_headers.js';
import { TargetError } from '../targets/target.js';
import { DAY_MS } from '../tuning.js';

/** Limits the requests for dumps whose locks last longer than the policy says. */
const LOCKED_MAX = 8;

type Latest = Pick<DumpKey, 'fsid' | 'timeMs' | 'checked'>;

/** Later dumps do not count, so that a clock that was ahead neither stops uploads nor expiry. */
export function isInSeries(dump: DumpKey, { fsid, checked, timeMs }: Latest): boolean {
  return dump.fsid === fsid && dump.checked === checked && dump.timeMs <= timeMs;
}

/** A tape frees no space when a dump is deleted, and keeps a copy of each in its index. */
export function dumpSettingsOf({ dumps, sequential }: TargetSpec): DumpsSpec | null {
  return dumps === undefined && !sequential ? DEFAULT_DUMPS : dumps ?? null;
}

async function expiredAmong(ctx: Context, dumps: StoredDump[], latest: Latest, count: number,
  inheritedMs = 0): Promise<StoredDump[]> {
  const { keepMs } = await keepInForce(ctx);
  const own = dumps.filter((dump) => isInSeries(dump, latest) && dump.timeMs > inheritedMs);
  const oldestKeptMs = inheritedMs > 0 ? undefined : own.at(-count)?.timeMs;
  const former = dumps.filter(({ fsid, timeMs }) => fsid !== latest.fsid &&
    timeMs + (keepMs ?? Infinity) < (oldestKeptMs ?? 0));
  return [...former, ...own.slice(0, -count)];
}

/** The keys of the dumps that the policy wants on a target. @throws TargetError */
export async function keptDumps(ctx: Context, target: PooledTarget): Promise<Set<string>> {
  const settings = dumpSettingsOf(target.spec);
  if (settings === null) return new Set();

  const dumps = await dumpsOn(target);
  const kept = new Set(dumps.map(({ key }) => key));
  for (const checked of [true, false]) {
    const latest = dumps.findLast((dump) => dump.checked === checked && dump.timeMs <= ctx.now());
    if (latest === undefined) continue;
    for (const { key } of await expiredAmong(ctx, dumps, latest, settings.keep)) kept.delete(key);
  }
  return kept;
}

/**
 * Keeps `count` dumps up to `latest`, and discards the uploads of killed commands.
 * @returns the error if the target has refused a deletion @throws NOT_OWNER, TargetError
 */
export async function expireDumps(ctx: Context, target: PooledTarget, latest: Latest,
  count: number): Promise<TargetError | null> {
  const dumps = await dumpsOn(target);
  const { inheritedMs } = (await ctx.catalogue.checkOwner()).tenure;
  const expired = await expiredAmong(ctx, dumps, latest, count, inheritedMs);
  await abortStaleUploads(target, latest).catch((e: unknown) => {
    if (!(e instanceof TargetError)) throw e;
  });
  // Oldest first, as locks end.
  for (const [i, dump] of expired.entries()) {
    const error = await tryDelete(ctx, target, dump);
    if (error instanceof LockedError) {
      return await deleteUnlocked(ctx, target, expired.slice(i + 1)) ?? error;
    }
    if (error !== null) return error;
  }
  return null;
}

/** Newest first, because an earlier release or policy can have set any number of longer locks. */
async function deleteUnlocked(ctx: Context, target: PooledTarget, dumps: StoredDump[]):
Promise<TargetError | null> {
  const { spec } = target;
  const due = dumps.filter(({ key, timeMs }) =>
    spec.kind === 's3' && retainUntilMs(spec, key, timeMs) < ctx.now());

  let locked = 0;
  for (const dump of due.reverse()) {
    const error = await tryDelete(ctx, target, dump);
    if (error === null) continue;
    if (!(error instanceof LockedError)) return error;
    if (++locked === LOCKED_MAX) break;
  }
  return null;
}

async function tryDelete(ctx: Context, target: PooledTarget, { key, storedBytes }: StoredDump):
Promise<TargetError | null> {
  try {
    await target.io.delete(key);
  } catch (e) {
    if (e instanceof TargetError) return e;
    throw e;
  }
  ctx.logDeletion(`target ${target.name}: deleted ${key} (${storedBytes} bytes): it has expired`);
  return null;
}

async function abortStaleUploads(target: PooledTarget, { timeMs }: Latest): Promise<void> {
  for await (const upload of target.io.unfinished(DUMP_PREFIX)) {
    const startMs = parseDumpKey(target, upload.key)?.timeMs ?? Infinity;
    if (startMs < timeMs - DAY_MS) await target.io.abort(upload);
  }
}

/** For its writer. An unconfirmed dump must not count as one of those that are kept. */
export async function discardDump({ io }: PooledTarget, key: string): Promise<void> {
  await io.delete(key).catch((e: unknown) => { if (!(e instanceof TargetError)) throw e; });
}
