/**
 * Verifies the catalogue for a volume that must not write to the targets. It reads every listed
 * part on every target, and repairs nothing.
 */
import { asScoutfsError } from '../../observe/errors.js';
import type { Target } from '../targets/target.js';
import { failureOf } from '../targets/target.js';
import { readChain } from './chain.js';
import type { Maintained } from './maintain.js';
import { numberOfId } from './part.js';
import type { ListedPart, MediumCheck, ReadFailure, Replica } from './part_store.js';
import { PartStore, checkReplica } from './part_store.js';

/** The owner can expire a part after the listing. */
async function isDeleted({ target, key }: Replica): Promise<boolean> {
  return await target.stat(key).then(() => null, failureOf) === 'missing';
}

async function verifyPart(store: PartStore, part: ListedPart, result: Maintained,
  checkMedium?: MediumCheck): Promise<void> {
  const intact = new Set<Target>();
  const failures: (ReadFailure & { target: Target })[] = [];
  for (const replica of part.replicas) {
    const failure = await checkReplica(replica, store.archive, part.id) ??
      await checkMedium?.(replica) ?? null;
    const { target } = replica;
    if (failure === null || (failure.corrupt && await isDeleted(replica))) intact.add(target);
    else failures.push({ ...failure, target });
  }

  // A corrupt object that was replaced stays until its part expires.
  for (const { corrupt, message } of failures.filter(({ target }) => !intact.has(target))) {
    if (corrupt) result.corrupt++;
    result.errors.push(message);
  }

  const isCertain = store.unreachable.length === 0 && failures.every(({ corrupt }) => corrupt);
  if (intact.size === 0 && isCertain) result.lost.push(part.id);
}

/** Each target must be enough for a recovery, even if it lacks the newest parts. */
async function checkChainOn(target: Target, archive: string, result: Maintained): Promise<void> {
  const store = await PartStore.list([target], archive);
  if (store.parts.length === 0) return;

  const chain = await readChain(store, { warn: () => undefined }, () => Promise.resolve())
    .catch((e: unknown) => {
      // No part is readable, which has been reported.
      if (asScoutfsError(e).code !== 'NO_CATALOGUE') throw e;
      return null;
    });
  for (const id of chain?.gaps.filter((gap) => store.find(gap) === undefined) ?? []) {
    result.errors.push(`target ${target.name} lacks catalogue part ${numberOfId(id)}`);
  }
}

export async function verifyParts(store: PartStore, checkMedium?: MediumCheck):
Promise<Maintained> {
  const result: Maintained =
    { filled: 0, corrupt: 0, pruned: 0, lost: [], unknown: [], errors: [...store.unreachable] };
  for (const part of store.parts) await verifyPart(store, part, result, checkMedium);
  for (const target of store.reachable) await checkChainOn(target, store.archive, result);
  return result;
}
