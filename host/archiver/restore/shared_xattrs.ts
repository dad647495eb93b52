/**
 * Stores the long xattrs of an inode once, for tables with a row for each of its names or segments.
 * Their size would otherwise be the product of the two.
 */
import { hash } from 'node:crypto';
import { Gate } from '../../util/async.js';
import type { InodeLine, Xattr } from '../catalogue/line.js';
import { REPEATED_CHARS_MAX, SharedLines } from '../catalogue/shared_lines.js';
import { decodeValue, encodeValue } from '../spill/rows.js';
import { SpillMap } from '../spill/spill_map.js';
import type { Spill } from '../spill/spill_table.js';

/** With `xattrsAt`, the inode has no xattrs. */
export type Packed<T> = T & { xattrsAt?: string };

export class SharedXattrs implements AsyncDisposable {
  /** Without scratch space, the entries keep their xattrs. */
  private readonly lines: SharedLines<Xattr[]> | undefined;
  /** By the hash of the xattrs. */
  private readonly references: SpillMap<string>;
  private readonly adding = new Gate(1);

  constructor(spill: Spill) {
    this.lines =
      spill.scratch && new SharedLines(spill.scratch, (line) => decodeValue(line) as Xattr[]);
    this.references = new SpillMap(spill);
  }

  async pack<T extends { inode: InodeLine }>(entry: T): Promise<Packed<T>> {
    const { lines } = this;
    const { xattrs } = entry.inode;
    const bytes = xattrs.reduce((sum, { name, value }) => sum + name.length + value.length, 0);
    if (lines === undefined || bytes <= REPEATED_CHARS_MAX) return entry;

    const line = encodeValue(xattrs);
    const key = hash('sha256', line);
    const xattrsAt = await this.adding.run(async () => {
      const known = await this.references.get(key);
      if (known !== undefined) return known;
      const reference = await lines.add(line);
      await this.references.set(key, reference);
      return reference;
    });
    return { ...entry, inode: { ...entry.inode, xattrs: [] }, xattrsAt };
  }

  async unpack<T extends { inode: InodeLine }>(packed: Packed<T>): Promise<T> {
    if (this.lines === undefined || packed.xattrsAt === undefined) return packed;
    return { ...packed, inode: { ...packed.inode, xattrs: await this.lines.get(packed.xattrsAt) } };
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.references[Symbol.asyncDispose]();
    await this.lines?.close();
  }
}
