/**
 * `scoutfs mount`: starts the daemon of a mount.
 *
 * The command returns when the mount serves, or fails with one line. The daemon that
 * stays behind ends when the mount is unmounted. `mount -t scoutfs` gets here through
 * mount.scoutfs: the source is the data device, the metadata device the option
 * metadev_path. `-o remount` changes a mount that is there.
 *
 * A daemon that was unmounted commits and leaves; whoever mounts with its quorum slot
 * meanwhile waits for it, as the second mount of a kernel file system does.
 * Spec: cli.md 2.1; super.md 2.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { WARNING } from '../../disk/advice.js';
import { isLeaving, listMounts, mountAt, runRoot } from '../../env/os/rundir.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { requireSupportedArch } from '../../env/arch.js';
import type { Clock } from '../../env/clock.js';
import { FUSE_DEVICE_PATH, mountServed } from '../../env/fuse/mount.js';
import { isHeld, mountOn, mountTable } from '../../env/os/mount_table.js';
import { encodePath, realPath } from '../../env/os/path_bytes.js';
import { requireProcfs } from '../../env/os/proc.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { LOG_LEVELS, isLogLevel } from '../../observe/log.js';
import { strerror } from '../../observe/strerror.js';
import {
  isOption, joinElement, parseOptions, splitElement, splitOptions,
} from '../../mount/options.js';
import type { MountOptions } from '../../mount/options.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import type { StartedMount } from '../mounting/daemon.js';
import { startDaemon, waitForExit } from '../mounting/daemon.js';
import { isRemount, remount } from '../mounting/remount.js';

/** Whoever waits longer for an earlier mount is told so. */
const PATIENCE_MS = 3000;

export interface MountRequest {
  dataDevice: string;
  dir: string;
  options: string;
  foreground: boolean;
  logPath: string | null;
  logLevel: string;
  /** Something that the person who waits should know. */
  say?: (line: string) => void;
}

/**
 * Absolute form of a path that the daemon, which lives in /, will open. The thing itself is
 * not looked at: looking at an automount point asks for the mount that is under way.
 */
function absolute(path: string): string {
  try {
    return realPath(path);
  } catch (e) {
    const { errno } = asScoutfsError(e);
    throw errnoError(errno, `${path}: ${strerror(errno)}`);
  }
}

/** What every mount needs of this machine. @throws EOPNOTSUPP, EPERM, ENODEV */
export function checkHost(): void {
  requireSupportedArch();
  if (process.getuid?.() !== 0) {
    throw errnoError('EPERM', 'mounting needs root: run it with sudo');
  }
  if (!fs.existsSync(FUSE_DEVICE_PATH)) {
    throw errnoError('ENODEV', `${FUSE_DEVICE_PATH} is missing: load the fuse module ` +
      '(modprobe fuse), or give the container the device');
  }
  requireProcfs();
}

/** Device paths in the option list made absolute. */
function absoluteOptions(options: string): string {
  return splitOptions(options).map((o) => {
    const { name, value } = splitElement(o);
    return name === 'metadev_path' && value !== null ? joinElement(name, absolute(value)) : o;
  }).join(',');
}

/** Whether two paths lead to one device or image file. */
function isSameDevice(a: string, b: string): boolean {
  const [x, y] = [a, b].map((path) => fs.statSync(path, { throwIfNoEntry: false }));
  if (x === undefined || y === undefined) return a === b;
  return x.isBlockDevice() ? x.rdev === y.rdev : x.dev === y.dev && x.ino === y.ino;
}

/** The mount point's path. @throws ENOENT, ENOTDIR; EBUSY when the volume is mounted there */
function mountPoint(dir: string, dataDevice: string): string {
  const path = absolute(dir);
  if (mountOn(path) === null && !fs.statSync(encodePath(path)).isDirectory()) {
    throw errnoError('ENOTDIR', `${dir}: not a directory`);
  }
  const there = mountAt(path);
  if (there !== undefined && isSameDevice(there.dataDevice, dataDevice)) {
    throw errnoError('EBUSY', `${dir}: a volume is mounted here already (process ${there.pid})`);
  }
  return path;
}

/** Waits for the daemon that has the quorum slot and was unmounted already. */
async function waitForLeaving(clock: Clock, slotNr: number | null, metaDevice: string,
  say?: (line: string) => void): Promise<void> {
  if (slotNr === null) return;
  const isInTheWay = (m: MountInfo): boolean => m.quorumSlotNr === slotNr && isLeaving(m) &&
    isSameDevice(m.metaDevice, metaDevice);
  for (const m of listMounts().filter(isInTheWay)) {
    await waitForExit(clock, m, PATIENCE_MS).catch(async () => {
      say?.(`waiting for process ${m.pid}, which commits what was mounted on ${m.mountPoint}`);
      await waitForExit(clock, m, Infinity);
    });
  }
}

/**
 * Mounts again what a daemon with the quorum slot still serves though it is mounted nowhere
 * here: a container keeps a copy of the mount, or a program a file after a lazy unmount.
 * @returns the mount, or null when there is no such daemon
 */
async function mountKept(slotNr: number | null, metaDevice: string, dir: string,
  o: MountOptions): Promise<StartedMount | null> {
  const table = mountTable();
  const kept = slotNr === null ? undefined : listMounts().find((m) => m.alive &&
    m.quorumSlotNr === slotNr && m.connection !== null && isHeld(m.connection, table) &&
    !table.some((e) => e.minor === m.connection?.minor) && isSameDevice(m.metaDevice, metaDevice));
  if (kept?.connection === undefined || kept.connection === null) return null;
  const opts = { source: kept.dataDevice, dir, subtype: 'scoutfs', readOnly: o.readOnly,
    extra: o.kernelOptions };
  return await mountServed(opts, kept.pid, kept.connection.fd)
    ? { ident: kept.ident, warnings: [] } : null;
}

/** Starts the daemon and waits until it serves. @throws one line that says why it does not */
export async function mountVolume(clock: Clock, r: MountRequest): Promise<StartedMount> {
  // wrong options are told apart from a failing mount before anything is started
  if (parseOptions(r.options).metadevPath === null) {
    throw errnoError('EINVAL',
      'the option metadev_path=PATH is missing: it names the metadata device');
  }
  checkHost();
  const dataDevice = absolute(r.dataDevice);
  const options = absoluteOptions(r.options);
  const dir = mountPoint(r.dir, dataDevice);
  const parsed = parseOptions(options);
  const { quorumSlotNr, metadevPath } = parsed;
  await waitForLeaving(clock, quorumSlotNr, metadevPath ?? '', r.say);
  const kept = await mountKept(quorumSlotNr, metadevPath ?? '', dir, parsed);
  if (kept !== null) return kept;
  let logPath = r.logPath;
  if (logPath === null && !r.foreground) {
    fs.mkdirSync(runRoot(), { recursive: true });
    logPath = join(runRoot(), 'scoutfs.log');
  }
  return startDaemon(clock, { dataDevice, dir, options, logPath, logLevel: r.logLevel });
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const logLevel = args.value('log-level') ?? 'info';
  if (!isLogLevel(logLevel)) {
    throw new UsageError(`log level '${logLevel}' is not one of ${LOG_LEVELS.join(', ')}`);
  }
  let options = args.values('options').join(',');
  if (isRemount(options)) {
    await remount(io.env.clock, args.positional(0), args.positional(1), options,
      args.flag('fake'));
    return 0;
  }
  if (args.flag('sloppy')) {
    options = splitOptions(options).filter((o) => isOption(splitElement(o).name)).join(',');
  }
  if (args.flag('fake')) {
    parseOptions(options);
    return 0;
  }
  const { ident, warnings } = await mountVolume(io.env.clock, {
    dataDevice: args.positional(0), dir: args.positional(1), options,
    foreground: false,
    logPath: args.value('log') ?? null, logLevel, say: (line) => { io.err(line); },
  });
  for (const line of warnings) io.err(WARNING + line);
  if (args.flag('verbose')) {
    io.out(`${args.positional(0)} mounted on ${args.positional(1)} (${ident})`);
  }
  io.result({ ident, dir: args.positional(1) });
  return 0;
}

export const mountCommand: CommandSpec = {
  name: 'mount',
  group: 'User space',
  args: ['DATA-DEVICE', 'DIR'],
  description: 'Mount a volume',
  options: [
    { short: 'o', long: 'options', value: 'OPTIONS',
      description: 'Comma separated mount options; metadev_path=PATH is required, ' +
        'peer_networks=ADDRESS/BITS[+...] refuses peers of other networks' },
    { short: 'f', long: 'fake', description: 'Check the options, do not mount' },
    { short: 's', long: 'sloppy', description: 'Pass over options that are not known' },
    { short: 'v', long: 'verbose', description: 'Say what was mounted' },
    { long: 'log', value: 'FILE',
      description: 'Where the daemon logs (default: the run directory)' },
    { long: 'log-level', value: 'LEVEL', description: 'error, warn, info, debug or trace' },
  ],
  json: true,
  usageStatus: 2,
  run,
};
