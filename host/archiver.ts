/**
 * The archive manager's interface. The command line, the administrator's tools and the tape program
 * import only this module. It is not part of the package's public API.
 */
export { runAgent } from './archiver/agent/agent.js';
export { runOnce } from './archiver/agent/once.js';
export type { Chain } from './archiver/catalogue/chain.js';
export { numberOfId } from './archiver/catalogue/part.js';
export { StateFiles } from './archiver/catalogue/state.js';
export type { AdoptOptions, Adopted } from './archiver/commands/adopt.js';
export { adoptArchive, restoreIdentity } from './archiver/commands/adopt.js';
export { dryRun } from './archiver/commands/dry_run.js';
export { FileCommands } from './archiver/commands/file_commands.js';
export type { KeepChange } from './archiver/commands/keep_change.js';
export { keepChange } from './archiver/commands/keep_change.js';
export { keyFileWarnings } from './archiver/commands/key_warnings.js';
export { Monitor } from './archiver/commands/monitor.js';
export type { Side } from './archiver/commands/resolve.js';
export { keptRecord } from './archiver/commands/resolve.js';
export type { PolicyFile } from './archiver/commands/setup.js';
export {
  checkPolicyChange, checkUninitialized, forgetTarget, initArchive, newTargets, readPolicy,
  storePolicy,
} from './archiver/commands/setup.js';
export { stageWindowBytes, thawByReading } from './archiver/commands/stage_ahead.js';
export type { NamedFile, OfflineFile, StageMethod } from './archiver/commands/stage_named.js';
export { STAGE_FILES_PARALLEL, StageJob, stageByReading, stagingAsRoot }
  from './archiver/commands/stage_named.js';
export type { ArchiveStatus, TargetStatus } from './archiver/commands/status.js';
export { StatusReader } from './archiver/commands/status.js';
export type { SweepLine } from './archiver/commands/sweep_now.js';
export { sweepNow } from './archiver/commands/sweep_now.js';
export { takeOverArchive } from './archiver/commands/takeover.js';
export { POLICY_BYTES_MAX, parsePolicy } from './archiver/policy/parser.js';
export type { Policy, Rule, TargetSpec } from './archiver/policy/policy.js';
export { parseBytes, parseDuration } from './archiver/policy/values.js';
export type { MountPoint } from './archiver/policy/warnings.js';
export { checksumWarnings } from './archiver/commands/checksum_support.js';
export { policyWarnings } from './archiver/policy/warnings.js';
export { Value, quote, readYaml } from './archiver/policy/yaml.js';
export { PooledTarget } from './archiver/pool/target_pool.js';
export type { Account, AccountKind, Resource } from './archiver/quota/accounts.js';
export { ACCOUNT_KINDS, RESOURCES, accountKey, limitOf, readUsage }
  from './archiver/quota/accounts.js';
export type { Maxima, QuotaFigures, SortKey } from './archiver/quota/limits.js';
export { SORT_KEYS, changeLimits, readLimits, rowsOf } from './archiver/quota/limits.js';
export type { Accounting } from './archiver/quota/status.js';
export { BACKLOG_INODES, accountingState, unmaintainedLimits } from './archiver/quota/status.js';
export { Directory, isDirectory, unless } from './archiver/restore/directory.js';
export type { ListedLoss } from './archiver/restore/listed.js';
export type { Newer } from './archiver/restore/newer.js';
export type { PathVersion } from './archiver/restore/path_versions.js';
export { listVersions } from './archiver/restore/path_versions.js';
export { checkVolume, rebuild } from './archiver/restore/rebuild.js';
export { Recovery, catalogueText, utcText } from './archiver/restore/recovery.js';
export { Report, cannot } from './archiver/restore/report.js';
export type { RestoreOptions, Source } from './archiver/restore/restore.js';
export { restore } from './archiver/restore/restore.js';
export { DIFFERS } from './archiver/stage/conflict.js';
export { jumpText } from './archiver/state/elapsed.js';
export { CONFLICT, FAILED, readConflict, readRecords, recordFor, recordName }
  from './archiver/state/record.js';
export { NOT_INITIALIZED, State } from './archiver/state/state.js';
export { Stats } from './archiver/stats.js';
export { Stop, isFatal } from './archiver/stop.js';
export type { Effects, Mode } from './archiver/store/context.js';
export { Context } from './archiver/store/context.js';
export { missingDrives, withDrives } from './archiver/store/drives.js';
export type { Heartbeat } from './archiver/store/heartbeat.js';
export type { FileView } from './archiver/store/inspect.js';
export { LedgerCache, inspect, protectionOf, readFailure } from './archiver/store/inspect.js';
export { keepInForce } from './archiver/store/keep.js';
export type { TargetFile } from './archiver/store/target_files.js';
export { copiesOn, unknownObjects, verifyCopies, verifyCopy } from './archiver/store/verify.js';
export { openTarget } from './archiver/targets/open.js';
export { credentialProgram } from './archiver/targets/s3_credentials.js';
export type { Range } from './archiver/targets/target.js';
export { isKey } from './archiver/targets/target.js';
export { DEFAULT_TUNING } from './archiver/tuning.js';
export { typeOf } from './archiver/volume/file_type.js';
export { SAM_FLAGS, STAGE_REQUESTED, readFlags } from './archiver/volume/gateway.js';
export { InodeBatch } from './archiver/volume/inode_batch.js';
export { MountedInode } from './archiver/volume/mounted_inode.js';
export { MountedVolume, openMountedVolume } from './archiver/volume/mounted_volume.js';
export { QUARANTINE_DIR, STATE_DIR, STATE_FILE } from './archiver/volume/state_paths.js';
export type { Inode } from './archiver/volume/volume.js';
export { BLOCK_BYTES, ROOT_INO } from './archiver/volume/volume.js';
