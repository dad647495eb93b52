/**
 * Tests write access to a target with a small object, which is deleted at once.
 *
 * Invariant: it deletes only probes. Nothing reads one, so that of another agent can go too.
 */
import type { Random } from '../../env/random.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { PooledTarget } from '../pool/target_pool.js';
import type { Context } from '../store/context.js';
import type { Target } from '../targets/target.js';
import { TargetError, collect, failureOf } from '../targets/target.js';

const PREFIX = 'probe.';
const KEY = /^probe\.\d+-[0-9a-f]{8}$/;
const BODY = Buffer.from('scoutfs tests write access with this object; it can be deleted\n');

export interface ProbeResult {
  /** Why this host cannot write to the target. A full target is no such error. */
  error: string | null;
  /** The object keeps its space: the target is sequential or has refused the deletion. */
  isPermanent?: boolean;
}

/** Those that a kill or a refusal has left. Oldest first, as a target's own retention ends. */
async function deleteLeftovers(io: Target): Promise<void> {
  const keys: string[] = [];
  for await (const { key } of io.list(PREFIX)) if (KEY.test(key)) keys.push(key);
  for (const key of keys.sort()) await io.delete(key);
}

function probeKey(nowMs: number, random: Random): string {
  return `${PREFIX}${nowMs}-${Buffer.from(random.bytes(4)).toString('hex')}`;
}

/** For an unclaimed target, which may be append-only. `check` runs while the object exists. */
export async function probeNewTarget(target: Target, nowMs: number, random: Random,
  check?: (key: string) => Promise<void>): Promise<void> {
  const key = probeKey(nowMs, random);
  await target.put(key, [BODY], { warm: true, sizeHint: BODY.length });
  try {
    await check?.(key);
    let isListed = false;
    for await (const entry of target.list(PREFIX)) isListed ||= entry.key === key;
    if (isListed && BODY.equals(await collect(target.get(key), 2 * BODY.length))) return;
    throw new TargetError('refused', target.name,
      'a test object is not listed or read back as it was written; check the server or program');
  } finally {
    await target.delete(key).then(() => deleteLeftovers(target)).catch(() => undefined);
  }
}

/**
 * As `probeNewTarget`, and also with the requests for large objects and for cleaning up.
 * @returns the clean-up operations that the target refuses
 */
export async function probeAccess(target: Target, nowMs: number, random: Random):
Promise<string[]> {
  await probeNewTarget(target, nowMs, random);

  const key = probeKey(nowMs, random);
  await target.putAsLarge?.(key, BODY);

  const cleanUp = {
    'delete objects': () => target.delete(key),
    'list unfinished uploads': async () => {
      for await (const upload of target.unfinished(key)) await target.abort(upload);
    },
  };
  const refused: string[] = [];
  for (const [name, operation] of Object.entries(cleanUp)) {
    try {
      await operation();
    } catch (e) {
      if (failureOf(e) !== 'refused') throw e;
      refused.push(name);
    }
  }
  return refused;
}

/** @throws NOT_OWNER */
export async function probeWrite(ctx: Context, target: PooledTarget): Promise<ProbeResult> {
  await ctx.checkOwner();
  const key = probeKey(ctx.now(), ctx.random);
  try {
    await target.io.put(key, [BODY], { warm: true, sizeHint: BODY.length });
  } catch (e) {
    ctx.stop.check();
    return { error: failureOf(e) === 'full' ? null : asScoutfsError(e).message };
  }
  const isDeleted = await target.io.delete(key).then(() => true, () => false);
  await deleteLeftovers(target.io).catch(() => undefined);
  return { error: null, isPermanent: !isDeleted || target.spec.sequential === true };
}
