/**
 * The drives of a pool: which of them this host reaches, and what each has published.
 *
 * Invariants
 *   - only the holder of a drive's lock writes its record, INDEX/drives/N.json
 *   - records guide scheduling and reports. No data depends on them, so they are not synced.
 */
import { join } from 'node:path';
import type { DriveConfig } from './config.js';
import type { TapeContext } from './context.js';
import { Failure } from './errors.js';
import { isLocked, namesIn, publishJson, readJson } from './files.js';

/** How long a faulty drive, or a cartridge that a drive has rejected, is avoided. */
const SUSPENSION_SEC = 10 * 60;
const REJECTION_SEC = 3600;

export interface DriveRecord {
  index: number;
  /** The host that used the drive last. */
  host: string | null;
  /** A `job` is a command such as `label` or `scan`. */
  activity: 'idle' | 'reading' | 'writing' | 'calibrating' | 'reclaiming' | 'job';
  /** The cartridge that is loaded or being loaded, and whether the drive has been filling it. */
  cartridge: string | null;
  isFilling: boolean;
  /** Its owner is polling the queue, and not in a device command. */
  isWaiting?: boolean;
  /** The tape was left at the start of this file, on the cartridge with this id. */
  position: { cartridge: string | null; file: number } | null;
  /** Increases while the drive serves requests or calibrates. */
  progress: number;
  serial: string | null;
  needsCleaning: boolean;
  alerts: string[];
  /** Cleared by the next successful transfer of a container. */
  fault: { message: string; sec: number } | null;
  rejected: { cartridge: string; message: string; sec: number }[];
}

export function drivePath(ctx: TapeContext, index: number, suffix: string): string {
  return join(ctx.config.index, 'drives', `${index}.${suffix}`);
}

export function readDrive(ctx: TapeContext, index: number): DriveRecord {
  const record: DriveRecord = { index, host: null, activity: 'idle', cartridge: null,
    isFilling: false, position: null, progress: 0, serial: null, needsCleaning: false, alerts: [],
    fault: null, rejected: [], ...readJson(drivePath(ctx, index, 'json')) };
  // Its last user may have been killed.
  if (record.activity !== 'idle' && !isLocked(drivePath(ctx, index, 'lock'))) {
    record.activity = 'idle';
  }
  return record;
}

export function publishDrive(ctx: TapeContext, record: DriveRecord): void {
  publishJson(drivePath(ctx, record.index, 'json'), record);
}

/** Whether only a configuration that has since been changed can have named the drive. */
function isObsolete({ config, hostname }: TapeContext, d: DriveRecord): boolean {
  const wasUsed = d.serial !== null || d.fault !== null || d.progress > 0;
  return d.activity === 'idle' && d.cartridge === null && (d.host === hostname || !wasUsed) &&
    !config.drives.some(({ index }) => index === d.index);
}

/** Includes the drives that only the configurations of other hosts name. */
export function poolDrives(ctx: TapeContext): DriveRecord[] {
  const published = namesIn(join(ctx.config.index, 'drives'))
    .filter((name) => /^\d+\.json$/.test(name)).map((name) => parseInt(name, 10));
  return [...new Set([...ctx.config.drives.map((d) => d.index), ...published])]
    .map((index) => readDrive(ctx, index)).filter((d) => !isObsolete(ctx, d));
}

export function localDrives({ config, devices, hostname }: TapeContext): DriveConfig[] {
  const isThisHost = (name: string): boolean =>
    `${name}.`.startsWith(`${hostname.toLowerCase()}.`) ||
    hostname.toLowerCase().startsWith(`${name}.`);
  return config.drives.filter(({ path, hosts }) =>
    (hosts?.some(isThisHost) ?? true) && (devices.hasDrive?.(path) ?? true));
}

/** @throws down on a host without a drive */
export function requireDrives(ctx: TapeContext): [DriveConfig, ...DriveConfig[]] {
  const [first, ...rest] = localDrives(ctx);
  if (first !== undefined) return [first, ...rest];
  const causes = ctx.config.drives.map(({ path, hosts }) =>
    hosts === null ? `${path}: no such device` : `${path} on ${hosts.join(', ')}`);
  throw new Failure('down', `host ${ctx.hostname} has no drive of pool ${ctx.config.pool} (${
    causes.join('; ')}); use another host, or check the path and that the st module is loaded`);
}

export function isSuspended(ctx: TapeContext, { fault }: DriveRecord): boolean {
  return fault !== null && Math.abs(ctx.clock.now().sec - fault.sec) < SUSPENSION_SEC;
}

export function recentRejections(ctx: TapeContext, record: DriveRecord): DriveRecord['rejected'] {
  return record.rejected.filter(({ sec }) => ctx.clock.now().sec - sec < REJECTION_SEC);
}

/** Whether the drive holds a cartridge that another host may need, but be unable to eject. */
export function mustUnloadWhenIdle(ctx: TapeContext, drive: DriveConfig, pool = poolDrives(ctx)):
boolean {
  if (ctx.config.changer === null || pool.length === 1) return false;
  if (pool.some((d) => d.index === drive.index && d.cartridge === null)) return false;
  const alike = localDrives(ctx).filter((d) => String(d.hosts) === String(drive.hosts));
  return alike.length < pool.length || pool.some((d) => (d.host ?? ctx.hostname) !== ctx.hostname);
}
