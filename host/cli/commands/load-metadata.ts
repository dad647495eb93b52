/**
 * `scoutfs load-metadata`: restores a volume from a file written by `scoutfs dump-metadata`.
 */
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE } from '../../core/format.js';
import { WARNING, metaSizeAdvice } from '../../disk/advice.js';
import type { Dump } from '../../tools/dump/reader.js';
import { openDump } from '../../tools/dump/reader.js';
import type { LoadOptions, LoadedVolume } from '../../tools/dump/load.js';
import { loadDump } from '../../tools/dump/load.js';
import { checkNoLiveMount } from '../../tools/liveness.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { openDumpInput, withNewImages } from '../../tools/dump/file.js';
import { toolProgress } from '../progress.js';
import { parseSlots } from '../values.js';
import { formatLines, identityLines, pathLines, quorumLines, sizeLines, volumeJson } from
  '../../tools/volume_lines.js';
import { forChange, withPair } from '../../tools/with_devices.js';

const VALUE_COLUMN = 26;
const USAGE_STATUS = 2;

/** Warnings about the restored volume. */
function adviceOn({ sb, hasData, lacksData, dropsFsyncs }: LoadedVolume, { head, badBlocks }: Dump,
  dataPath: string): string[] {
  const findingsNr = Math.max(head.findingsNr, badBlocks);
  return [
    ...(findingsNr > 0
      ? [`the volume was corrupt when it was dumped (${findingsNr} errors)`] : []),
    ...(head.checked ? []
      : ['the dump was made with --no-check; run scoutfs check META-DEVICE DATA-DEVICE ' +
        'before mounting the volume']),
    ...(hasData ? [`${dataPath}: used unchanged; if the volume was written after the dump, files ` +
      'may now contain other files\' data; use --offline if the data is archived'] : []),
    // The copy must not overwrite the new volume's super block.
    ...(lacksData ? [`${dataPath}: lacks the file data; copy everything after the super block ` +
      `before mounting the volume: dd if=OLD-DATA-DEVICE of=${dataPath} bs=256K skip=1 ` +
      'seek=1 conv=notrunc'] : []),
    ...(head.lacks_fsyncs === true
      ? ['the dump lacks any fsynced changes that were only in a sync log'] : []),
    ...(dropsFsyncs ? ['the sync log of the overwritten volume was discarded'] : []),
    ...(head.sync_log === true ? [`the sync log is now off; to turn it on again, ${
      head.mountedClients > 0 ? 'mount and unmount once, and ' : ''}run ` +
      'scoutfs sync-log on META-DEVICE DATA-DEVICE'] : []),
    metaSizeAdvice(sb.totalMetaBlocks) ?? [],
  ].flat();
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const [path, metaPath, dataPath] = [args.positional(0), args.positional(1), args.positional(2)];
  const slots = args.values('quorum-slot');
  const create = args.flag('create');
  const opts: LoadOptions = {
    force: args.flag('force'),
    withoutData: args.flag('without-data') || create,
    ...(slots.length > 0 ? { slots: parseSlots(slots) } : {}),
    offline: args.flag('offline'),
    rebuild: args.flag('rebuild'),
    copy: args.flag('copy'),
    random: io.env.random,
    clock: io.env.clock,
  };
  if (path === '-' && process.stdin.isTTY) {
    throw new UsageError('refusing to read a dump from a terminal');
  }
  const progress = toolProgress(io);
  const file = await openDumpInput(io.env, path);
  try {
    const dump = await openDump(file,
      (done, total) => { progress.update('verifying', done, total); });
    const load = (): Promise<LoadedVolume> => withPair(io.env, forChange(metaPath),
      forChange(dataPath), (meta, data) => loadDump(dump, meta, data, {
        ...opts, onProgress: (step, done, total) => { progress.update(step, done, total); },
        checkUnused: () => checkNoLiveMount([meta, data], io.env, (line) => { io.err(line); }),
      }));
    const loaded = create ? await withNewImages([
      [metaPath, dump.head.totalMetaBlocks * BLOCK_LG_SIZE],
      [dataPath, dump.head.totalDataBlocks * BLOCK_SM_SIZE],
    ], load) : await load();
    const { sb, isAnew, lacksData } = loaded;
    progress.stop();
    io.out(formatLines('Loaded scoutfs filesystem:', [
      ...pathLines(metaPath, dataPath), ...identityLines(sb), ...sizeLines(sb),
      ...quorumLines(sb),
    ], VALUE_COLUMN));
    const isShown = create || dump.head.anonymous;
    for (const line of adviceOn(isShown ? { ...loaded, lacksData: false } : loaded, dump,
      dataPath)) io.err(WARNING + line);
    io.result({ metaDevice: metaPath, dataDevice: dataPath, ...volumeJson(sb), isAnew, lacksData });
    return 0;
  } finally {
    progress.stop();
    await file.close();
  }
}

export const loadMetadataCommand: CommandSpec = {
  name: 'load-metadata',
  group: 'Backup and repair',
  args: ['FILE', 'META-DEVICE', 'DATA-DEVICE'],
  description: 'Restore a filesystem from a file written by dump-metadata',
  options: [
    { long: 'create', description: 'Create both devices as sparse files of the original sizes, ' +
      'to inspect the volume without its data' },
    { long: 'offline', description: 'Mark the data of all files offline, to be staged from the ' +
      'archive' },
    { long: 'without-data', description: 'DATA-DEVICE does not contain the file data: it will be ' +
      'copied later, or is not needed' },
    { long: 'rebuild', description: 'Rebuild all trees and use the full size of both devices; ' +
      'implied for devices smaller than the originals' },
    { short: 'Q', long: 'quorum-slot', value: 'NR,ADDR,PORT',
      description: 'Configure a quorum slot; replaces all slots of the original' },
    { long: 'copy', description: 'Give the volume a new identity, for use alongside the ' +
      'original; requires -Q with different addresses' },
    { short: 'f', long: 'force',
      description: 'Overwrite existing contents of the devices, unless a mount is using them' },
  ],
  json: true,
  usageStatus: USAGE_STATUS,
  run,
};
