/**
 * Scrubs volumes that may be mounted: finds their devices, paces the reads, and reports the result
 * to their mounts on this host, for `doctor` and the metrics.
 */
import { existsSync, statSync } from 'node:fs';
import { forReading, withDevices } from '../tools/with_devices.js';
import type { BadBlock, ScrubOptions, ScrubReport } from '../disk/scrub.js';
import { scrubVolume } from '../disk/scrub.js';
import { readSoleSuper, readSupers } from '../disk/super.js';
import type { Device } from '../env/device.js';
import { isSameDevice } from '../env/device/writers.js';
import { mountEntry } from '../env/fuse/mount.js';
import { writeControl } from '../env/os/control_access.js';
import type { MountInfo } from '../env/os/rundir.js';
import { controlDirOf, listMounts } from '../env/os/rundir.js';
import { CORRUPTION_FILE, scrubResultText } from '../observe/corruption_log.js';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import type { BlockPaths } from '../tools/check.js';
import { pathsBehind } from '../tools/check.js';
import { printable } from '../util/text.js';
import { recordRun } from './health_records.js';
import type { ToolIo } from './io.js';
import { rateLimit } from './pacing.js';

/** A scrub may have taken hours, so a busy mount gets time to accept the result. */
const NOTIFY_TIMEOUT_MS = 30_000;

/** A volume's entry in the JSON output. */
export interface ScrubResult {
  device: string;
  blocks: number;
  restarts: number;
  seconds: number;
  bad: (BadBlock & BlockPaths)[];
}

interface ScrubProgress {
  update(what: string, done: number, total: number): void;
  stop(): void;
}

interface Target {
  /** The metadata device, and the data device if it is known. */
  devices: readonly string[];
  mounts: readonly MountInfo[];
}

export function targetsOf(words: readonly string[], isQuick: boolean): Target[] {
  const alive = listMounts().filter((m) => m.alive);
  const mountsOf = (meta: string): MountInfo[] =>
    alive.filter((m) => isSameDevice(m.metaDevice, meta));
  const ofMount = (m: MountInfo): Target =>
    ({ devices: [m.metaDevice, m.dataDevice], mounts: mountsOf(m.metaDevice) });
  const [path, data] = words;
  if (path === undefined) {
    if (alive.length === 0) {
      throw errnoError('ENOENT', 'no volume is mounted on this host; give a metadata device');
    }
    return alive.filter((m) => (mountsOf(m.metaDevice)[0] ?? m) === m).map(ofMount);
  }
  const minor = words.length === 1 ? mountEntry(path)?.minor : undefined;
  const mount = alive.find((m) => minor !== undefined && m.connection?.minor === minor);
  if (mount !== undefined) return [ofMount(mount)];
  if (words.length === 1 && existsSync(path) && statSync(path).isDirectory()) {
    throw errnoError('EINVAL', `${path}: no volume is mounted here; give a mount point or a ` +
      'metadata device');
  }
  // A wrong data device must not be reported to a mount as corruption.
  const mounts = mountsOf(path).filter((m) => isSameDevice(m.dataDevice, data ?? m.dataDevice));
  // A full result replaces what the mounts know, so it has to cover their data device too.
  return [isQuick || mounts[0] === undefined ? { devices: words, mounts } : ofMount(mounts[0])];
}

/** The volume on two devices, even if one of them has lost its super block. @throws BAD_SUPER */
function fsidOf(meta: Device, data: Device): Promise<bigint> {
  return readSupers(meta, data, true).then((both) => both.meta.hdr.fsid, async (e: unknown) => {
    const sole = await readSoleSuper(meta, data);
    if (sole === null) throw e;
    return sole.hdr.fsid;
  });
}

/** Finding the paths reads all items again, so it is done only for bad blocks that hold some. */
function withPaths(meta: Device, { sb, bad }: ScrubReport, io: ToolIo): ScrubResult['bad'] {
  const blknos = bad.filter((b) => b.unit === 'large' && !b.isVital).map((b) => b.blkno);
  let behind = new Map<number, BlockPaths>();
  try {
    if (sb !== null && blknos.length > 0) behind = pathsBehind(meta, sb, blknos);
  } catch (e) {
    io.err(`${meta.path}: cannot list the affected files: ${asScoutfsError(e).message}`);
  }
  return bad.map((b) => ({
    ...b, paths: [], hasMore: false, ...b.unit === 'large' ? behind.get(b.blkno) : {},
  }));
}

async function notify(mounts: readonly MountInfo[], text: string, io: ToolIo): Promise<void> {
  for (const { ident, mountPoint } of mounts) {
    const path = `${controlDirOf(ident)}/${CORRUPTION_FILE}`;
    if (await writeControl(path, text, NOTIFY_TIMEOUT_MS)) continue;
    io.err(`${printable(mountPoint)}: the mount did not accept the result; its metrics lack it`);
  }
}

export async function scrub({ devices, mounts }: Target, limits: ScrubOptions, bytesPerSec: number,
  progress: ScrubProgress, io: ToolIo): Promise<ScrubResult> {
  const { clock } = io.env;
  return withDevices(io.env, devices.map(forReading), async ([first, data]) => {
    const meta = first as Device;
    const fsid = mounts[0]?.fsid ?? (data === undefined ? undefined : await fsidOf(meta, data));
    const beganMs = clock.monotonicMs();
    const limit = rateLimit(clock, bytesPerSec);
    const report = await scrubVolume(meta, {
      ...limits, ...data === undefined ? {} : { data }, ...fsid === undefined ? {} : { fsid },
      pace: (done, total) => {
        progress.update('scrubbing', done, total);
        return limit(done);
      },
    });
    progress.stop();
    for (const blkno of report.unreached) {
      io.err(`${printable(meta.path)}: block ${blkno} was not verified: no readable block ` +
        'refers to it');
    }
    const tookMs = clock.monotonicMs() - beganMs;
    if (limits.vitalBlocksMax === undefined) {
      await notify(mounts, scrubResultText(tookMs, report.bad), io);
      // An unmounted device may be a copy of the volume, with the same fsid.
      const id = mounts[0]?.fsid.toString(16);
      if (id !== undefined) recordRun(io, 'scrub', id, report.bad.length === 0);
    }
    return {
      device: meta.path, blocks: report.blocks, restarts: report.restarts,
      seconds: Math.round(tookMs) / 1000, bad: withPaths(meta, report, io),
    };
  }).finally(() => { progress.stop(); });
}
