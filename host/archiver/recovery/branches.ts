/**
 * Finds the history that another volume wrote beside this volume's own, and not after it: in a
 * split brain, or on a target that was unreachable during a rebuild.
 *
 * Invariants
 *   - it changes nothing, and decides by part numbers and links, never by timestamps
 *   - it reads at most one part if the histories have not diverged, and otherwise each part once
 */
import { numberOfId } from '../catalogue/part.js';
import type { ListedPart, PartStore } from '../catalogue/part_store.js';
import { replay } from '../catalogue/replay.js';
import { StateFiles } from '../catalogue/state.js';
import type { Volume } from '../volume/volume.js';

export interface Branch {
  /** Its newest part. */
  head: ListedPart;
  /** The time of the last part that both histories have; 0 if that is unknown. */
  sharedMs: number;
}

export interface Divergence {
  branches: Branch[];
  /** With `branches`: the ids of the foreign parts that do continue this volume's history. */
  successors: Set<string>;
}

/** The listed parts that the volume has neither written nor adopted, in ascending order. */
export async function foreignParts(volume: Volume, store: PartStore): Promise<ListedPart[]> {
  await using files = await StateFiles.open(volume);
  const last = Math.max((await files.read()).next - 1,
    numberOfId(await files.lastEntered() ?? '0'));
  const found: ListedPart[] = [];
  for (const part of store.parts) {
    const entry = await files.part(part.number);
    // The entry of an earlier number has expired or is lost.
    if (entry === null ? part.number > last : !entry.ids.includes(part.id)) found.push(part);
  }
  return found;
}

export async function findDivergence(volume: Volume, store: PartStore,
  warn: (message: string) => void): Promise<Divergence> {
  await using files = await StateFiles.open(volume);
  const [{ head: own }, successors] = [await files.read(), new Set<string>()];
  if (own === null) return { branches: [], successors };

  const branches: Branch[] = [];
  const branchOf = new Map<string, Branch>();
  /** @param previous undefined if the part is unreadable */
  const assign = (part: ListedPart, previous: string | null | undefined): void => {
    const before = previous == null ? undefined : store.find(previous);
    const isLinkLost = previous !== null && previous !== own && before === undefined;
    const isBeside = part.number <= numberOfId(own) ||
      (previous != null && previous !== own && numberOfId(previous) <= numberOfId(own));
    // After a branch that ended before this volume's head, the gap is in the volume's own history.
    const mayContinue = isBeside || (branches.at(-1)?.head.number ?? 0) >= numberOfId(own);
    let branch = isLinkLost && mayContinue ? branches.at(-1) : branchOf.get(previous ?? '');
    if (branch === undefined && isBeside) {
      branch = { head: part, sharedMs: before?.timeMs ?? 0 };
      branches.push(branch);
    }
    if (branches.length === 0) return;
    if (branch === undefined) {
      successors.add(part.id);
    } else {
      if (previous !== undefined) branch.head = part;
      branchOf.set(part.id, branch);
    }
  };
  const assignAll = async (parts: readonly ListedPart[]): Promise<void> => {
    const readable = replay(store, { order: 'oldestFirst', parts, warn,
      onUnreadable({ listed }) { assign(listed, undefined); } });
    for await (const { listed, contents } of readable) assign(listed, contents.header.previous);
  };

  // The first foreign part shows whether the histories have diverged.
  const foreign = await foreignParts(volume, store);
  await assignAll(foreign.slice(0, 1));
  if (branches.length > 0) await assignAll(foreign.slice(1));
  return { branches, successors };
}
