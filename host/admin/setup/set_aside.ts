/**
 * Moves the keys, the policy and the recovery kit of a mount point out of the way of a later setup.
 *
 *   /etc/scoutfs/NAME/  ->  NAME.removing/  ->  NAME.removed-TIME/
 *   /root/scoutfs-NAME.kit  ->  scoutfs-NAME.removed-TIME.kit
 *
 * Invariants
 *   - no key is deleted or overwritten, because this host cannot see whether another copy exists
 *   - a file that another volume of this host names stays in place
 *   - NAME.removing exists only while a run is unfinished, and the next run continues with it
 */
import * as fs from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { timeText } from '../../env/clock.js';
import { realPath } from '../../env/os/path_bytes.js';
import { namesSafe, readSafe } from '../../env/os/proc.js';
import { runBounded } from '../../env/os/run_with_timeout.js';
import { listMounts } from '../../env/os/rundir.js';
import { syncPath } from '../../env/os/whole_file.js';
import { programUrl } from '../../env/paths.js';
import type { FstabEntry } from '../../mount/fstab.js';
import { FSTAB, optionOf, parseFstab } from '../../mount/fstab.js';
import { keyFileOf } from '../../mount/options.js';
import { STATE_DIR } from '../../observe/archive/state_dir.js';
import { asScoutfsError } from '../../observe/errors.js';
import { CONFIG_DIR as TAPE_CONFIG_DIR } from '../../tape/config.js';
import { FENCED_CONFIG_DEFAULT } from '../fencing/config.js';
import { isMountedAt } from './cluster_mount.js';
import type { Setup, Step } from './plan.js';
import { configDirOf, defaultKitPathOf, policyPathOf, refuse } from './plan.js';
import { DOCTOR_SERVICE, dropInOf } from './wanted_units.js';

const POLICY_NAME = basename(policyPathOf({ configDir: '' }));
/** Includes the start of Node on a busy host. */
const POLICY_WAIT_MS = 30_000;
/** Only ENOENT shows that a volume has no archive. */
const READ_POLICY = 'LC_ALL=C stat "$1" 2>&1 | grep -q "No such file" || { shift; exec "$@"; }';

/** Has the lines that a removal took out of fstab. */
export const FSTAB_RECORD = 'fstab';

export const stagingDirOf = (configDir: string): string => `${configDir}.removing`;

/** lstat, because a key can be a symlink to storage that is detached. */
const isPresent = (path: string): boolean =>
  fs.lstatSync(path, { throwIfNoEntry: false }) !== undefined;

function unusedPath(stem: string, extension = ''): string {
  for (let nr = 1; ; nr++) {
    const path = `${stem}${nr === 1 ? '' : `-${nr}`}${extension}`;
    if (!isPresent(path)) return path;
  }
}

function suffixOf({ io }: Setup): string {
  const time = timeText(io.env.clock.now());
  return `.removed-${time.replace(/[-:]/g, '').replace(' ', 'T')}Z`;
}

function move(from: string, to: string): void {
  try {
    fs.renameSync(from, to);
  } catch (e) {
    if (asScoutfsError(e).errno !== 'EXDEV') throw e;
    fs.copyFileSync(from, to, fs.constants.COPYFILE_EXCL);
    for (const path of [to, dirname(to)]) syncPath(path);
    fs.unlinkSync(from);
  }
  for (const path of [to, from]) syncPath(dirname(path));
}

/** An unused path among the files that are being set aside. */
export function stagingPath(configDir: string, name: string): string {
  fs.mkdirSync(stagingDirOf(configDir), { recursive: true, mode: 0o700 });
  syncPath(dirname(configDir));
  return unusedPath(join(stagingDirOf(configDir), name));
}

export function setAside(configDir: string, path: string): void {
  if (isPresent(path)) move(path, stagingPath(configDir, basename(path)));
}

export function removeIfEmpty(dir: string): void {
  try {
    fs.rmdirSync(dir);
  } catch (e) {
    if (!['ENOENT', 'ENOTEMPTY', 'ENOTDIR', 'EBUSY'].includes(asScoutfsError(e).errno)) throw e;
  }
}

/** The mount points of this host's other volumes, whether they are mounted or only in fstab. */
export function otherVolumeDirs({ dir }: Setup): string[] {
  const listed = parseFstab(readSafe(FSTAB)).filter((e) => e.isScoutfs).map((e) => e.dir);
  const mounted = listMounts().filter((m) => m.alive).map((m) => m.mountPoint);
  return [...new Set([...listed, ...mounted])].filter((other) => other !== dir);
}

/** A child process reads it, because that mount can hang. @returns '' without an archive */
async function storedPolicyOf(dir: string): Promise<string> {
  const command = [process.execPath, fileURLToPath(programUrl('cli/scoutfs.js')), 'archive',
    'policy', '-p', dir];
  const output = await runBounded(READ_POLICY, [join(dir, STATE_DIR), ...command], POLICY_WAIT_MS);

  return output?.toString() ??
    refuse(`the policy of ${dir} cannot be read, and may name the same keys, so nothing was `
      + 'changed: see "scoutfs doctor", or unmount that volume');
}

/** The policy of another volume, as far as this host can read it. */
async function policiesOf(dir: string, entry: FstabEntry | undefined): Promise<string[]> {
  const texts = [isMountedAt(dir) ? await storedPolicyOf(dir) : '',
    readSafe(policyPathOf({ configDir: configDirOf(dir) }))];
  if (texts.some((text) => text !== '')) return texts;

  // A volume that has moved to another mount point still has its files beside its cluster key.
  const key = keyFileOf(optionOf(entry, 'cluster_key'));
  const path = key === null ? null : policyPathOf({ configDir: dirname(key) });
  return path === null ? [] : [path, readSafe(path)];
}

/** Only in /etc, because other paths can lead to storage that hangs. */
function linkTargetsIn(text: string): string[] {
  return [...text.matchAll(/\/etc\/[^\s'",\]}]+/g)].map(([path]) => path).filter(fs.existsSync)
    .map(realPath);
}

/** The configuration of all else on this host. Any path in it counts as used. */
export async function otherConfiguration(s: Setup): Promise<string> {
  const fstab = parseFstab(readSafe(FSTAB)).filter((e) => e.dir !== s.dir);
  const texts = [readSafe(FENCED_CONFIG_DEFAULT), readSafe(dropInOf(DOCTOR_SERVICE)),
    ...fstab.flatMap((e) => [e.source, ...e.options])];

  for (const dir of otherVolumeDirs(s)) {
    const policies = await policiesOf(dir, fstab.find((e) => e.dir === dir));
    // The comment of a policy that came from a kit can name the original's file.
    texts.push(...policies.map((text) => text.replace(/^\s*#.*/gm, '')));
  }
  return [...texts, ...texts.flatMap(linkTargetsIn)].join('\n');
}

/** A subdirectory can be a target. The mount point /tape shares its directory with tape targets. */
function filesIn(dir: string): string[] {
  const isOfTape = (name: string): boolean =>
    dir === TAPE_CONFIG_DIR && name.endsWith('.yaml') && name !== POLICY_NAME;

  return namesSafe(dir).filter((name) => !isOfTape(name)).map((name) => join(dir, name))
    .filter((path) => !fs.lstatSync(path).isDirectory());
}

/** The command that restores a volume also copies this record, which then needs no second place. */
function isCopiedRecord(s: Setup, path: string): boolean {
  return basename(path) === FSTAB_RECORD &&
    keptPaths(s).dirs.some((dir) => readSafe(join(dir, FSTAB_RECORD)) === readSafe(path));
}

/**
 * @param used text that names the files which must stay
 * @param isDue an earlier step will add a file to the staging directory
 */
export function configSteps(s: Setup, configDir: string, used: string, isDue = false): Step[] {
  const staging = stagingDirOf(configDir);
  const files = filesIn(configDir);
  const staying = files.filter((path) => used.includes(path));
  // A repeated run finds the keys in other directories through the policy.
  const moving = files.filter((path) => !staying.includes(path))
    .sort((a, b) => Number(a.endsWith(POLICY_NAME)) - Number(b.endsWith(POLICY_NAME)));
  if (staying.length > 0) s.notes.push(`Still in use, and not moved: ${staying.join(', ')}`);
  if (moving.length === 0 && !isPresent(staging) && !isDue) return [];

  const kept = unusedPath(configDir + suffixOf(s));
  return [{ name: 'set_aside', isDone: false,
    text: [`Move the keys and the configuration to ${kept}`, ...moving].join('\n'),
    run: () => {
      for (const path of moving) {
        if (isCopiedRecord(s, path)) fs.unlinkSync(path);
        else setAside(configDir, path);
      }
      removeIfEmpty(configDir);
      if (isPresent(staging)) move(staging, kept);
    } }];
}

export function kitSteps(s: Setup): Step[] {
  const path = defaultKitPathOf(s);
  if (!isPresent(path)) return [];

  const kept = unusedPath(path.replace(/\.kit$/, suffixOf(s)), '.kit');
  return [{ name: 'set_aside_kit', text: `Rename the recovery kit ${path} to ${kept}`,
    isDone: false, run: () => { move(path, kept); } }];
}

/** What this run and earlier ones have set aside, oldest first. */
export function keptPaths(s: Setup): { dirs: string[]; kits: string[] } {
  const beside = (stem: string): string[] => namesSafe(dirname(stem)).sort()
    .filter((name) => name.startsWith(`${basename(stem)}.removed-`))
    .map((name) => join(dirname(stem), name));

  return { dirs: beside(s.configDir), kits: beside(defaultKitPathOf(s).replace(/\.kit$/, '')) };
}
