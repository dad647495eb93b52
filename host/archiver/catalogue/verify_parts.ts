/**
 * Verifies the catalogue for a volume that must not write to the targets. It reads every listed
 * part on every target, and repairs nothing.
 */
import type { Target } from '../targets/target.js';
import { failureOf } from '../targets/target.js';
import type { Maintained } from './maintain.js';
import { Part } from './part.js';
import type { ListedPart, PartStore, ReadFailure, Replica } from './part_store.js';
import { checkWithoutKey, readReplica } from './part_store.js';

/** The owner can expire a part after the listing. */
async function isDeleted({ target, key }: Replica): Promise<boolean> {
  return await target.stat(key).then(() => null, failureOf) === 'missing';
}

/** @returns null if the object is intact, or no longer exists */
async function checkReplica(replica: Replica, archive: string, id: string):
Promise<ReadFailure | null> {
  const read = await readReplica(replica, archive, id);
  if (read instanceof Part) return null;

  const failure = read.needsKey === true ? await checkWithoutKey(replica) : read;
  return failure?.corrupt === true && await isDeleted(replica) ? null : failure;
}

async function verifyPart(store: PartStore, part: ListedPart, result: Maintained): Promise<void> {
  const intact = new Set<Target>();
  const failures: (ReadFailure & { target: Target })[] = [];
  for (const replica of part.replicas) {
    const failure = await checkReplica(replica, store.archive, part.id);
    if (failure === null) intact.add(replica.target);
    else failures.push({ ...failure, target: replica.target });
  }

  // A corrupt object that was replaced stays until its part expires.
  for (const { corrupt, message } of failures.filter(({ target }) => !intact.has(target))) {
    if (corrupt) result.corrupt++;
    result.errors.push(message);
  }

  const isCertain = store.unreachable.length === 0 && failures.every(({ corrupt }) => corrupt);
  if (intact.size === 0 && isCertain) result.lost.push(part.id);
}

export async function verifyParts(store: PartStore): Promise<Maintained> {
  const result: Maintained =
    { filled: 0, corrupt: 0, pruned: 0, lost: [], unknown: [], errors: [...store.unreachable] };
  for (const part of store.parts) await verifyPart(store, part, result);
  return result;
}
