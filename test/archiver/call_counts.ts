/** Counts the calls that a simulated volume gets for some inodes. */
import type { SimBatch } from './sim_batch.js';
import type { SimVolume } from './sim_volume.js';

/** `batches` counts calls; `described` and `recorded` count the inodes in them. */
export type CallCounts = Record<'opens' | 'batches' | 'described' | 'recorded', number>;

export function countCalls(volume: SimVolume, nodes: readonly { ino: bigint }[]): CallCounts {
  const counts = { opens: 0, batches: 0, described: 0, recorded: 0 };
  const watched = new Set(nodes.map(({ ino }) => ino));
  const count = (key: 'described' | 'recorded', inos: readonly bigint[]): void => {
    const found = inos.filter((ino) => watched.has(ino)).length;
    counts[key] += found;
    counts.batches += Math.sign(found);
  };
  const batch = volume.batch as SimBatch;
  const [open, describe, record] =
    [volume.open.bind(volume), batch.describe.bind(batch), batch.record.bind(batch)];
  volume.open = (ino) => {
    if (watched.has(ino)) counts.opens++;
    return open(ino);
  };
  batch.describe = (inos, dataBytesMax) => {
    count('described', inos);
    return describe(inos, dataBytesMax);
  };
  batch.record = (changes) => {
    count('recorded', changes.map(({ ino }) => ino));
    return record(changes);
  };
  return counts;
}
