/**
 * What the volume records about the catalogue's parts. A listing alone cannot distinguish a lost
 * part from an expired one.
 *
 * Invariant: the state is read before the targets are listed, and the entries afterwards. So a
 * part that is written or expires meanwhile does not look lost.
 */
import { numberOfId } from '../../catalogue/part.js';
import type { CatalogueState, PartEntry } from '../../catalogue/state.js';
import { StateFiles } from '../../catalogue/state.js';
import type { Volume } from '../../volume/volume.js';
import { unless } from '../directory.js';

export interface KnownParts {
  /** The number of the newest confirmed part; null before the first part of a chain. */
  written: number | null;
  /** The unexpired parts are within this range of numbers, inclusive. */
  floor: number;
  last: number;
  entry(number: number): Promise<PartEntry | null>;
}

export const NO_KNOWN_PARTS: KnownParts =
  { written: null, floor: 1, last: 0, entry: () => Promise.resolve(null) };

export async function readChainState(volume: Volume): Promise<CatalogueState | null> {
  await using files = await unless(StateFiles.open(volume), 'ENOENT');
  return files && await unless(files.read(), 'EUCLEAN');
}

export async function readPartEntry(volume: Volume, number: number): Promise<PartEntry | null> {
  await using files = await StateFiles.open(volume);
  return await unless(files.part(number), 'EUCLEAN');
}

export async function readKnownParts(volume: Volume): Promise<KnownParts> {
  const state = await readChainState(volume);
  if (state === null) return NO_KNOWN_PARTS;

  const written = state.head === null ? null : numberOfId(state.head);
  return {
    written, floor: state.floor, last: written ?? state.next - 1,
    entry: (number) => readPartEntry(volume, number),
  };
}
