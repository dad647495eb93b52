/**
 * Applies the verdicts on many rows: with batch calls, and with single calls where the mount has
 * none or refuses one.
 *
 * Invariant: a refusal has changed nothing, or a prefix of the change. The single calls therefore
 * never use the old verdict: they read the row again from the open inode, and judge it again.
 */
import { forEachLimit } from '../../util/async.js';
import type { Stop } from '../stop.js';
import { ignoreUnlessFatal, isFatal } from '../stop.js';
import type { Row, RowParts } from './row.js';
import { rowOf } from './row.js';
import type { Item, Items, Read, ReadOptions, RowDeps } from './row_pages.js';
import { PAGE_SCALE, byIno, rowPages, withOpen } from './row_pages.js';
import type { BatchCalls, Inode, XattrChange } from './volume.js';

export interface Executors<T> {
  /** One batch call. @returns for each change whether it was made */
  batch(calls: BatchCalls, changes: T[]): Promise<boolean[]>;
  /** A batch call has made the change. */
  onBatched?(change: T): void;
  /** Opens the inode, reads its row, and judges it again. An error ends `changeAll`. */
  single?: (change: T) => Promise<void>;
}

/** All batch calls come first, in inode order, because single calls can take hours. */
export async function changeAll<T extends { ino: bigint }>({ volume, tuning }: RowDeps,
  changes: readonly T[], executors: Executors<NoInfer<T>>): Promise<void> {
  const sorted = [...changes].sort(byIno);
  const refused: T[] = [];
  const inodesMax = PAGE_SCALE * tuning.callInodes;
  for (let at = 0; at < sorted.length; at += inodesMax) {
    const some = sorted.slice(at, at + inodesMax);
    const isDone = volume.batch === null ? [] : await executors.batch(volume.batch, some);
    for (const [i, change] of some.entries()) {
      if (isDone[i] === true) executors.onBatched?.(change);
      else refused.push(change);
    }
  }

  if (executors.single) await forEachLimit(refused, tuning.fileParallel, executors.single);
}

/** For changes that single calls cannot make. Those that are refused are not made. */
export function recordAll(d: RowDeps, changes: readonly XattrChange[],
  onBatched = (_: XattrChange): void => undefined): Promise<void> {
  return changeAll(d, changes, { batch: (calls, some) => calls.record(some), onBatched });
}

/** Hidden xattrs only. */
export type XattrEdit = Pick<XattrChange, 'set' | 'remove'>;

/** The single calls of an edit. @returns false at the first `create` that finds its xattr */
export async function editOpen(file: Inode, { set = [], remove = [] }: XattrEdit):
Promise<boolean> {
  for (const { name, value, create } of set) {
    if (!await file.setXattr(name, value, create ? 'create' : undefined)) return false;
  }
  for (const name of remove) await file.removeXattr(name);
  return true;
}

/** What to do with a row: an edit, nothing, or the single calls. */
export type RowVerdict = { edit: XattrEdit; onBatched?(): void } | null | 'open';

interface PageEditor<T> {
  /** After an error the inode is left to `single`, which reports it. */
  judge(row: Row, item: T): RowVerdict | Promise<RowVerdict>;
  /** For every inode that has no row, or that a batch call has refused to change. */
  single(ino: bigint, item: T): Promise<void>;
}

async function editPage<T>(d: RowDeps, page: readonly Read<T>[], editor: PageEditor<T>):
Promise<void> {
  const changes = [];
  const others: Read<T>[] = [];
  for (const read of page) {
    const { ino, item, rowOrNull: row } = read;
    try {
      const verdict = row && await editor.judge(row, item);
      if (row === null || verdict === 'open') others.push(read);
      else if (verdict !== null) changes.push({ ino, item, verdict, expected: row.expected });
    } catch (e) {
      ignoreUnlessFatal(e);
      others.push(read);
    }
  }

  const single = ({ ino, item }: { ino: bigint; item: T }): Promise<void> =>
    editor.single(ino, item);
  await changeAll(d, changes, {
    batch: (calls, some) => calls.record(some.map((c) => ({ ...c.verdict.edit, ...c.expected }))),
    onBatched: ({ verdict }) => verdict.onBatched?.(),
    single,
  });
  await forEachLimit(others, d.tuning.fileParallel, single);
}

export interface Editor<T> {
  /** What `judge` needs, as given to the reader. */
  parts: RowParts;
  /** It can run twice for an inode. @returns null to leave the inode as it is */
  judge(row: Row): XattrEdit | null;
  /** For an error of one inode that is not fatal. Without it, the error ends `editAll`. */
  onError?(item: T, error: unknown): Promise<void> | void;
}

/** Applies a rule that changes only xattrs. It skips inodes that do not exist. */
export function editAll<T>(d: RowDeps, page: readonly Read<T>[], editor: Editor<T>): Promise<void> {
  const editInode = async (file: Inode): Promise<void> => {
    await editOpen(file, editor.judge(await rowOf(d.volume, file, editor.parts)) ?? {});
  };
  return editPage(d, page, {
    judge(row) {
      const edit = editor.judge(row);
      return edit && { edit };
    },
    async single(ino, item) {
      await withOpen(d.volume, ino, editInode).catch((e: unknown) => {
        if (isFatal(e) || editor.onError === undefined) throw e;
        return editor.onError(item, e);
      });
    },
  });
}

/** Reads and edits inodes whose single calls must work under a lease, or in a certain order. */
export async function editInBatches<T extends Item>(d: RowDeps, stop: Stop, items: Items<T>,
  editor: PageEditor<T> & { options?: ReadOptions | undefined }): Promise<void> {
  for await (const page of rowPages(d, items, { ...editor.options, batchOnly: true })) {
    stop.check();
    await editPage(d, page, editor);
  }
}
