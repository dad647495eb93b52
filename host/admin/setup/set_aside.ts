/**
 * Moves the keys, the policy and the recovery kit of a mount point out of the way of a later setup.
 *
 *   /etc/scoutfs/NAME/  ->  NAME.removing/  ->  NAME.removed-TIME/
 *   /root/scoutfs-NAME.kit  ->  scoutfs-NAME.removed-TIME.kit
 *
 * Invariants
 *   - no file is deleted or overwritten, because this host cannot see whether another copy exists
 *   - a file that another volume of this host names stays in place
 *   - NAME.removing exists only while a run is unfinished, and the next run continues with it
 */
import * as fs from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { timeText } from '../../env/clock.js';
import { namesSafe, readSafe } from '../../env/os/proc.js';
import { listMounts } from '../../env/os/rundir.js';
import { syncPath } from '../../env/os/whole_file.js';
import { FSTAB, parseFstab } from '../../mount/fstab.js';
import { asScoutfsError } from '../../observe/errors.js';
import { CONFIG_DIR as TAPE_CONFIG_DIR } from '../../tape/config.js';
import { FENCED_CONFIG_DEFAULT } from '../fencing/config.js';
import { whyBlocked } from './cluster_blocked.js';
import type { Setup, Step } from './plan.js';
import { configDirOf, defaultKitPathOf, policyPathOf } from './plan.js';
import { storedArchive } from './stored_archive.js';
import { DOCTOR_SERVICE, dropInOf } from './wanted_units.js';

const POLICY_NAME = basename(policyPathOf({ configDir: '' }));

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

/** The configuration of all else on this host. Any path in it counts as used. */
export async function otherConfiguration(s: Setup): Promise<string> {
  const texts = [readSafe(FENCED_CONFIG_DEFAULT), readSafe(dropInOf(DOCTOR_SERVICE)),
    ...parseFstab(readSafe(FSTAB)).filter((e) => e.dir !== s.dir)
      .flatMap((e) => [e.source, ...e.options])];

  for (const dir of otherVolumeDirs(s)) {
    const other = { ...s, dir, configDir: configDirOf(dir) };
    const isMounted = listMounts().some((m) => m.alive && m.mountPoint === dir);
    const stored = isMounted && await whyBlocked(other) === null
      ? await storedArchive(other).catch(() => null) : null;
    // The comment of a policy that came from a kit can name the original's file.
    texts.push(...[stored?.policyText ?? '', readSafe(policyPathOf(other))]
      .map((text) => text.replace(/^\s*#.*/gm, '')));
  }
  return texts.join('\n');
}

/** A subdirectory can be a target. The mount point /tape shares its directory with tape targets. */
function filesIn(dir: string): string[] {
  const isOfTape = (name: string): boolean =>
    dir === TAPE_CONFIG_DIR && name.endsWith('.yaml') && name !== POLICY_NAME;

  return namesSafe(dir).filter((name) => !isOfTape(name)).map((name) => join(dir, name))
    .filter((path) => !fs.lstatSync(path).isDirectory());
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
      for (const path of moving) setAside(configDir, path);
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
