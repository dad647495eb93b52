/**
 * All subcommands; each group of the usage text has this order. A new command is a file that
 * exports a CommandSpec and a line here; then `npm run man` writes the manual page.
 */
import type { CommandSpec } from './command.js';
import { archiveCommand } from './commands/archive.js';
import { getAttrXCommand, setAttrXCommand, setattrCommand } from './commands/attr-x.js';
import { changeFormatVersionCommand } from './commands/change-format-version.js';
import { changeQuorumConfigCommand } from './commands/change-quorum-config.js';
import { checkCommand } from './commands/check.js';
import { clusterCommand } from './commands/cluster.js';
import { completionCommand } from './commands/completion.js';
import { countersCommand } from './commands/counters.js';
import { dashboardCommand } from './commands/dashboard.js';
import { dataWaitErrCommand, dataWaitingCommand } from './commands/data-waiting.js';
import { demoCommand } from './commands/demo.js';
import { dfCommand } from './commands/df.js';
import { doctorCommand } from './commands/doctor.js';
import { dumpMetadataCommand } from './commands/dump-metadata.js';
import { execCommand } from './commands/exec.js';
import { fenceLocalCommand } from './commands/fence-local.js';
import { fencedCommand } from './commands/fenced.js';
import { installHelpersCommand } from './commands/install-helpers.js';
import { getFiemapCommand } from './commands/get-fiemap.js';
import {
  getAllocatedInosCommand, getReferringEntriesCommand, inoPathCommand, walkInodesCommand,
} from './commands/inodes.js';
import { keygenCommand } from './commands/keygen.js';
import { loadMetadataCommand } from './commands/load-metadata.js';
import { mkfsCommand } from './commands/mkfs.js';
import { mountCommand } from './commands/mount.js';
import {
  moveBlocksCommand, punchOfflineCommand, releaseCommand, stageCommand,
} from './commands/offline.js';
import { prepareEmptyDataDeviceCommand } from './commands/prepare-empty-data-device.js';
import { printCommand } from './commands/print.js';
import {
  quotaAddCommand, quotaDelCommand, quotaListCommand, quotaRestoreCommand, quotaWipeCommand,
} from './commands/quota.js';
import { quotaCommand } from './commands/quota-limits.js';
import { recoverCommand } from './commands/recover.js';
import { repairCommand } from './commands/repair.js';
import { reportCommand } from './commands/report.js';
import { resizeDevicesCommand } from './commands/resize-devices.js';
import { scrubCommand } from './commands/scrub.js';
import { setupCommand } from './commands/setup.js';
import { statCommand, statfsCommand } from './commands/stat.js';
import { restartCommand } from './commands/restart.js';
import { superviseCommand } from './commands/supervise.js';
import { syncLogCommand } from './commands/sync-log.js';
import { tapeCommand } from './commands/tape.js';
import { umountCommand } from './commands/umount.js';
import { watchCommand } from './commands/watch.js';
import {
  listHiddenXattrsCommand, readXattrIndexCommand, readXattrTotalsCommand, searchXattrsCommand,
} from './commands/xattrs.js';

export const COMMANDS: readonly CommandSpec[] = [
  // Core admin
  changeFormatVersionCommand,
  changeQuorumConfigCommand,
  dfCommand,
  mkfsCommand,
  prepareEmptyDataDeviceCommand,
  quotaAddCommand,
  quotaDelCommand,
  quotaListCommand,
  quotaWipeCommand,
  quotaRestoreCommand,
  resizeDevicesCommand,
  // Additional Information
  countersCommand,
  listHiddenXattrsCommand,
  readXattrIndexCommand,
  readXattrTotalsCommand,
  searchXattrsCommand,
  statCommand,
  statfsCommand,
  // Search Acceleration
  getReferringEntriesCommand,
  inoPathCommand,
  walkInodesCommand,
  // Archival Agent Support
  getAttrXCommand,
  setAttrXCommand,
  moveBlocksCommand,
  punchOfflineCommand,
  setattrCommand,
  stageCommand,
  releaseCommand,
  dataWaitingCommand,
  dataWaitErrCommand,
  // Debugging commands
  getFiemapCommand,
  getAllocatedInosCommand,
  printCommand,
  // Our own commands
  recoverCommand(() => COMMANDS),
  checkCommand,
  scrubCommand,
  repairCommand,
  dumpMetadataCommand,
  loadMetadataCommand,
  mountCommand,
  umountCommand,
  restartCommand,
  superviseCommand,
  archiveCommand,
  tapeCommand,
  quotaCommand,
  watchCommand,
  clusterCommand,
  dashboardCommand,
  doctorCommand,
  reportCommand,
  keygenCommand,
  fencedCommand,
  fenceLocalCommand,
  execCommand,
  setupCommand(() => COMMANDS),
  demoCommand,
  installHelpersCommand(() => COMMANDS),
  completionCommand(() => COMMANDS),
  syncLogCommand,
];
