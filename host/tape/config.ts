/**
 * The configuration file of a tape target.
 */
import * as fs from 'node:fs';
import { basename, dirname, isAbsolute, join } from 'node:path';
import { STATE_FILE, parseBytes, parseDuration, quote, readYaml } from '../archiver.js';
import type { Value } from '../archiver.js';
import { asScoutfsError } from '../observe/errors.js';
import { strerror } from '../observe/strerror.js';
import { Failure } from './errors.js';
import { isName } from './format.js';

export const CONFIG_DIR = '/etc/scoutfs/tape';
const INDEX_DIR = '/var/lib/scoutfs/tape';
const FILE_BYTES_MAX = 64 * 1024;
/** Below the agent's default timeout, so that the operator sees who holds the drive. */
const WAIT_MS = 30 * 60_000;
const TURN_MS = 15 * 60_000;
const LINGER_MS = 5000;
/** A full queue of puts, and the gets that are read ahead. */
const SPOOL_BYTES_PER_DRIVE = 48 * 2 ** 30;
const NAME_RULE = 'up to 32 letters, digits, _ or -';

export interface DriveConfig {
  path: string;
  /** Its number in the changer, which identifies it on all hosts. */
  index: number;
  /** In lower case. Null for every host that has the device. */
  hosts: string[] | null;
}

export interface TapeConfig {
  drives: DriveConfig[];
  changer: string | null;
  index: string;
  spool: string;
  /** Written to every volume label. Cartridges of another pool are foreign. */
  pool: string;
  /** Barcode prefixes. `scan` and `label` load no other cartridges. */
  barcodes: string[];
  waitMs: number;
  turnMs: number;
  lingerMs: number;
  spoolBytes: number;
}

export function checkName(what: string, name: string): string {
  if (isName(name)) return name;
  throw new Failure('usage', `invalid ${what} ${quote(String(name))}: use ${NAME_RULE}`);
}

/** @param place a file, or a directory that holds TARGET.yaml */
export function configPath(place: string, target: string): string {
  return place === CONFIG_DIR || fs.existsSync(`${place}/.`)
    ? join(place, `${checkName('target name', target)}.yaml`) : place;
}

function absolute(value: Value | undefined): string | undefined {
  if (value === undefined || isAbsolute(value.text())) return value?.text();
  throw value.error(`${value.key} must be an absolute path, not ${quote(value.text())}`);
}

/** The root of the volume with an archive manager that contains `path`, or null. */
function archivedVolumeOf(path: string): string | null {
  const real = fs.existsSync(path) ? fs.realpathSync(path) : path;
  if (fs.existsSync(join(real, STATE_FILE))) return real;
  return real === dirname(real) ? null : archivedVolumeOf(dirname(real));
}

function parseDrive(parent: Value,
  fields: Partial<Record<'drive' | 'drive_index' | 'hosts', Value>>): DriveConfig {
  const path = absolute(fields.drive);
  if (path === undefined) throw parent.error('drive is required, as in drive: /dev/nst0');
  return { path, hosts: fields.hosts?.items().map((host) => host.text().toLowerCase()) ?? null,
    index: fields.drive_index?.parse((s) => /^\d{1,3}$/.test(s) ? Number(s) : null,
      'the number of a Data Transfer Element in mtx status') ?? 0 };
}

function parseDrives(list: Value): DriveConfig[] {
  const drives: DriveConfig[] = [];
  for (const item of list.items()) {
    const fields = item.isMapping() ? item.fields(['drive', 'drive_index', 'hosts']) : null;
    if (fields?.drive_index === undefined) {
      throw item.error('each of drives needs its number, as in {drive: /dev/nst0, drive_index: 0}');
    }
    const drive = parseDrive(item, fields);
    if (drives.some(({ index }) => index === drive.index)) {
      throw item.error(`drive_index ${drive.index} is listed twice; list each drive once`);
    }
    if (drives.some(({ path, hosts }) => path === drive.path &&
      (hosts?.some((host) => drive.hosts?.includes(host) ?? true) ?? true))) {
      throw item.error(`${quote(drive.path)} is listed twice; give each entry its own hosts`);
    }
    drives.push(drive);
  }
  if (drives.length === 0) throw list.error('drives is empty; list at least one drive');
  return drives;
}

function parse(bytes: Uint8Array, path: string): TapeConfig {
  const root = readYaml(bytes, path);
  const fields = root.fields(['drive', 'drives', 'changer', 'drive_index', 'index', 'spool',
    'spool_size', 'pool', 'barcodes', 'wait', 'turn', 'linger']);
  const name = (value: Value): string => value.parse((s) => isName(s) ? s : null, NAME_RULE);
  const single = fields.drive ?? fields.drive_index;
  if (fields.drives !== undefined && single !== undefined) {
    throw single.error(`${single.key} cannot be combined with drives; move it into that list`);
  }
  const drives =
    fields.drives === undefined ? [parseDrive(root, fields)] : parseDrives(fields.drives);
  if (drives.length > 1 && fields.changer === undefined) {
    throw root.error('several drives need a changer, as in changer: /dev/sg1');
  }
  const pool = fields.pool === undefined ? basename(path).replace(/\.ya?ml$/, '')
    : name(fields.pool);
  if (!isName(pool)) throw root.error('pool is required, because the file name is not a valid one');
  const index = absolute(fields.index) ?? join(INDEX_DIR, pool);
  const spool = absolute(fields.spool) ?? join(index, 'spool');
  for (const [key, dir] of Object.entries({ index, spool })) {
    // Its files could be released, and staging them would need them.
    const volume = archivedVolumeOf(dir);
    if (volume === null) continue;
    throw root.error(`${key} is inside the archived volume ${quote(volume)}; move it elsewhere`);
  }
  return {
    drives, pool, index, spool,
    changer: absolute(fields.changer) ?? null,
    barcodes: fields.barcodes?.items().map(name) ?? [''],
    waitMs: fields.wait?.parse(parseDuration, 'a duration such as 30m') ?? WAIT_MS,
    turnMs: fields.turn?.parse(parseDuration, 'a duration such as 15m') ?? TURN_MS,
    lingerMs: fields.linger?.parse(parseDuration, 'a duration such as 5s') ?? LINGER_MS,
    spoolBytes: fields.spool_size?.parse(parseBytes, 'a size such as 100G') ??
      SPOOL_BYTES_PER_DRIVE * drives.length,
  };
}

/** @throws config */
export function readConfig(path: string): TapeConfig {
  try {
    const stat = fs.statSync(path);
    if (!stat.isFile() || stat.size > FILE_BYTES_MAX) {
      throw new Failure('config', `${path}: not a regular file of at most 64 KiB`);
    }
    return parse(fs.readFileSync(path), path);
  } catch (e) {
    const { code, errno, message } = asScoutfsError(e);
    // The YAML reader words its errors for policies.
    throw new Failure('config', code === errno
      ? `${path}: ${strerror(errno)}; write this file as docs/tape.md describes, or use --config`
      : message.replace(/the smallest is: .*/, 'the smallest is: drive: /dev/nst0')
        .replace(/\b(the|a) policy\b/g, '$1 configuration'));
  }
}
