/**
 * `scoutfs sync-log`: turns the sync log of an unmounted volume on or off, or shows its state.
 *
 * Spec: sync-log.md 1.
 */
import { readSupers } from '../../disk/super.js';
import type { Device } from '../../env/device.js';
import { liveRecords, probeSyncLogs } from '../../super/sync_log_probe.js';
import { changeSyncLog } from '../../tools/change_format_version.js';
import { fsidText } from '../../tools/volume_lines.js';
import { forChange, forReading, withPair } from '../../tools/with_devices.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';

async function status(io: CommandIo, meta: Device, data: Device): Promise<number> {
  const { meta: sb } = await readSupers(meta, data, true);
  const isOn = sb.syncLog === true;
  const records = isOn ? await liveRecords(io.env.random, meta) : 0;
  const error = records !== null ? null
    : (await probeSyncLogs(io.env.random, meta).catch(() => null))?.message ?? null;
  io.out(`the sync log is ${isOn ? 'on' : 'off'}`);
  if (error !== null) io.out(`${error}; run scoutfs repair`);
  else if (records !== 0) io.out(`records since the last commit: ${records ?? 'unknown'}`);
  io.result({ fsid: fsidText(sb), sync_log: isOn, changed: false, records, corruption: error });
  return 0;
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
  run,
};
