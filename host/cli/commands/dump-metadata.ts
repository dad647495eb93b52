/**
 * `scoutfs dump-metadata`: saves all metadata of a volume to one file. With --online, that is one
 * commit of a mounted volume.
 *
 * Exit status: 0 dumped, 1 dumped but the volume is corrupt, 2 no dump was written.
 */
import { join } from 'node:path';
import { rateLimited } from '../../admin/pacing.js';
import { BLOCK_LG_SIZE } from '../../core/format.js';
import { WARNING } from '../../disk/advice.js';
import { packageVersion } from '../../env/paths.js';
import type { DumpOptions, Dumped } from '../../tools/dump/save.js';
import { dumpVolume } from '../../tools/dump/save.js';
import type { DumpSink } from '../../tools/dump/writer.js';
import { blocksText } from '../../disk/sizes.js';
import type { Device } from '../../env/device.js';
import { bytesText } from '../../util/text.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { withDumpIn, withDumpOutput } from '../../tools/dump/file.js';
import { checkDumpDirectory, dumpName, removeOldDumps } from '../../tools/dump/rotation.js';
import { recordDump, unmountedSnapshot, withHold } from '../../admin/online.js';
import { startProgress } from '../progress.js';
import { RATE_OPTION, rateOf } from '../rate_limit.js';
import { parseInRange } from '../values.js';
import { forReading, forReadingAlone, withDevice } from '../../tools/with_devices.js';

const FAILED_STATUS = 2;
const CORRUPT_STATUS = 1;
const KEEP_MAX = 100_000;

function isCorrupt({ head, unreadable }: Dumped): boolean {
  return head.findingsNr > 0 || unreadable.length > 0;
}

/** A one-line warning about corruption in the volume, or null. */
function corruptionText(path: string, { head, unreadable }: Dumped): string | null {
  const parts = [
    ...(head.findingsNr > 0 ? [`scoutfs check finds ${head.findingsNr} errors`] : []),
    ...(unreadable.length > 0 ? [`${unreadable.length} blocks could not be read, the first is ` +
      String(unreadable[0])] : []),
  ];
  return parts.length === 0 ? null
    : `${WARNING}${path}: the volume is corrupt and was dumped unchanged: ${parts.join('; ')}`;
}

function dumpOnline(io: CommandIo, shared: Device, sink: DumpSink, bytesPerSec: number,
  opts: DumpOptions): Promise<Dumped> {
  return withHold(io, shared, bytesPerSec, async (held) => {
    const { device, error } = await unmountedSnapshot(io.env, held);
    const dumped = await dumpVolume(device, sink,
      { ...opts, isCrashed: true, confirm: () => { held.end(); } });
    // A corrupt volume is dumped as it is; any other must not be restored with its mounts.
    if (error !== null && !isCorrupt(dumped)) throw error;
    return dumped;
  });
}

/** The number of dumps to keep in the directory FILE; null for a single file. */
function keepOf(args: Args): number | null {
  const text = args.value('keep');
  if (text === undefined) return null;
  if (args.flag('anonymous')) throw new UsageError('--keep cannot be used with --anonymous');
  const keep = parseInRange(text, 'keep', 1, KEEP_MAX);
  checkDumpDirectory(args.positional(1));
  return keep;
}

/** Writes the dump to its file. */
async function save(args: Args, io: CommandIo, meta: Device, keep: number | null,
  dump: (sink: DumpSink) => Promise<Dumped>): Promise<{ dumped: Dumped; path: string }> {
  const target = args.positional(1);
  if (keep === null) {
    if (target === '-' && process.stdout.isTTY) {
      throw new UsageError('refusing to write a dump to a terminal');
    }
    const dumped = await withDumpOutput(io.env, target, meta.path, args.flag('force'), dump);
    return { dumped, path: target };
  }
  const began = io.env.clock.now();
  const nameOf = (d: Dumped): string => dumpName(d.head.fsid, began, isCorrupt(d));
  const dumped = await withDumpIn(io.env, target, dump, nameOf);
  removeOldDumps(target, nameOf(dumped), keep);
  return { dumped, path: join(target, nameOf(dumped)) };
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const metaPath = args.positional(0);
  const [isOnline, anonymous] = [args.flag('online'), args.flag('anonymous')];
  if (io.json && args.positional(1) === '-') {
    throw new UsageError('--json cannot be used with FILE -');
  }
  if (isOnline && args.flag('crashed')) {
    throw new UsageError('--online cannot be used with --crashed');
  }
  const [bytesPerSec, keep] = [rateOf(args), keepOf(args)];
  const progress = await startProgress(process.stderr.isTTY && !args.flag('quiet'));
  const opts: DumpOptions = {
    program: `scoutfs ${packageVersion()}`, random: io.env.random, anonymous,
    isCrashed: args.flag('crashed'),
    onProgress: (step, done, total) => { progress.update(step, done, total); },
  };
  const wanted = isOnline ? forReading(metaPath) : forReadingAlone(metaPath);
  const { dumped, path } = await withDevice(io.env, wanted, async (meta) => {
    const saved = await save(args, io, meta, keep, (sink) => isOnline
      ? dumpOnline(io, meta, sink, bytesPerSec, opts)
      : dumpVolume(rateLimited(meta, io.env.clock, bytesPerSec), sink, opts));
    if (isOnline && !anonymous && !isCorrupt(saved.dumped)) await recordDump(io, meta);
    return saved;
  }).finally(() => { progress.stop(); });
  const { head, bytes, unreadable } = dumped;
  if (path !== '-' && !args.flag('quiet')) {
    io.out(`Dumped ${blocksText(head.blocks, BLOCK_LG_SIZE)} metadata blocks of ${metaPath} to ` +
      `${path}, ${bytesText(bytes)}.`);
  }
  const corruption = corruptionText(metaPath, dumped);
  if (corruption !== null) io.err(corruption);
  io.result({ metaDevice: metaPath, file: path, bytes, ...head, unreadable });
  return corruption === null ? 0 : CORRUPT_STATUS;
}

export const dumpMetadataCommand: CommandSpec = {
  name: 'dump-metadata',
  group: 'Backup and repair',
  args: ['META-DEVICE', 'FILE'],
  description: 'Back up all metadata of a filesystem to a file',
  options: [
    { long: 'online', description: 'Dump a filesystem that is mounted on this host' },
    RATE_OPTION,
    { long: 'keep', value: 'N', description: 'FILE is a directory: add a dump to it, and remove ' +
      "all but the volume's latest N good dumps" },
    { long: 'anonymous', description: 'Anonymize file and xattr names, symlink targets, xattr ' +
      'values and host addresses' },
    { long: 'crashed', description: 'All hosts that had it mounted have since crashed or been ' +
      'powered off' },
    { short: 'f', long: 'force', description: 'Replace FILE even if it is not a dump' },
    { short: 'q', long: 'quiet', description: 'Print only warnings and errors' },
  ],
  json: true,
  usageStatus: FAILED_STATUS,
  failureStatus: FAILED_STATUS,
  run,
};
