/**
 * `scoutfs change-quorum-config`: replaces the quorum slots of an unmounted volume.
 *
 * Spec: cli.md 1.4, mkfs.md 8.3.
 */
import { WARNING, slotAdvice } from '../../disk/advice.js';
import { changeQuorumConfig } from '../../tools/change_quorum_config.js';
import { checkNoLiveMount } from '../../tools/liveness.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { parseSlots } from '../values.js';
import { formatLines, identityLines, pathLines, quorumLines, volumeJson }
  from '../../tools/volume_lines.js';
import { forChange, withDevice } from '../../tools/with_devices.js';

const VALUE_COLUMN = 26;

async function run(args: Args, io: CommandIo): Promise<number> {
  const slots = parseSlots(args.values('quorum-slot'));
  if (!args.flag('offline')) throw new UsageError('must specify offline with -F');
  const metaPath = args.positional(0);
  const sb = await withDevice(io.env, forChange(metaPath), async (meta) => {
    const isCopy = args.flag('copy');
    const isCrashed = args.flag('crashed');
    // Both options override the record of mounts, but not a mount that answers.
    if (isCopy || isCrashed) await checkNoLiveMount([meta], io.env, (line) => { io.err(line); });
    return changeQuorumConfig(meta, slots, isCopy, isCrashed);
  });
  io.out(formatLines('Successfully changed quorum config for scoutfs filesystem:', [
    ...pathLines(metaPath), ...identityLines(sb), ...quorumLines(sb),
  ], VALUE_COLUMN));
  const advice = slotAdvice(slots.length);
  if (advice !== null) io.err(WARNING + advice);
  io.result({ metaDevice: metaPath, ...volumeJson(sb) });
  return 0;
}

export const changeQuorumConfigCommand: CommandSpec = {
  name: 'change-quorum-config',
  group: 'Core admin',
  args: ['META-DEVICE'],
  description: 'Change the quorum configuration of an existing ScoutFS filesystem',
  options: [
    { short: 'Q', long: 'quorum-slot', value: 'NR,ADDR,PORT',
      description: 'Configure a quorum slot; replaces all existing slots' },
    { short: 'F', long: 'offline', description: 'The filesystem is not mounted (required)' },
    { long: 'copy', description: 'The device is a copy taken while the original was mounted: ' +
      'ignore its record of active mounts' },
    { long: 'crashed', description: 'All hosts that had it mounted have since crashed or been ' +
      'powered off; the next mount recovers their state' },
  ],
  json: true,
  run,
};
