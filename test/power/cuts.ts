/**
 * Copies a volume at every write and flush of its devices, as a power cut would leave it.
 *
 * Each cut yields several images, in which each device has lost all its unflushed pages, none, or
 * a random part. An image is skipped if an earlier one has the same writes and expectation.
 */
import { seeded } from '../lib/core.js';
import type { DeviceIo, SimDevice, Unflushed } from '../lib/sim_device.js';
import type { SimVolume } from '../lib/simmount.js';
import type { SimWorld } from '../lib/simworld.js';
import type { Figures } from './power.js';

type Outcome = readonly [meta: Unflushed, data: Unflushed];

const OUTCOMES: readonly Outcome[] = [
  ['lost', 'lost'], ['kept', 'lost'], ['lost', 'kept'], ['kept', 'kept'], ['random', 'random'],
];

export interface Cut {
  volume: SimVolume;
  at: string;
  /** Seeds the recovery, which is thus the same in a sample and in the full sweep. */
  seed: number;
  units: number;
  lost: number;
}

interface CutOptions<Expected> {
  figures: Figures;
  /** Names the run in messages. */
  at: string;
  /** What a cut at this moment must preserve. */
  expectedNow: () => Expected;
  /** Equal for equal expectations. */
  keyOf: (expected: Expected) => number;
  /** Default: all. */
  outcomes?: readonly Outcome[];
}

/** @returns a list that grows at every write and flush */
export function takeCuts<Expected>(w: SimWorld, v: SimVolume, o: CutOptions<Expected>):
(Cut & Expected)[] {
  const { figures, outcomes = OUTCOMES } = o;
  const images: (Cut & Expected)[] = [];
  const seen = new Set<string>();
  const below = seeded(1 + w.below(1 << 30));
  let event = 0;
  const begun = (device: SimDevice, io: DeviceIo): void => {
    if (io.kind === 'read') return;
    event += 1;
    figures.events += 1;
    if (io.kind === 'write') figures.writes += 1;
    const expected = o.expectedNow();
    for (const [ofMeta, ofData] of outcomes) {
      const meta = cut(v.meta, ofMeta, below);
      const data = cut(v.data, ofData, below);
      const key = `${meta.key ?? event}, ${data.key ?? event}, ${o.keyOf(expected)}`;
      if (seen.has(key)) continue;
      seen.add(key);
      images.push({
        ...expected, volume: { meta: meta.device, data: data.device }, seed: below(1 << 30),
        units: meta.units + data.units, lost: meta.lost + data.lost,
        at: `${o.at}, cut at event ${event} (${io.user}: ${io.kind} of ${device.path} at ${
          io.offset}; unflushed metadata ${ofMeta}, data ${ofData})`,
      });
    }
  };
  for (const device of [v.meta, v.data]) device.begun = (io) => { begun(device, io); };
  return images;
}

/** Cuts of a device that have the same `key` hold the same writes. A torn one has no key. */
function cut(from: SimDevice, unflushed: Unflushed, below: (n: number) => number):
{ device: SimDevice; units: number; lost: number; key: string | null } {
  const { device, report: { writes, units, lost } } = from.afterCut({ below }, unflushed);
  const key = lost === 0 ? `all ${from.stats.writes}`
    : lost === units ? `flushed ${from.stats.writes - writes}` : null;
  return { device, units, lost, key };
}
