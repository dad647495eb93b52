/**
 * Makes a volume continue a catalogue whose parts it does not know: after a load or a rebuild, and
 * when it has lost its state.
 *
 * Invariant: a rebuild ends with the last step, and all earlier steps can be repeated.
 */
import type { Scratch } from '../../env/scratch.js';
import { numberOfId } from './part.js';
import type { PartStore } from './part_store.js';
import { NO_CHAIN, StateFiles } from './state.js';
import type { CatalogueDeps } from './writer.js';

export type AdoptDeps = Omit<CatalogueDeps, 'uptime'> & { scratch?: Scratch };

/**
 * Enters all listed parts in the volume and starts a new chain after them. They expire like the
 * volume's own parts, `keep` after its first base.
 * @returns how many parts were not known
 */
export async function takeOver(d: AdoptDeps, store: PartStore): Promise<number> {
  await using files = await StateFiles.open(d.volume);
  const timeMs = store.parts.reduce((max, part) => Math.max(max, part.timeMs), 0);
  const entered = numberOfId(await files.lastEntered() ?? '0');
  const first = store.parts[0]?.number ?? 1;
  const newest = store.parts.at(-1);
  const last = Math.max(entered, newest?.number ?? 0);
  // From here on the volume's own chain must not continue: the newest parts are not in it.
  await files.update((state) => ({
    ...NO_CHAIN, next: Math.max(state.next, last + 1), timeMs: Math.max(state.timeMs, timeMs),
    floor: state.next === 1 ? first : Math.min(state.floor, first),
  }));
  let added = 0;
  for (const part of store.parts) {
    const entry = await files.part(part.number)
      ?? { ids: [], timeMs: part.timeMs, confirmed: false };
    if (entry.ids.includes(part.id)) continue;
    await files.setPart(part.number, { ...entry, ids: [...entry.ids, part.id] });
    added++;
  }
  if (newest !== undefined && newest.number > entered) await files.setLastEntered(newest.id);
  await files.update(() => ({ rebuilding: null }));
  await d.volume.sync();
  return added;
}
