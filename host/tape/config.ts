/**
 * The configuration file of a tape target.
 */
import * as fs from 'node:fs';
import { basename, dirname, isAbsolute, join } from 'node:path';
import { STATE_FILE, parseDuration, quote, readYaml } from '../archiver.js';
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
const NAME_RULE = 'up to 32 letters, digits, _ or -';

export interface TapeConfig {
  drive: string;
  changer: string | null;
  driveIndex: number;
  index: string;
  spool: string;
  /** Written to every volume label. Cartridges of another pool are foreign. */
  pool: string;
  /** Barcode prefixes. `scan` and `label` load no other cartridges. */
  barcodes: string[];
  waitMs: number;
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

function parse(bytes: Uint8Array, path: string): TapeConfig {
  const root = readYaml(bytes, path);
  const fields = root.fields(
    ['drive', 'changer', 'drive_index', 'index', 'spool', 'pool', 'barcodes', 'wait']);
  const name = (value: Value): string => value.parse((s) => isName(s) ? s : null, NAME_RULE);
  const drive = absolute(fields.drive);
  if (drive === undefined) throw root.error('drive is required, as in drive: /dev/nst0');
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
    drive, pool, index, spool,
    changer: absolute(fields.changer) ?? null,
    driveIndex: fields.drive_index?.parse((s) => /^\d{1,3}$/.test(s) ? Number(s) : null,
      'the number of a Data Transfer Element in mtx status') ?? 0,
    barcodes: fields.barcodes?.items().map(name) ?? [''],
    waitMs: fields.wait?.parse(parseDuration, 'a duration such as 30m') ?? WAIT_MS,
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
