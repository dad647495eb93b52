/**
 * Makes a file's mapped pages durable before an exclusive file lock on it is released.
 *
 * Programs guard shared mappings with file locks, and expect those pages to last as long as any
 * process that maps them. SQLite never syncs its WAL index. If the index of a dead mount reverted
 * to an older one, the survivors would overwrite committed transactions.
 *
 * Invariant: this is skipped only if no other mount has the file open. A later open takes the
 * cluster lock, which writes the pages back and commits. Spec: file-locks.md.
 */
import { repeat } from '../fs/context.js';
import type { OpenFiles } from '../fs/open_files.js';
import type { OpSource } from '../fs/vfs.js';
import type { Op } from '../mount/op.js';
import { MODE_WRITE, Wait } from '../mount/op.js';
import { asScoutfsError } from '../observe/errors.js';

export interface MappedWrites {
  /** Whether a mapping may have changed the file since `flushMapped`. */
  hasMappedWrites(ino: number): boolean;
  /** Writes back all pages of the file. The caller must hold its lock. */
  flushMapped(ino: number): Promise<void>;
}

export interface MappedUnlockDeps {
  ops: OpSource;
  openFiles: OpenFiles;
  kernel: MappedWrites;
  sync(): Promise<void>;
}

/** @throws Wait */
function isShared({ openFiles }: MappedUnlockDeps, op: Op, ino: number): boolean {
  return openFiles.mayBeOpenElsewhere(op, op.lockInode(ino, MODE_WRITE), ino);
}

/** Ends the operation. @param ready what its first run has waited for */
async function publish(d: MappedUnlockDeps, op: Op, ino: number, ready?: Promise<unknown>):
Promise<void> {
  try {
    await ready;
    if (!await repeat(op, () => isShared(d, op, ino))) return;
    await d.kernel.flushMapped(ino);
  } finally {
    d.ops.end(op);
  }
  await d.sync();
}

/** @returns null if there is nothing to do */
export function publishMapped(d: MappedUnlockDeps, ino: number): Promise<void> | null {
  if (!d.kernel.hasMappedWrites(ino)) return null;

  const op = d.ops.begin(false);
  try {
    if (isShared(d, op, ino)) return publish(d, op, ino);
  } catch (e) {
    return publish(d, op, ino, e instanceof Wait ? e.ready : Promise.reject(asScoutfsError(e)));
  }
  d.ops.end(op);
  return null;
}
