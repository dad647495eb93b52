/**
 * The archive manager's interface. The command line, the administrator's tools and the tape program
 * import only this module. It is not part of the package's public API.
 */
export { runAgent } from './archiver/agent/agent.js';
export { runOnce } from './archiver/agent/once.js';
export type { Ownership } from './archiver/catalogue/catalogue.js';
export type { Chain } from './archiver/catalogue/chain.js';
export type { PartName } from './archiver/catalogue/part.js';
export { numberOfId } from './archiver/catalogue/part.js';
export { awaitsTakeover } from './archiver/catalogue/ownership.js';
export { StateFiles } from './archiver/catalogue/state.js';
export { dryRun } from './archiver/commands/dry_run.js';
export { cancelRequests } from './archiver/commands/cancel.js';
export { FileCommands } from './archiver/commands/file_commands.js';
export type { KeepChange } from './archiver/commands/keep_change.js';
export { keepChange } from './archiver/commands/keep_change.js';
export { keyFileWarnings } from './archiver/commands/key_warnings.js';
export type { PendingBytes } from './archiver/commands/pending_bytes.js';
export { pendingOffline, pendingOnline } from './archiver/commands/pending_bytes.js';
export { Monitor } from './archiver/commands/monitor.js';
export { listQueue } from './archiver/commands/queue.js';
export type { PinUsage } from './archiver/commands/pins.js';
export { PIN_MS_MAX, allPinUsage, allPinnedFiles } from './archiver/commands/pins.js';
export type { Side } from './archiver/commands/resolve.js';
export { keptRecord } from './archiver/commands/resolve.js';
export type { PolicyFile, TargetEffects } from './archiver/commands/setup.js';
export {
  checkPolicyChange, checkUninitialized, forgetTarget, initArchive, newTargets, readPolicy,
  storePolicy, archiveOn, testNewTargets,
} from './archiver/commands/setup.js';
export { endsInSlash } from './archiver/restore/selection.js';
export { MARKER_KEY } from './archiver/targets/marker.js';
export { stageWindowBytes, thawByReading } from './archiver/commands/stage_ahead.js';
export type { NamedFile, OfflineFile, StageMethod } from './archiver/commands/stage_named.js';
export { STAGE_FILES_PARALLEL, StageJob, stageByReading, stagingAsRoot }
  from './archiver/commands/stage_named.js';
export type { ArchiveStatus, TargetStatus } from './archiver/commands/status.js';
export { StatusReader } from './archiver/commands/status.js';
export { recoveryPointSec } from './archiver/commands/status_recovery_point.js';
export type { PurgeLine, Purged } from './archiver/commands/purge.js';
export { purge } from './archiver/commands/purge.js';
export type { SweepLine } from './archiver/commands/sweep_now.js';
export { sweepNow } from './archiver/commands/sweep_now.js';
export type { BatchReply, PinOptions } from './archiver/commands/user_files.js';
export { NOT_OWNED, UserFiles } from './archiver/commands/user_files.js';
export { userHandlers } from './archiver/commands/user_handlers.js';
export type { DumpUpload, LocalDump } from './archiver/commands/upload_dump.js';
export { dumpSettingsOf } from './archiver/reclaim/dumps.js';
export { uploadDump } from './archiver/commands/upload_dump.js';
export { newIdentity, parseIdentities } from './archiver/policy/age_keys.js';
export { HistoryService } from './archiver/commands/user_history.js';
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
export type { AdoptOptions, Adopted } from './archiver/recovery/adopt.js';
export { adoptArchive } from './archiver/recovery/adopt.js';
export type { GivenPolicy } from './archiver/recovery/adopt_policy.js';
export { applyGivenPolicy } from './archiver/recovery/adopt_policy.js';
export { checkCopies, checkOnlineData, compareTree, decodeSample }
  from './archiver/recovery/checks.js';
export type { Owners, Standing } from './archiver/recovery/survey.js';
export { ownersOf, pendingTipOf, standingOf, uncopiedFiles }
  from './archiver/recovery/survey.js';
export { takeOverArchive } from './archiver/recovery/takeover.js';
export type { Discarded } from './archiver/recovery/open_tips.js';
export { discardTips } from './archiver/recovery/open_tips.js';
export { UNVERIFIED } from './archiver/state/unverified.js';
export { tipText } from './archiver/restore/recovery.js';
export type { Suspect } from './archiver/recovery/reused_blocks.js';
export type { Newer } from './archiver/recovery/newer.js';
export type { Rebuilt } from './archiver/recovery/rebuild.js';
export { checkVolume, rebuild } from './archiver/recovery/rebuild.js';
export type { DiffRow, HistoryRow } from './archiver/restore/browse.js';
export { Browser } from './archiver/restore/browse.js';
export type { TargetAccess } from './archiver/restore/check_access.js';
export { checkAccess } from './archiver/restore/check_access.js';
export { Directory, isDirectory, realFileSystem, unless } from './archiver/restore/directory.js';
export type { ListedDump } from './archiver/restore/dumps.js';
export { fetchDump, listDumps, verifyDumps } from './archiver/restore/dumps.js';
export type { ListedLoss } from './archiver/restore/listed.js';
export { SourceList } from './archiver/restore/long_list.js';
export type { PathVersion } from './archiver/restore/path_versions.js';
export { listVersions } from './archiver/restore/path_versions.js';
export type { RecoveryEffects, RecoveryOptions } from './archiver/restore/recovery.js';
export { Recovery, catalogueText, utcText } from './archiver/restore/recovery.js';
export { Report, cannot } from './archiver/restore/report.js';
export type { RestoreOptions, Restored, Source } from './archiver/restore/restore.js';
export { restore } from './archiver/restore/restore.js';
export type { TreeDirectory, TreeFileSystem } from './archiver/restore/tree.js';
export type { Call } from './archiver/restore/user/calls.js';
export { caller, serveCalls } from './archiver/restore/user/calls.js';
export { CurrentPermissions } from './archiver/restore/user/current_permissions.js';
export { remoteFileSystem } from './archiver/restore/user/remote_tree.js';
export { expect } from './archiver/restore/user/replies.js';
export { maySearch } from './archiver/restore/user/rights.js';
export { ServedTree } from './archiver/restore/user/served_tree.js';
export { readKnownParts } from './archiver/restore/user/known_parts.js';
export { UserRedaction } from './archiver/restore/user/redaction.js';
export { UserAccess } from './archiver/restore/user/user_access.js';
export { DIFFERS } from './archiver/stage/conflict.js';
export { jumpText } from './archiver/state/elapsed.js';
export { PIN_REVOKED, readPins, unexpired, whyPinned } from './archiver/state/file_pins.js';
export { STATE } from './archiver/state/keys.js';
export { CONFLICT, FAILED, readConflict, readRecords, recordFor, recordName }
  from './archiver/state/record.js';
export { NOT_INITIALIZED, State } from './archiver/state/state.js';
export { openTipsOf, readTenure, writeTenure } from './archiver/state/tenure.js';
export { ON_ROOT } from './archiver/state/xattrs.js';
export { Stats } from './archiver/stats.js';
export { Stop, isFatal } from './archiver/stop.js';
export type { Effects, Mode } from './archiver/store/context.js';
export { Context } from './archiver/store/context.js';
export { missingDrives, withDrives } from './archiver/store/drives.js';
export type { Heartbeat } from './archiver/store/heartbeat.js';
export { AgentWatch } from './archiver/store/heartbeat.js';
export type { FileView } from './archiver/store/inspect.js';
export { LedgerCache, inspect, protectionOf, publicReason, readFailure }
  from './archiver/store/inspect.js';
export { keepInForce } from './archiver/store/keep.js';
export type { TargetFile } from './archiver/store/target_files.js';
export { copiesOn, unknownObjects, verifyCatalogue, verifyCopies, verifyCopy }
  from './archiver/store/verify.js';
export { openTarget } from './archiver/targets/open.js';
export { readCa } from './archiver/targets/s3_ca.js';
export { parseKeys, profilesIn } from './archiver/targets/s3_keys.js';
export { credentialProgram } from './archiver/targets/s3_credentials.js';
export type { Range } from './archiver/targets/target.js';
export { isKey } from './archiver/targets/target.js';
export { DEFAULT_TUNING } from './archiver/tuning.js';
export { MESSAGE_INODES_MAX } from './archiver/users/call.js';
export type { UserRequest } from './archiver/users/client.js';
export { AgentCall, NO_AGENT } from './archiver/users/client.js';
export { Frames, REQUEST_BYTES_MAX } from './archiver/users/frames.js';
export { UserServer } from './archiver/users/server.js';
export { typeOf } from './archiver/volume/file_type.js';
export { NO_ROOM } from './archiver/state/stage_requests.js';
export { SAM_FLAGS, STAGE_REQUESTED, readFlags } from './archiver/volume/gateway.js';
export { InodeBatch } from './archiver/volume/inode_batch.js';
export { MountedInode } from './archiver/volume/mounted_inode.js';
export { MountedVolume, openMountedVolume, openVolumeAsUser }
  from './archiver/volume/mounted_volume.js';
export { QUARANTINE_DIR, STATE_DIR, STATE_FILE } from './archiver/volume/state_paths.js';
export type { Inode, Volume } from './archiver/volume/volume.js';
export { BLOCK_BYTES, ROOT_INO } from './archiver/volume/volume.js';
