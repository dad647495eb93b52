/**
 * What the verification knows about inodes that it does not compare one by one: their counts, and a
 * random sample. The writer of such inodes collects this from their catalogue lines.
 *
 * Invariant: memory does not depend on the number of inodes.
 */
import type { Random } from '../../env/random.js';
import type { InodeLine } from '../catalogue/line.js';
import type { FileRecord } from '../state/record.js';

/** How many inodes are compared in every field. */
export const SAMPLED_INODES = 1000;

/** Plain data, so that threads can count separately. */
export interface Counts {
  inodes: number;
  names: number;
  /** Pairs of a file and a container. */
  references: number;
  /** Of the container IDs of the references. It shows one that names the wrong container. */
  containerSum: bigint;
}

/**
 * The inodes that a volume had before `rebuild` ran on it, under the numbers of the catalogue.
 * The root and the manager's state do not count.
 */
export interface Census {
  /** No inode that was created later, and none of the manager's state, has a number up to this. */
  lastIno: number;
  counts: Counts;
  /** About `SAMPLED_INODES` random lines, with their links. */
  sample: readonly InodeLine[];
}

export const zeroCounts = (): Counts => ({ inodes: 0, names: 0, references: 0, containerSum: 0n });

/** @param records all that one file has in the volume */
export function addReferences(counts: Counts, records: readonly FileRecord[]): void {
  const containers = new Set<bigint>();
  for (const { segments } of records) {
    for (const { container } of segments) containers.add(container);
  }

  counts.references += containers.size;
  for (const container of containers) counts.containerSum += container;
}

/** A uniform random sample of a sequence of unknown length. */
export class Sample<T> {
  readonly items: T[] = [];
  private seen = 0;

  constructor(private readonly random: Pick<Random, 'below'>, private readonly size: number) {}

  offer(item: T): void {
    this.seen++;
    const at = this.seen <= this.size ? this.seen - 1 : this.random.below(this.seen);
    if (at < this.size) this.items[at] = item;
  }
}
