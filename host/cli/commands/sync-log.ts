/**
 * `scoutfs sync-log`: turns the sync log of an unmounted volume on or off, or shows its state.
 *
 * `status` exits with 1 for a corrupt log. Spec: sync-log.md 1.
 */
import { readSupers } from '../../disk/super.js';
import type { Device } from '../../env/device.js';
import { liveRecords, probeSyncLogs } from '../../super/sync_log_probe.js';
import { changeSyncLog } from '../../tools/change_format_version.js';
import { fsidText } from '../../tools/volume_lines.js';
import { forChange, forReading, withPair } from '../../tools/with_devices.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { counted } from '../../util/text.js';
import { SYNC_LOG_ADVICE } from '../../disk/sync_log/read.js';

async function status(io: CommandIo, meta: Device, data: Device): Promise<number> {
  const { meta: sb } = await readSupers(meta, data, true);
  const isOn = sb.syncLog === true;
  const live = isOn ? await liveRecords(io.env.random, meta) : { records: 0, torn: 0 };
  const { records = null, torn = null } = live ?? {};
  const error = records !== null ? null
    : (await probeSyncLogs(io.env.random, meta, false).catch(() => null))?.message ?? null;
  io.out(`the sync log is ${isOn ? 'on' : 'off'}`);
  if (error !== null) io.out(`${error}; ${SYNC_LOG_ADVICE}`);
  else if (isOn) io.out(`records since the last commit: ${records ?? 'unknown'}`);
  if (torn !== null && torn > 0) {
    io.out(`ignoring ${counted(torn, 'incomplete last record')}: an unfinished write, or ` +
      'corruption of the last fsync');
  }
  io.result({
    fsid: fsidText(sb), sync_log: isOn, changed: false, records, incomplete_records: torn,
    corruption: error,
  });
  return error === null ? 0 : 1;
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const [action, metaPath, dataPath] = [args.positional(0), args.positional(1), args.positional(2)];
  if (!['on', 'off', 'status'].includes(action)) {
    throw new UsageError(`unknown action '${action}': use on, off or status`);
  }
  if (action === 'status') {
    return withPair(io.env, forReading(metaPath), forReading(dataPath),
      (meta, data) => status(io, meta, data));
  }
  const { sb, changed } = await withPair(io.env, forChange(metaPath), forChange(dataPath),
    (meta, data) => changeSyncLog(meta, data, action === 'on'));
  const isOn = sb.syncLog === true;
  io.out(`the sync log is ${changed ? 'now ' : ''}${isOn ? 'on' : 'off'}`);
  io.result({ fsid: fsidText(sb), sync_log: isOn, changed });
  return 0;
}

export const syncLogCommand: CommandSpec = {
  name: 'sync-log',
  group: 'Setup',
  args: ['ACTION', 'META-DEVICE', 'DATA-DEVICE'],
  description: 'Set or show the log for fast fsync: on, off or status',
  options: [],
  json: true,
  usageStatus: 2,
  printsAdvice: true,
  run,
};
