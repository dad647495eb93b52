/**
 * The components that file data operations share, constructed once per mount (`fs.ts`).
 */
import type { DataBuffer } from '../disk/data_buffer.js';
import type { Counters } from '../observe/counters.js';
import type { BlockCache, Buffers } from './block_cache.js';
import type { BlockMap, PendingWriteback, SpaceGate } from './block_map.js';
import type { FsContext } from './context.js';
import type { DataChecks } from './data_checks.js';
import type { DataWaiters } from './data_waiters.js';
import type { DataWriter } from './data_writer.js';
import type { Extents } from './ext.js';
import type { DataGuard } from './guard.js';
import type { Inodes } from './inode.js';
import type { ReadAhead } from './read_ahead.js';
import type { ReadMap } from './read_map.js';
import type { SizePushes } from './size_pushes.js';
import type { VersionBarrier } from './version_barrier.js';
import type { Xattrs } from './xattr.js';

/** The dependencies of data operations, in addition to the file system context. */
export interface DataContext {
  readonly cx: FsContext;
  readonly inodes: Inodes;
  readonly xattrs: Xattrs;
  readonly extents: Extents;
  readonly map: BlockMap;
  readonly readMap: ReadMap;
  readonly barrier: VersionBarrier;
  /** Null with `verify_data=0`. */
  readonly checks: DataChecks | null;
  /** Null where writers never wait for space. */
  readonly gate: SpaceGate | null;
  /** Null without a gate. */
  readonly writeback: PendingWriteback | null;
  readonly guard: DataGuard;
  readonly waiters: DataWaiters;
  readonly blocks: BlockCache;
  readonly readAhead: ReadAhead;
  readonly buffers: Buffers;
  readonly device: DataBuffer;
  readonly writer: DataWriter;
  readonly sizes: SizePushes;
  readonly counters: Counters;
  /** Commits the open transaction; resolves when the next one is open. */
  requestCommit(): Promise<void>;
}
