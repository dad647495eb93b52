/**
 * Tests whether the keys at hand can recover from each target. It reads the newest catalogue part,
 * and the header of a part for each set of keys that the catalogue has used.
 */
import { PartStore } from '../catalogue/part_store.js';
import { inHistoryOrder } from '../catalogue/tips.js';
import type { PooledTarget } from '../pool/target_pool.js';
import { addCatalogue } from '../store/key_needs.js';
import { TargetError } from '../targets/target.js';
import type { Recovery } from './recovery.js';

export interface TargetAccess {
  target: string;
  /** The time of its newest catalogue part. */
  partMs: number | null;
  problem: string | null;
}

async function checkTarget({ name, io, sealed }: PooledTarget, archive: string):
Promise<TargetAccess> {
  const store = await PartStore.list([io], archive);
  const problems = [...store.unreachable];

  const newest = inHistoryOrder(store.parts).at(-1);
  if (newest !== undefined) await store.read(newest, ({ message }) => problems.push(message));
  if (sealed !== null) {
    const keys = store.parts.flatMap((part) => part.replicas[0]?.key ?? []);
    await addCatalogue({ needs: [], problems }, sealed, keys).catch((e: unknown) => {
      if (!(e instanceof TargetError)) throw e;
      problems.push(e.message);
    });
  }
  return { target: name, partMs: newest?.timeMs ?? null, problem: problems[0] ?? null };
}

export function checkAccess({ pool, store }: Recovery): Promise<TargetAccess[]> {
  return Promise.all(pool.all.map((target) => checkTarget(target, store.archive)));
}
