/**
 * `scoutfs dump-metadata`: saves all metadata of a volume to one file. With --online, that is one
 * commit of a mounted volume.
 *
 * Exit status: 0 dumped, 1 dumped but the volume is corrupt, 2 no dump was written, 3 dumped but
 * not uploaded.
 */
import * as fs from 'node:fs';
import { join, resolve } from 'node:path';
import { recordRun } from '../../admin/health_records.js';
import { rateLimited } from '../../admin/pacing.js';
import type { DumpUpload } from '../../archiver.js';
import { BLOCK_LG_SIZE } from '../../core/format.js';
import { WARNING } from '../../disk/advice.js';
import type { WallTime } from '../../env/clock.js';
import { packageVersion } from '../../env/paths.js';
import type { DumpOptions, Dumped } from '../../tools/dump/save.js';
import { dumpVolume } from '../../tools/dump/save.js';
import type { DumpSink } from '../../tools/dump/writer.js';
import { blocksText } from '../../disk/sizes.js';
import type { Device } from '../../env/device.js';
import { bytesText } from '../../util/text.js';
import { uploadDumpFile } from '../archive/dump_upload.js';
import { messageOf } from '../archive/session.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { freeBytes, isOutOfSpace, withDumpIn, withDumpOutput } from '../../tools/dump/file.js';
import {
  checkDumpDirectory, dumpName, keptBytes, removeForSpace, removeOldDumps, suspendEarlyRemoval,
} from '../../tools/dump/rotation.js';
import { mountPointOf, recordDump, recordForDoctor, unmountedSnapshot, withHold }
  from '../../admin/online.js';
import { toolProgress } from '../progress.js';
import { RATE_OPTION, rateOf } from '../rate_limit.js';
import { parseInRange } from '../values.js';
import { forReading, forReadingAlone, withDevice } from '../../tools/with_devices.js';

const FAILED_STATUS = 2;
const CORRUPT_STATUS = 1;
const NOT_UPLOADED_STATUS = 3;
const KEEP_MAX = 100_000;

type Dump = (sink: DumpSink, more?: Pick<DumpOptions, 'onStart'>) => Promise<Dumped>;

interface Saved {
  dumped: Dumped;
  path: string;
  began: WallTime;
}

function nameAt(began: WallTime, d: Dumped): string {
  return dumpName(d.head.fsid, began,
    isCorrupt(d) ? 'corrupt' : d.head.checked ? 'good' : 'unchecked');
}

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
      { ...opts, isCrashed: true, held, confirm: () => { held.end(); } });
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

async function saveAs(args: Args, io: CommandIo, meta: Device, dump: Dump): Promise<Saved> {
  const [path, began] = [args.positional(1), io.env.clock.now()];
  if (path === '-' && process.stdout.isTTY) {
    throw new UsageError('refusing to write a dump to a terminal');
  }
  const dumped = await withDumpOutput(io.env, path, meta.path, args.flag('force'), dump);
  return { dumped, path, began };
}

/** Adds the dump to a directory, and removes old ones. */
async function saveIn(args: Args, io: CommandIo, meta: Device, keep: number, dump: Dump):
Promise<Saved> {
  const [dir, began] = [args.positional(1), io.env.clock.now()];
  const nameOf = (d: Dumped): string => nameAt(began, d);
  const record = async (dumpBytes: number | null, roomBytes: number): Promise<void> => {
    if (!args.flag('online')) return;
    await recordForDoctor(io, meta, 'dump_space',
      { dir: resolve(dir), keep, dumpBytes, roomBytes });
  };
  let started: Dumped | undefined;
  let removed = 0;
  const makeRoom = (roomBytes: number): number | null => {
    const freedBytes = started === undefined ? null
      : removeForSpace(dir, nameOf(started), roomBytes);
    if (freedBytes !== null) removed++;
    return freedBytes;
  };
  try {
    const dumped = await withDumpIn(io.env, dir,
      (sink) => dump(sink, { onStart: (d) => { started = d; } }), nameOf, dir, makeRoom);
    const name = nameOf(dumped);
    removeOldDumps(dir, name, keep);
    if (!isCorrupt(dumped)) await record(dumped.bytes, freeBytes(dir) + keptBytes(dir, name));
    return { dumped, path: join(dir, name), began };
  } catch (e) {
    if (!isOutOfSpace(e)) throw e;
    if (started !== undefined && isCorrupt(started)) {
      io.err(`${WARNING}${meta.path}: the volume is corrupt; run ` +
        "'scoutfs check META-DEVICE DATA-DEVICE', with --online if it is mounted");
    }
    if (removed > 0 && started !== undefined) suspendEarlyRemoval(dir, nameOf(started));
    await record(null, freeBytes(dir));
    throw e;
  } finally {
    if (removed > 0) {
      io.err(`${WARNING}${dir}: removed ${removed} of the oldest dumps early for lack of space; ` +
        'free space there, or reduce --keep');
    }
  }
}

function checkUpload(args: Args): void {
  if (!args.flag('online')) throw new UsageError('--upload needs --online');
  if (args.flag('anonymous')) throw new UsageError('--upload cannot be used with --anonymous');
  const path = args.positional(1);
  const stats = fs.statSync(path, { throwIfNoEntry: false });
  if (path === '-' || (stats !== undefined && !stats.isFile() && !stats.isDirectory())) {
    throw new UsageError('--upload reads the dump again, so FILE cannot be a pipe or a device');
  }
}

/** @returns null if no target was tried */
async function upload(args: Args, io: CommandIo, meta: Device, { dumped, path, began }: Saved):
Promise<DumpUpload[] | null> {
  const { bytes, head: { fsid, checked } } = dumped;
  const dump = { name: nameAt(began, dumped), timeMs: began.sec * 1000, bytes, fsid, checked };
  try {
    return await uploadDumpFile(io, await mountPointOf(meta), path, dump, args.flag('quiet'));
  } catch (e) {
    io.err(`${WARNING}the dump was not uploaded: ${messageOf(e)}`);
    return null;
  }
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
  const skipsCheck = args.flag('no-check');
  if (skipsCheck && anonymous) throw new UsageError('--no-check cannot be used with --anonymous');
  if (args.flag('upload')) checkUpload(args);
  const [bytesPerSec, keep] = [rateOf(args), keepOf(args)];
  const progress = toolProgress(io, args.flag('quiet'));
  const opts: DumpOptions = {
    program: `scoutfs ${packageVersion()}`, random: io.env.random, anonymous, skipsCheck,
    isCrashed: args.flag('crashed'),
    onProgress: (step, done, total) => { progress.update(step, done, total); },
  };
  const wanted = isOnline ? forReading(metaPath) : forReadingAlone(metaPath);
  return withDevice(io.env, wanted, async (meta) => {
    const dump: Dump = (sink, more) => (isOnline
      ? dumpOnline(io, meta, sink, bytesPerSec, { ...opts, ...more })
      : dumpVolume(rateLimited(meta, io.env.clock, bytesPerSec), sink, { ...opts, ...more })
    ).finally(() => { progress.stop(); });
    const saved = keep === null ? await saveAs(args, io, meta, dump)
      : await saveIn(args, io, meta, keep, dump);
    return finish(args, io, meta, saved);
  });
}

/** Uploads and reports a dump. @returns the exit status */
async function finish(args: Args, io: CommandIo, meta: Device, saved: Saved): Promise<number> {
  const [metaPath, isOnline, { dumped, path }] = [args.positional(0), args.flag('online'), saved];
  const { head, bytes, unreadable } = dumped;
  if (path !== '-' && !args.flag('quiet')) {
    io.out(`Dumped ${blocksText(head.blocks, BLOCK_LG_SIZE)} metadata blocks of ${metaPath} to ` +
      `${path}, ${bytesText(bytes)}.`);
  }
  // For an online dump, the hold has warned already.
  if (head.lacks_fsyncs === true && !isOnline) {
    io.err(`${WARNING}${metaPath}: fsynced changes in the sync log are missing from the dump; to ` +
      'include them, mount or repair the volume, and dump it again');
  }
  const corruption = corruptionText(metaPath, dumped);
  if (corruption !== null) io.err(corruption);
  else if (isOnline && !head.anonymous) recordRun(io, 'dump', head.fsid, true);
  const uploads =
    args.flag('upload') && corruption === null ? await upload(args, io, meta, saved) : [];
  const failed = uploads?.flatMap(({ state, target }) => state === 'failed' ? target : []) ?? null;
  const status = corruption !== null ? CORRUPT_STATUS
    : failed?.length === 0 ? 0 : NOT_UPLOADED_STATUS;
  // A timer that no longer has --upload ends the warning too.
  if (isOnline && corruption === null && (args.flag('upload') || args.flag('keep'))) {
    await recordForDoctor(io, meta, 'dump_upload', { device: resolve(metaPath), failed });
  }
  // The alert for an overdue dump thereby covers failing uploads too.
  if (status === 0 && isOnline && !head.anonymous) await recordDump(io, meta);
  io.result({ metaDevice: metaPath, file: path, bytes, ...head, unreadable,
    ...args.flag('upload') && { uploads: uploads ?? [] } });
  return status;
}

export const dumpMetadataCommand: CommandSpec = {
  name: 'dump-metadata',
  group: 'Backup and repair',
  args: ['META-DEVICE', 'FILE'],
  description: 'Back up all metadata of a filesystem to a file',
  abbreviations: { u: 'usage' },
  options: [
    { long: 'online', description: 'Dump a filesystem that is mounted on this host' },
    RATE_OPTION,
    { long: 'keep', value: 'N', description: 'FILE is a directory: add a dump to it, and remove ' +
      "all but the volume's latest N good dumps, and more if space runs out" },
    { long: 'upload', description: 'With --online, also copy the dump to the targets of the ' +
      "volume's archive, encrypted like them" },
    { long: 'no-check', description: 'Verify the checksums of all blocks, but skip the ' +
      'consistency check, which takes time and memory' },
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
