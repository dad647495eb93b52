/**
 * Saves all metadata of a volume to one file, uploads it, and records the result for `doctor`.
 */
import { join, resolve } from 'node:path';
import type { ScheduledRun } from '../admin/dump_schedule.js';
import { DumpSchedule, WorkTimer, periodSecOf } from '../admin/dump_schedule.js';
import { recordRun } from '../admin/health_records.js';
import { rateLimited } from '../admin/pacing.js';
import { NOT_UPLOADED_STATUS } from '../admin/setup/wanted_units.js';
import type { DumpUpload } from '../archiver.js';
import { BLOCK_LG_SIZE } from '../core/format.js';
import { WARNING } from '../disk/advice.js';
import type { WallTime } from '../env/clock.js';
import { RELEASE } from '../env/release.js';
import type { DumpOptions, Dumped } from '../tools/dump/save.js';
import { dumpVolume } from '../tools/dump/save.js';
import type { DumpSink } from '../tools/dump/writer.js';
import { blocksText } from '../disk/sizes.js';
import type { Device } from '../env/device.js';
import { bytesText } from '../util/text.js';
import { uploadDumpFile } from './archive/dump_upload.js';
import { messageOf } from './archive/session.js';
import type { CommandIo } from './command.js';
import { UsageError } from './command.js';
import { freeBytes, isOutOfSpace, withDumpIn, withDumpOutput } from '../tools/dump/file.js';
import {
  checkDumpDirectory, dumpName, keptBytes, removeForSpace, removeOldDumps, suspendEarlyRemoval,
} from '../tools/dump/rotation.js';
import {
  fsidOf, mountPointOf, recordDump, recordDumpPeriod, recordForDoctor, unmountedSnapshot, withHold,
} from '../admin/online.js';
import { toolProgress } from './progress.js';
import { forReading, forReadingAlone, withDevice } from '../tools/with_devices.js';

const CORRUPT_STATUS = 1;

export interface DumpRequest extends Pick<DumpOptions, 'anonymous' | 'skipsCheck' | 'isCrashed'> {
  metaPath: string;
  /** With `keep` a directory; `-` is standard output. */
  path: string;
  /** The number of dumps to keep in the directory; null for a single file. */
  keep: number | null;
  isOnline: boolean;
  uploads: boolean;
  bytesPerSec: number;
  /** Replaces a file that is not a dump. */
  force?: boolean;
  isQuiet?: boolean;
  /** Follows the check and the dump, but not the upload. */
  onProgress?(): void;
}

export interface SavedDump {
  /** The exit status of `dump-metadata`. */
  status: number;
  dumped: Dumped;
  path: string;
  /** Null if no target was tried. */
  uploads: DumpUpload[] | null;
}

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

async function saveAs({ path, force = false }: DumpRequest, io: CommandIo, meta: Device,
  dump: Dump): Promise<Saved> {
  const began = io.env.clock.now();
  if (path === '-' && process.stdout.isTTY) {
    throw new UsageError('refusing to write a dump to a terminal');
  }
  const written = await withDumpOutput(io.env, path, meta.path, force, dump, isCorrupt);
  if (written.path !== path) {
    io.err(`${WARNING}${path} was kept, and the dump of the corrupt volume is ${written.path}`);
  }
  return { dumped: written.result, path: written.path, began };
}

/** Adds the dump to a directory, and removes old ones. */
async function saveIn({ path: dir, isOnline }: DumpRequest, io: CommandIo, meta: Device,
  keep: number, dump: Dump): Promise<Saved> {
  const began = io.env.clock.now();
  const nameOf = (d: Dumped): string => nameAt(began, d);
  const record = async (dumpBytes: number | null, roomBytes: number): Promise<void> => {
    if (!isOnline) return;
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

/** @returns null if no target was tried */
async function upload(io: CommandIo, meta: Device, { dumped, path, began }: Saved,
  isQuiet: boolean): Promise<DumpUpload[] | null> {
  const { bytes, head: { fsid, checked } } = dumped;
  const dump = { name: nameAt(began, dumped), timeMs: began.sec * 1000, bytes, fsid, checked };
  try {
    return await uploadDumpFile(io, await mountPointOf(meta), path, dump, isQuiet);
  } catch (e) {
    io.err(`${WARNING}the dump was not uploaded: ${messageOf(e)}`);
    return null;
  }
}

/** Prints its progress and warnings. */
export async function dumpMetadata(io: CommandIo, request: DumpRequest): Promise<SavedDump> {
  const { metaPath, path, keep, isOnline, bytesPerSec } = request;
  const { anonymous = false, skipsCheck = false, isCrashed = false } = request;
  if (keep !== null) checkDumpDirectory(path);

  const progress = toolProgress(io, request.isQuiet);
  const opts: DumpOptions = {
    program: `scoutfs ${RELEASE}`, random: io.env.random, anonymous, skipsCheck, isCrashed,
    onProgress: (step, done, total) => {
      progress.update(step, done, total);
      request.onProgress?.();
    },
  };

  const wanted = isOnline ? forReading(metaPath) : forReadingAlone(metaPath);
  return await withDevice(io.env, wanted, async (meta) => {
    const dump: Dump = (sink, more) => (isOnline
      ? dumpOnline(io, meta, sink, bytesPerSec, { ...opts, ...more })
      : dumpVolume(rateLimited(meta, io.env.clock, bytesPerSec), sink, { ...opts, ...more })
    ).finally(() => { progress.stop(); });
    const saved = keep === null ? await saveAs(request, io, meta, dump)
      : await saveIn(request, io, meta, keep, dump);
    return finish(request, io, meta, saved);
  });
}

/** As `dumpMetadata`. @returns the last scheduled run instead, if the next is not yet due */
export function dumpIfDue(io: CommandIo, request: DumpRequest): Promise<SavedDump | ScheduledRun> {
  const { clock } = io.env;

  return withDevice(io.env, forReading(request.metaPath), async (meta) => {
    const schedule = new DumpSchedule(await fsidOf(meta));
    const startSec = clock.now().sec;
    const last = schedule.postponingRun(startSec, resolve(request.path));
    if (last !== null) {
      // A mount forgets the period when it restarts.
      await recordDumpPeriod(meta, periodSecOf(last));
      return last;
    }

    const timer = new WorkTimer(clock);
    const saved =
      await dumpMetadata(io, { ...request, onProgress: () => { timer.noteProgress(); } });

    const run = { startSec, endSec: clock.now().sec, workSec: Math.floor(timer.workMs / 1000),
      status: saved.status, path: resolve(saved.path) };
    schedule.record(io, run);
    await recordDumpPeriod(meta, periodSecOf(run));
    return saved;
  });
}

/** Uploads and reports a dump. */
async function finish(request: DumpRequest, io: CommandIo, meta: Device, saved: Saved):
Promise<SavedDump> {
  const { metaPath, keep, isOnline, isQuiet = false } = request;
  const { dumped, path } = saved;
  const { head, bytes } = dumped;
  if (path !== '-' && !isQuiet) {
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
    request.uploads && corruption === null ? await upload(io, meta, saved, isQuiet) : [];
  const failed = uploads?.flatMap(({ state, target }) => state === 'failed' ? target : []) ?? null;
  const status = corruption !== null ? CORRUPT_STATUS
    : failed?.length === 0 ? 0 : NOT_UPLOADED_STATUS;
  // A timer that no longer has --upload ends the warning too.
  if (isOnline && corruption === null && (request.uploads || keep !== null)) {
    await recordForDoctor(io, meta, 'dump_upload', { device: resolve(metaPath), failed });
  }
  // The alert for an overdue dump thereby covers failing uploads too.
  if (status === 0 && isOnline && !head.anonymous) await recordDump(io, meta);
  return { status, dumped, path, uploads };
}
