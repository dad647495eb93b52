/**
 * Lists the metadata dumps of all targets, verifies them, and fetches one from the first target
 * that has it intact. It needs no volume.
 */
import { errnoError } from '../../observe/errors.js';
import type { PooledTarget } from '../pool/target_pool.js';
import type { StoredDump } from '../store/dumps.js';
import { dumpsOn, readDump } from '../store/dumps.js';
import { TargetError } from '../targets/target.js';
import type { Recovery } from './recovery.js';

export interface ListedDump extends Pick<StoredDump, 'name' | 'timeMs' | 'bytes' | 'checked'> {
  /** In the order of the policy. */
  copies: (StoredDump & { target: PooledTarget })[];
}

/** @returns the dumps, oldest first, and the error of each target that could not be listed */
export async function listDumps({ pool, warn }: Recovery):
Promise<{ dumps: ListedDump[]; unreachable: string[] }> {
  const [byName, unreachable] = [new Map<string, ListedDump>(), [] as string[]];
  const listings = await Promise.all(pool.all.map(async (target) => {
    try {
      return (await dumpsOn(target)).map((dump) => ({ ...dump, target }));
    } catch (e) {
      if (!(e instanceof TargetError)) throw e;
      unreachable.push(e.message);
      warn(e.message);
      return [];
    }
  }));
  for (const copy of listings.flat()) {
    const { name, timeMs, bytes, checked } = copy;
    const dump = byName.get(name) ?? { name, timeMs, bytes, checked, copies: [] };
    dump.copies.push(copy);
    byName.set(name, dump);
  }
  return { dumps: [...byName.values()].sort((a, b) => a.timeMs - b.timeMs), unreachable };
}

/** Reads every copy, and changes nothing. */
export async function verifyDumps({ store, warn, progress }: Recovery,
  dumps: readonly ListedDump[]):
Promise<{ good: number; unreadable: { name: string; target: string; reason: string }[] }> {
  const copies = dumps.flatMap((dump) => dump.copies);
  const totalBytes = copies.reduce((sum, { bytes }) => sum + bytes, 0);
  const unreadable = [];
  let doneBytes = 0;
  for (const copy of copies) {
    try {
      await copy.target.withSlot(async (held) => {
        for await (const chunk of readDump(held, store.archive, copy)) {
          progress.update('verifying', doneBytes += chunk.length, totalBytes, 'bytes');
        }
      });
      const why = await copy.target.verifyMedium(copy.key);
      if (why !== '') warn(`target ${copy.target.name}: ${copy.key} was not read: ${why}`);
    } catch (e) {
      if (!(e instanceof TargetError)) throw e;
      unreadable.push({ name: copy.name, target: copy.target.name, reason: e.message });
      warn(e.message);
    }
  }
  return { good: copies.length - unreadable.length, unreadable };
}

/**
 * @param save called again from the start for the next copy, if its stream throws
 * @returns the name of the target that has delivered the dump
 */
export async function fetchDump({ store, warn }: Recovery, { name, copies }: ListedDump,
  save: (chunks: AsyncIterable<Uint8Array>) => Promise<void>): Promise<string> {
  const cold: typeof copies = [];
  for (const copy of copies) {
    try {
      await copy.target.withSlot((held) => save(readDump(held, store.archive, copy)));
      return copy.target.name;
    } catch (e) {
      if (!(e instanceof TargetError)) throw e;
      if (e.kind === 'cold') cold.push(copy);
      else warn(e.message);
    }
  }
  // A lifecycle rule of the bucket can move a dump to a cold class.
  await cold[0]?.target.io.thaw(cold[0].key);
  throw cold.length > 0
    ? errnoError('EAGAIN', `${name} is being thawed, which takes hours; repeat the command later`)
    : errnoError('EIO', `no target has a readable copy of ${name}; fetch an earlier dump`);
}
