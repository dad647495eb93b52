/**
 * The progress of a tree's restore: in bytes while file data is written, and otherwise in names.
 *
 * Only written bytes count as done, so that the rate is that of the transfer. A file that needs
 * fewer bytes than its size (it exists, is a link, has holes or stays offline) lowers the total
 * when it is finished.
 */
import type { InodeLine } from '../catalogue/line.js';
import { typeOf } from '../volume/file_type.js';
import type { RecoveryProgress } from './recovery.js';

export function fileBytes(inode: InodeLine): number {
  return typeOf(inode) === 'file' ? Number(inode.size) : 0;
}

export class SyncProgress {
  private writtenBytes = 0;
  private readonly writtenTo = new WeakMap<object, number>();

  /** @param totalBytes the `fileBytes` of all names */
  constructor(private readonly display: RecoveryProgress, private readonly names: { done: number },
    private readonly totalNames: number | undefined, private totalBytes: number) {}

  wrote(file: object, bytes: number): void {
    this.writtenBytes += bytes;
    this.writtenTo.set(file, (this.writtenTo.get(file) ?? 0) + bytes);
    this.show();
  }

  /** The file gets no more data. */
  filled(file: object, inode: InodeLine): void {
    this.writtenTo.set(inode, (this.writtenTo.get(inode) ?? 0) + (this.writtenTo.get(file) ?? 0));
  }

  /** The name is `finished` twice: by the walk, and when its data has come from tape. */
  deferred(inode: InodeLine): void {
    this.totalBytes += fileBytes(inode);
  }

  /** @param inode of the name, unless that is a directory */
  finished(inode?: InodeLine): void {
    if (inode !== undefined) {
      this.totalBytes += (this.writtenTo.get(inode) ?? 0) - fileBytes(inode);
      this.writtenTo.delete(inode);
    }
    this.show();
  }

  private show(): void {
    const { display, writtenBytes, totalBytes, totalNames, names: { done } } = this;
    if (writtenBytes > 0 && writtenBytes < totalBytes) {
      display.update('restoring', writtenBytes, totalBytes, 'bytes');
    } else if (totalNames === undefined) {
      display.count('names restored', done);
    } else {
      display.update('creating', done, totalNames, 'names');
    }
  }
}
