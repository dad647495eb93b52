/**
 * `scoutfs scrub`: verifies the metadata checksums of volumes that may be mounted.
 *
 * Exit status, as for `check`: 0 no bad block, 1 corrupt, 2 the scrub could not run. A full scrub
 * reports its result to the volume's mounts on this host, for `doctor` and the metrics. --json
 * prints { "volumes": [{ "device", "blocks", "restarts", "seconds", "bad": [BAD] }] }, where BAD is
 * { "id", "blkno", "unit", "structure", "text", "isVital", "paths", "hasMore" }.
 */
import { existsSync, statSync } from 'node:fs';
import { BLOCK_LG_SIZE } from '../../core/constants.js';
import type { BlockPaths } from '../../offline/check.js';
import { pathsBehind } from '../../offline/check.js';
import type { BadBlock, ScrubOptions, ScrubReport } from '../../disk/scrub.js';
import { badBlockText, scrubVolume } from '../../disk/scrub.js';
import { readSoleSuper, readSupers } from '../../disk/super.js';
import type { Clock } from '../../env/clock.js';
import type { Device } from '../../env/device.js';
import { isSameDevice } from '../../env/device/writers.js';
import { writeControl } from '../../env/os/control_access.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { controlDirOf, listMounts } from '../../env/os/rundir.js';
import { CORRUPTION_FILE, REPAIR_ADVICE, scrubResultText } from '../../observe/corruption_log.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { bytesText, printable } from '../../util/text.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { mountEntry } from '../../admin/doctor/facts.js';
import { startProgress } from '../progress.js';
import { pacer } from '../rate_limit.js';
import { parseCount, parseSize } from '../values.js';
import { forReading, withDevices } from '../with_devices.js';

const CANNOT_RUN_STATUS = 2;
const DEFAULT_RATE = '16M';
const QUICK_BLOCKS = 64;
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

interface Target {
  /** The metadata device, and the data device if it is known. */
  devices: readonly string[];
  mounts: readonly MountInfo[];
}

function targetsOf(words: readonly string[], isQuick: boolean): Target[] {
  if (words.length > 2) throw new UsageError('too many arguments: give DIR or up to two devices');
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

/** @returns a function that sleeps until the blocks read so far are within the rate */
export function rateLimit(clock: Clock, bytesPerSec: number): (blocks: number) => Promise<void> {
  const pace = pacer(clock, bytesPerSec);
  let counted = 0;
  return async (blocks) => {
    const delayMs = pace((blocks - counted) * BLOCK_LG_SIZE);
    counted = blocks;
    if (delayMs > 0) await clock.sleep(delayMs);
  };
}

/** Finding the paths reads all items again, so it is done only for bad blocks that hold some. */
function withPaths(meta: Device, { sb, bad }: ScrubReport, io: CommandIo): ScrubResult['bad'] {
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

async function notify(mounts: readonly MountInfo[], text: string, io: CommandIo): Promise<void> {
  for (const { ident, mountPoint } of mounts) {
    const path = `${controlDirOf(ident)}/${CORRUPTION_FILE}`;
    if (await writeControl(path, text, NOTIFY_TIMEOUT_MS)) continue;
    io.err(`${printable(mountPoint)}: the mount did not accept the result; its metrics lack it`);
  }
}

async function scrub({ devices, mounts }: Target, limits: ScrubOptions, bytesPerSec: number,
  isQuiet: boolean, io: CommandIo): Promise<ScrubResult> {
  const { clock } = io.env;
  const progress = await startProgress(process.stderr.isTTY && !isQuiet);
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
    const tookMs = clock.monotonicMs() - beganMs;
    if (limits.vitalBlocksMax === undefined) {
      await notify(mounts, scrubResultText(tookMs, report.bad), io);
    }
    return {
      device: meta.path, blocks: report.blocks, restarts: report.restarts,
      seconds: Math.round(tookMs) / 1000, bad: withPaths(meta, report, io),
    };
  }).finally(() => { progress.stop(); });
}

function show({ device, blocks, seconds, bad }: ScrubResult, io: CommandIo): void {
  for (const b of bad) {
    io.out(printable(badBlockText(b)));
    if (b.isVital) io.out('  prevents mounting read-write');
    for (const path of b.paths) io.out(`  affects '${printable(path)}'`);
    if (b.hasMore) io.out('  and more files');
  }
  const verdict = bad.length === 0 ? 'no bad blocks'
    : `${bad.length} bad block${bad.length === 1 ? '' : 's'}; ${REPAIR_ADVICE}`;
  io.out(`${printable(device)}: read ${blocks} blocks (${bytesText(blocks * BLOCK_LG_SIZE)}) in ${
    seconds.toFixed(1)} s: ${verdict}`);
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const blknos = new Set(args.values('block').map(parseCount));
  const isQuick = args.flag('quick') || blknos.size > 0;
  const limits: ScrubOptions = !isQuick ? {}
    : { vitalBlocksMax: QUICK_BLOCKS, ...blknos.size === 0 ? {} : { blknos } };
  const bytesPerSec = parseSize(args.value('rate') ?? (isQuick ? '0' : DEFAULT_RATE));
  const isQuiet = args.flag('quiet');
  const targets = targetsOf(args.rest(), isQuick);
  const volumes: ScrubResult[] = [];
  for (const target of targets) {
    try {
      const result = await scrub(target, limits, bytesPerSec, isQuiet, io);
      if (!isQuiet || result.bad.length > 0) show(result, io);
      volumes.push(result);
    } catch (e) {
      // One failing device must not keep the other volumes from being scrubbed.
      if (targets.length === 1) throw e;
      io.err(`scoutfs: scrub: ${printable(asScoutfsError(e).message)}`);
    }
  }
  io.result({ volumes });
  if (volumes.some((v) => v.bad.length > 0)) return 1;
  return volumes.length < targets.length ? CANNOT_RUN_STATUS : 0;
}

export const scrubCommand: CommandSpec = {
  name: 'scrub',
  group: 'Backup and repair',
  args: ['[DIR|DEVICE...]'],
  description: 'Verify all metadata checksums of the volume at DIR or on a metadata device ' +
    '(default: all volumes mounted here); exit status 1 for bad blocks, 2 if it cannot run',
  options: [
    { short: 'r', long: 'rate', value: 'SIZE',
      description: `Read at most SIZE bytes per second; 0 for no limit (default ${DEFAULT_RATE})` },
    { long: 'quick', description: 'Verify only the blocks that mounting and elections need' },
    { long: 'block', value: 'N',
      description: 'As --quick, and also verify metadata block N; may be repeated' },
    { short: 'q', long: 'quiet', description: 'Print nothing unless a block is bad' },
  ],
  json: true,
  usageStatus: CANNOT_RUN_STATUS,
  failureStatus: CANNOT_RUN_STATUS,
  run,
};
