/**
 * The open files of a history view.
 *
 * A READ has its node id, so a handle's state is only a cache: a file whose state is gone is
 * opened again.
 *
 * Invariant: any number of handles takes bounded memory.
 */
import { WeightedCache } from '../../util/weighted_cache.js';
import type { InodeLine } from '../catalogue/line.js';
import type { OpenFile } from './contents.js';

const BYTES_MAX = 32 << 20;
const FILE_BYTES = 2000;
const HOLE_BYTES = 100;

/** The records of a file's copies are among its xattrs. */
function bytesOf({ xattrs, holes }: InodeLine): number {
  const xattrBytes = xattrs.reduce((sum, { name, value }) => sum + name.length + value.length, 0);
  return FILE_BYTES + 2 * xattrBytes + HOLE_BYTES * holes.length;
}

export class OpenFiles {
  private readonly files = new WeightedCache<number, Promise<OpenFile>>(BYTES_MAX);
  private lastHandle = 0;

  /** @returns the handle */
  add(file: OpenFile): number {
    const handle = ++this.lastHandle;
    void this.get(handle, () => Promise.resolve(file));
    return handle;
  }

  get(handle: number, open: () => Promise<OpenFile>): Promise<OpenFile> {
    return this.files.getOrCompute(handle, open, ({ version }) => bytesOf(version.line));
  }

  release(handle: number): void {
    this.files.delete(handle);
  }
}
