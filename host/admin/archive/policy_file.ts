/**
 * Reads a policy file, checks it against the volume, and prepares its directory targets.
 */
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import type { LocationOptions, MountedVolume, Policy, PolicyFile, TargetSpec }
  from '../../archiver.js';
import {
  MARKER_KEY, POLICY_BYTES_MAX, State, checkPolicySize, keyFileWarnings, parsePolicy,
  policyWarnings, readOrigin, readPolicy, refuseNewMistakes, unmaintainedLimits,
  withoutRevisionLine,
} from '../../archiver.js';
import { WARNING } from '../../disk/advice.js';
import { readSmallFile, realTargetIo } from '../../env/archive_io.js';
import { realCodecIo } from '../../env/codec_io.js';
import { isBelow, mountOn } from '../../env/os/mount_table.js';
import { readSafe } from '../../env/os/proc.js';
import { decodeSavedText } from '../../env/os/saved_text.js';
import { FSTAB, parseFstab } from '../../mount/fstab.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerrorNr } from '../../observe/strerror.js';
import { counted, printable } from '../../util/text.js';
import type { Args } from '../args.js';
import type { ToolIo } from '../io.js';
import { isKit } from '../kit/kit_format.js';
import { checkFoldersRespond } from './hung_folders.js';
import { targetPaths } from './target_paths.js';
import { fsidAt, possibleMountsOf } from './volume_mounts.js';

/** The option of the commands that can give an archive a new bucket. */
export const NO_LIFECYCLE_RULES = { long: 'no-lifecycle-rules',
  description: 'Accept a new bucket with unreadable lifecycle rules; none may expire objects' };

export function locationOptionsOf(args: Args): LocationOptions {
  return { noLifecycleRules: args.flag(NO_LIFECYCLE_RULES.long) };
}

/** `-` is standard input. @throws with line and column */
export function readPolicyFile(path: string): PolicyFile {
  let bytes: Buffer;
  try {
    bytes = readSmallFile(path === '-' ? '/dev/stdin' : path, POLICY_BYTES_MAX);
  } catch (e) {
    const { errno } = asScoutfsError(e);
    throw errnoError(errno, `cannot read the policy '${printable(path)}': ${strerrorNr(errno)}`);
  }

  checkPolicySize(bytes, printable(path));
  const text = decodeSavedText(bytes);
  if (isKit(text)) {
    throw errnoError('EINVAL', `${printable(path)} is a recovery kit; give a policy file, or `
      + "recover its archive with 'scoutfs archive rebuild -p MOUNT KIT'");
  }

  const origin = readOrigin(text, printable(path));
  const file = readPolicy(bytes, printable(path));
  return origin === null ? file : { ...file, text: withoutRevisionLine(text), origin };
}

async function storedPolicy(volume: MountedVolume): Promise<Policy> {
  await using state = await State.open(volume);
  return parsePolicy(Buffer.from(await state.policyText()), 'the stored policy');
}

/**
 * @returns warnings for those that the stored policy has already, so that it can still be changed
 * @throws when a file that a target needs is inside the volume
 */
async function checkTargetFiles(policy: Policy, volume: MountedVolume, fsid: bigint):
Promise<string[]> {
  const warnings: string[] = [];
  for (const { path, problem } of await targetPaths(policy)) {
    if (await fsidAt(path) !== fsid) continue;
    const stored = await storedPolicy(volume).then(targetPaths, () => []);
    if (!stored.some((each) => each.problem === problem)) throw errnoError('EINVAL', problem);
    warnings.push(problem);
  }
  return warnings;
}

/** @throws when a directory target is inside the volume, or two are the same */
async function checkFolders(policy: Policy, fsid: bigint): Promise<void> {
  const seen = new Map<string, string>();
  for (const spec of policy.targets) {
    if (spec.kind !== 'folder') continue;
    if (await fsidAt(spec.folder) === fsid) {
      throw errnoError('EINVAL', `target ${spec.name}: ${printable(spec.folder)} is inside the `
        + 'volume that it should protect: choose a directory on other storage');
    }
    if (!fs.existsSync(spec.folder)) continue;
    const found = fs.statSync(spec.folder, { bigint: true });
    const same = seen.get(`${found.dev}:${found.ino}`);
    if (same !== undefined) {
      throw errnoError('EINVAL', `targets ${same} and ${spec.name} are the same directory: give `
        + 'each its own');
    }
    seen.set(`${found.dev}:${found.ino}`, spec.name);
  }
}

/**
 * Refuses targets that would not protect the volume, and prints warnings about likely
 * mistakes. It changes nothing.
 * @returns the warnings, for `--json`
 */
export async function checkPolicyFile(file: PolicyFile, volume: MountedVolume, io: ToolIo):
Promise<string[]> {
  const { fsid } = await volume.stat();
  await checkFoldersRespond(file.policy);
  await checkFolders(file.policy, fsid);
  const warnings = [...await checkTargetFiles(file.policy, volume, fsid),
    ...await keyFileWarnings(file.policy, realTargetIo, realCodecIo),
    ...await policyWarnings(file, volume, possibleMountsOf(fsid))];
  const limits = await unmaintainedLimits(volume, file.policy);
  if (limits > 0) {
    warnings.push(`the volume has ${counted(limits, 'quota limit')}, but this policy does not `
      + "count usage, so limits are not enforced correctly: add 'quotas: on'");
  }
  for (const warning of warnings) io.err(WARNING + warning);
  return warnings;
}

/** For a policy that is not part of a recovery. @param stored the one that it would replace */
export async function checkNewPolicy(file: PolicyFile, stored: Policy | null,
  volume: MountedVolume): Promise<void> {
  const { fsid } = await volume.stat();
  await refuseNewMistakes(file, stored, volume, possibleMountsOf(fsid));
}

const hasMarker = (dir: string): boolean => fs.existsSync(join(dir, MARKER_KEY));
const realOf = (path: string): string =>
  (fs.existsSync(path) ? fs.realpathSync(path) : realOf(dirname(path)));

/** The next mount would hide the archive. */
function checkMounted(name: string, folder: string): void {
  const real = realOf(folder);
  const unmounted = parseFstab(readSafe(FSTAB)).find(({ dir }) =>
    dir !== '/' && isBelow(real, dir) && mountOn(dir) === null);
  if (unmounted === undefined) return;

  throw errnoError('EINVAL', `target ${name}: ${printable(unmounted.dir)} is not mounted, although `
    + `${FSTAB} lists it: mount it first`);
}

/**
 * @param all the targets of the same archive
 * @throws if a directory target without a marker is beneath a missing mount, or inside another
 *   archive, whose removal or move would take it along
 */
export function checkNewFolder(spec: TargetSpec, all: readonly TargetSpec[]): void {
  if (spec.kind !== 'folder' || hasMarker(spec.folder)) return;
  checkMounted(spec.name, spec.folder);

  const isOwn = (dir: string): boolean => all.some((each) =>
    each.kind === 'folder' && hasMarker(each.folder) && realOf(each.folder) === dir);
  for (let dir = realOf(spec.folder); dir !== '/'; dir = dirname(dir)) {
    if (!hasMarker(dir) || isOwn(dir)) continue;
    throw errnoError('EINVAL', `target ${spec.name}: ${printable(spec.folder)} is inside the `
      + `archive in ${printable(dir)}: choose a directory outside it`);
  }
}

/** Creates the directories of new targets. A missing parent is more likely a typo or unmounted. */
export function createFolders(specs: readonly TargetSpec[], all = specs): void {
  for (const spec of specs) checkNewFolder(spec, all);
  for (const spec of specs) {
    if (spec.kind !== 'folder' || fs.existsSync(spec.folder)) continue;
    try {
      fs.mkdirSync(spec.folder, 0o700);
    } catch (e) {
      const { errno } = asScoutfsError(e);
      throw errnoError(errno, `target ${spec.name}: cannot create ${printable(spec.folder)}: `
        + `${strerrorNr(errno)}; create it, or mount its storage`);
    }
  }
}
