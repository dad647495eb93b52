/**
 * The package's public API: the archive interfaces of a mounted file system, in-process mounting,
 * the offline tools, and the codecs of the format. The command line uses the same parts.
 */
export { Filesystem, openFilesystem } from './archive/filesystem.js';
export type {
  FailWaiters, FilesystemStat, FreePool, LinkPath, ReferringEntry, Total, TotalName, Waiter,
  WaitingFor, XattrIndexPosition,
} from './archive/filesystem.js';
export type {
  BatchStatus, DescribeOptions, Described, Expected, InodeDescription, RecordRequest, StageRequest,
} from './archive/batch.js';
export type { SeqIndex, SeqPosition } from './archive/seq_index.js';
export type { Change, ChangesOptions, LastChange } from './archive/changes.js';
export { ArchiveFile, timestampOf } from './archive/file.js';
export { openFile } from './archive/open.js';
export type { Contents } from './archive/staging.js';
export type {
  AttributeName, Attributes, DataRange, DirectoryEntry, FileStat, InodeType, MoveBlocks,
  NewAttributes, OpenMode, Timestamp, XattrFlags,
} from './archive/file.js';
export type { FileExtent } from './archive/extents.js';
export { parseQuotaRule, quotaRuleText } from './archive/quota.js';
export type { QuotaName, QuotaRule, QuotaSource } from './archive/quota.js';
export { Mount } from './super.js';
export type { Volume } from './super/volume.js';
export { mkfs } from './offline/mkfs.js';
export type { MkfsOptions } from './offline/mkfs.js';
export { checkVolume } from './offline/check.js';
export { readSupers } from './disk/super.js';
export { openDevice } from './env/device.js';
export type { Device } from './env/device.js';
export { realEnv } from './env/env.js';
export type { Env } from './env/env.js';
export { openLog } from './env/open_log.js';
export { ScoutfsError } from './observe/errors.js';
export * as format from './core/format.js';
