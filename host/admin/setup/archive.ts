/**
 * The archive of `scoutfs setup`: a new one, one that is rebuilt from a kit, or the volume's own.
 *
 * Invariants
 *   - the targets are tested before a device, key or policy is written, so a mistyped option leaves
 *     nothing that the corrected command would conflict with
 *   - the kit has the recovery identity before a policy file names its recipient
 *   - no key, policy or kit is written for an existing volume before its stored policy is known
 *   - a kit is recommended to the administrator only if it has the id of the volume's archive
 *   - a stored policy is not changed here (see site_change.ts), and an archive is never taken over
 */
import * as fs from 'node:fs';
import { dirname, resolve } from 'node:path';
import type { Policy, PolicyFile, TargetEffects } from '../../archiver.js';
import {
  Context, archiveOn, editableCopy, hasArchivedObjects, openMountedVolume, openTarget,
  checkLifecycle, refuseNewMistakes, testNewTargets,
} from '../../archiver.js';
import { realTargetIo } from '../../env/archive_io.js';
import { realCodecIo } from '../../env/codec_io.js';
import { keepingAlive } from '../../env/keep_alive.js';
import { createFile } from '../../env/os/whole_file.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { shellWord } from '../../util/text.js';
import { effectsOf, warningLog } from '../archive/effects.js';
import { checkFoldersRespond } from '../archive/hung_folders.js';
import { readKit, recipientsIn, saveKit, writeKit } from '../archive/kit_file.js';
import { checkNewFolder, checkNewPolicy, createFolders, locationOptionsOf, readPolicyFile }
  from '../archive/policy_file.js';
import { targetPaths } from '../archive/target_paths.js';
import type { Kit } from '../kit/kit_format.js';
import { initVolume } from '../operations/init.js';
import { planRebuild, readGivenKit } from './from_kit.js';
import { NO_ENCRYPT, checkEncryptedForSetup } from './plain_targets.js';
import type { Setup, Step } from './plan.js';
import { checkOutside, conflict, defaultKitPathOf, futurePath, isInside, policyPathOf, refuse }
  from './plan.js';
import type { WantedPolicy } from './policy.js';
import { differenceFromWanted, generatePolicy, identityPathOf, withOptionAdvice }
  from './policy.js';
import type { ArchivePlan, Stored } from './stored_archive.js';
import { namesOf, storedArchive } from './stored_archive.js';
import { SAME_DISK, checkSeparateDisk, targetFindings } from './target_checks.js';
import type { VolumePlan } from './volume.js';

/** @param givenFiles the contents of key files that are not installed yet, by their paths */
export function targetEffects({ io }: Setup, givenFiles = new Map<string, string>()):
TargetEffects {
  const { clock, random } = io.env;
  return { clock, random, log: warningLog(io), codec: realCodecIo,
    openTarget: (spec) =>
      openTarget(spec, { clock, random, io: { ...realTargetIo, givenFiles } }) };
}

/** @param present the targets that are in use already */
export async function checkLocations(s: Setup, v: VolumePlan, policy: Policy,
  present: Policy['targets']): Promise<void> {
  await checkFoldersRespond(policy);

  for (const { path } of await targetPaths(policy)) checkOutside(s, 'the file', path);
  for (const spec of policy.targets) {
    if (spec.kind !== 'folder') continue;
    checkOutside(s, 'the target', spec.folder);
    const inside = [s.dir, kitPathOf(s)].find((p) => isInside(p, spec.folder));
    if (inside !== undefined) {
      refuse(`${inside} is inside the target ${spec.folder}: give the target its own directory`);
    }

    // The findings would describe the storage beneath a missing mount.
    if (!present.some(({ name }) => name === spec.name)) checkNewFolder(spec, policy.targets);
  }

  const findings = targetFindings(policy.targets, present, { devices: v, isNewVolume: v.isNew,
    isCluster: s.args.flag('members') || v.cluster !== undefined });
  for (const { text, kind } of findings) {
    if (kind !== 'warning') refuse(text);
    s.warn(text);
  }
}

export function kitPathOf(s: Setup): string {
  return resolve(s.args.value('kit') ?? defaultKitPathOf(s));
}

/** The file at the kit's path. @throws unless it is a kit that this archive may use */
export function presentKit(s: Setup, stored: Stored | null): Kit | null {
  const path = kitPathOf(s);
  const stats = fs.statSync(path, { throwIfNoEntry: false });
  if (stats === undefined || (stats.isFile() && stats.size === 0)) return null;
  if (!stats.isFile()) refuse(`${path} is not a regular file: change --kit`);
  // The kit is read several times, and each would repeat the warning about its mode.
  const kit = readKit(path, { ...s.io, err: () => undefined });
  if (kit.archiveId === null || kit.archiveId === stored?.id) return kit;
  return refuse(`${path} is the recovery kit of another archive: move it away, or change --kit`);
}

/**
 * The offline identity is only in the kit that was written with the policy file. Until the volume
 * has recorded a kit, nothing else would notice that a later kit lacks it.
 */
function checkOfflineIdentity(s: Setup, stored: Stored | null, kit: Kit | null): void {
  const path = policyPathOf(s);
  if (stored?.hasKit === true || s.args.flag('policy') || !fs.existsSync(path)) return;
  const known = kit === null ? [] : recipientsIn(kit);
  const lacking = readPolicyFile(path).policy.targets
    .flatMap(({ encrypt }) => (encrypt?.identity === identityPathOf(s) ? encrypt.recipients : []))
    .findLast((recipient) => !known.includes(recipient));
  if (lacking === undefined) return;
  refuse(`${kitPathOf(s)} lacks the identity of ${lacking}, which an earlier setup has created: `
    + `give --kit the kit of that run, or ${stored === null ? `move ${path} away to get a new one`
      : `do without it and run "scoutfs archive kit -p ${shellWord(s.dir)} FILE"`}`);
}

export async function recordArchiveInKit({ dir, io }: Setup, path: string): Promise<void> {
  await using volume = await openMountedVolume(dir);
  await using ctx = await Context.open(effectsOf(volume, io), { mode: 'command' });
  await saveKit(ctx, dir, path, io);
}

/** A kit that the administrator has moved away is written again only on request. */
export function kitStep(s: Setup, stored: Stored | null): Step {
  const path = kitPathOf(s);
  checkOutside(s, 'the recovery kit', path);
  if (!fs.existsSync(dirname(path))) refuse(`${dirname(path)} does not exist: change --kit`);
  const note = `Move the recovery kit ${path} to a safe place away from this host. It has the `
    + 'policy and the secret keys that a rebuild needs.';
  const isDone = (now: Stored | null): boolean => {
    if (now === null) return false;
    const kit = presentKit(s, now);
    checkOfflineIdentity(s, now, kit);
    if (kit === null) return now.hasKit && !s.args.flag('kit');
    if (!now.hasKit || kit.archiveId === null) return false;
    s.notes.push(note);
    return true;
  };
  return { name: 'kit', text: `Record the archive in the recovery kit ${path}`,
    isDone: isDone(stored),
    run: async () => {
      if (isDone(await storedArchive(s))) return;
      await keepingAlive(() => recordArchiveInKit(s, path));
      s.notes.push(note);
    } };
}

function checkStoredPolicy(s: Setup, stored: Stored, wanted: WantedPolicy): void {
  const difference = differenceFromWanted(stored.policyText, wanted);
  if (difference === null) return;
  const dir = shellWord(s.dir);
  // A host without the policy file has probably lost the keys too.
  const keep = fs.existsSync(policyPathOf(s)) ? `"scoutfs setup ${dir}"`
    : `"scoutfs setup --from-kit KIT ${dir}", which also installs its keys`;
  conflict(`the policy of ${s.dir} ${difference}: keep it with ${keep}, `
    + `or change it with "scoutfs archive policy -p ${dir} FILE"`);
}

export function checkDistinct(specs: WantedPolicy['testable']): void {
  const directories = specs.filter((spec) => spec.kind === 'folder');
  for (const { name, folder } of directories) {
    const first = directories.find((each) => futurePath(each.folder) === futurePath(folder));
    if (first?.name !== name) {
      refuse(`targets ${first?.name ?? ''} and ${name} are the same directory: give each its own`);
    }
  }
}

/** Reads only. @param own the volume's archive, whose marker an interrupted run may have left */
export async function checkUnclaimed(s: Setup, v: VolumePlan,
  { testable, givenFiles }: Pick<WantedPolicy, 'testable' | 'givenFiles'>,
  own?: Pick<Stored, 'id'> & Pick<Policy, 'targets'>): Promise<void> {
  const effects = targetEffects(s, givenFiles);
  for (const spec of testable) {
    checkNewFolder(spec, [...testable, ...own?.targets ?? []]);
    if (spec.kind === 'folder' && !fs.existsSync(spec.folder)) {
      if (fs.existsSync(dirname(spec.folder))) continue;
      refuse(`target ${spec.name}: ${dirname(spec.folder)} does not exist: mount its storage`);
    }
    const archive = await archiveOn(effects, spec).catch((e: unknown) => {
      if (!s.args.flag('target')) throw e;
      const { errno, message } = asScoutfsError(e);
      throw errnoError(errno, withOptionAdvice(message));
    });
    if (archive === null) {
      await checkLifecycle(effects, spec, locationOptionsOf(s.args));
      continue;
    }
    if (own !== undefined) {
      if (archive === own.id && !await hasArchivedObjects(effects, spec)) continue;
      if (archive !== own.id) {
        refuse(`target ${spec.name} holds another archive: give it its own directory or prefix`);
      }
      refuse(`target ${spec.name} holds a present or retired target of this archive, without the `
        + 'mark of a retired one: give it its own directory or prefix, or if it is a former '
        + `target, add it with "scoutfs archive policy -p ${shellWord(s.dir)} FILE"`);
    }
    refuse(`target ${spec.name} already holds an archive: give this one its own directory or `
      + `prefix, or ${v.isNew ? 'recover that one with --from-kit'
        : "omit --target and --policy if it is this volume's"}`);
  }
}

/** @param given its revision line is recorded, so that it can be edited and stored again */
async function createArchive(s: Setup, given: PolicyFile): Promise<void> {
  const { dir, host, io } = s;
  const file = { ...readPolicyFile(policyPathOf(s)), origin: given.origin };
  await using volume = await openMountedVolume(dir);
  await initVolume(host.archiveHost(volume, io), file, locationOptionsOf(s.args));
  await host.startAgent(volume.ident);
}

/** The refusals that an existing archive and a recovery do not get. */
async function checkNewArchive(s: Setup, v: VolumePlan, file: PolicyFile): Promise<void> {
  if (!s.args.flag(SAME_DISK.long)) checkSeparateDisk(file.policy, null, v);
  if (!s.args.flag(NO_ENCRYPT.long)) checkEncryptedForSetup(file.policy.targets, []);
  if (v.isNew) {
    await refuseNewMistakes(file, null, null, [{ dir: s.dir, root: '/' }]);
    return;
  }

  await using volume = await openMountedVolume(s.dir);
  await checkNewPolicy(file, null, volume);
}

/** @param isKnown false for a volume that is not mounted, and so may have an archive */
async function planNew(s: Setup, v: VolumePlan, stored: Stored | null, isKnown: boolean,
  wanted: WantedPolicy): Promise<ArchivePlan> {
  const { file, testable, spare, remark = '' } = wanted;
  const [path, kit] = [policyPathOf(s), kitPathOf(s)];
  if (file.policy.targets.length === 0) refuse('the policy has no targets: add one');
  let found = stored;
  const check = async (): Promise<void> => {
    if (found !== null) {
      checkStoredPolicy(s, found, wanted);
      return;
    }
    checkOfflineIdentity(s, null, presentKit(s, null));
    await checkNewArchive(s, v, file);
  };
  if (stored !== null) await check();
  const isWritten = fs.existsSync(path) || stored !== null;
  const difference = isWritten && stored === null
    ? differenceFromWanted(readPolicyFile(path).text, wanted) : null;
  if (difference !== null) {
    refuse(`${path} ${difference}: repeat the earlier options, or move that file away`);
  }
  await checkLocations(s, v, file.policy, v.isNew || !isWritten ? [] : file.policy.targets);
  if (v.isNew || !isWritten) {
    await checkUnclaimed(s, v, wanted);
    checkDistinct(testable);
  }
  if (stored === null && isKnown) await check();
  const ifNew = isKnown ? '' : ', unless the volume has an archive';
  const prepare: Step[] = [
    { name: 'targets', text: `Test writing to ${namesOf(file.policy)}${ifNew}`,
      isDone: isWritten && !v.isNew,
      run: async () => {
        if (found !== null) return;
        createFolders(testable);
        await testNewTargets(targetEffects(s, wanted.givenFiles), testable);
      } },
    ...wanted.steps,
    { name: 'policy', isDone: isWritten,
      text: `Write the recovery kit ${kit} and the policy ${path}${ifNew}\n${
        file.text.replace(/^#.*\n/gm, '').replace(/age1\w{58}/g, 'age1...')}${remark}`.trimEnd(),
      run: async () => {
        if (found !== null) return;
        await writeKit(kit, { policy: file, archiveId: null, spare }, s.io);
        createFile(path, editableCopy(file, s.io.env.random));
      } },
  ];
  const create: Step[] = [
    { name: 'init', text: `Create the archive on ${namesOf(file.policy)}${ifNew}`,
      isDone: stored !== null,
      run: async () => {
        const now = await storedArchive(s);
        if (now === null) await keepingAlive(() => createArchive(s, file));
        else checkStoredPolicy(s, now, wanted);
      } },
    kitStep(s, stored),
  ];
  if (isKnown) return { beforeVolume: prepare, afterMount: create };
  const compare: Step = { name: 'compare', isDone: false,
    text: "Compare the options with the volume's policy, if it has one",
    run: async () => {
      found = await storedArchive(s);
      await check();
    } };
  return { beforeVolume: [], afterMount: [compare, ...prepare, ...create] };
}

/** @param stored null unless the volume is mounted */
export async function planArchive(s: Setup, v: VolumePlan, isMounted: boolean,
  stored: Stored | null): Promise<ArchivePlan> {
  const [kitPath, policyPath] = [s.args.value('from-kit'), s.args.value('policy')];
  if (kitPath !== undefined) {
    const kit = readGivenKit(s, resolve(kitPath));
    await checkLocations(s, v, kit.policy, kit.policy.targets);
    return planRebuild(s, v, stored, kit, resolve(kitPath));
  }

  const isKnown = isMounted || v.isNew;
  if (s.args.flag('target')) return planNew(s, v, stored, isKnown, await generatePolicy(s));
  if (policyPath !== undefined) {
    const file = readPolicyFile(policyPath);
    return planNew(s, v, stored, isKnown,
      { file, testable: file.policy.targets, steps: [], spare: [] });
  }
  if (isKnown && stored === null) {
    refuse('the volume has no archive yet: give --target, --policy or --from-kit');
  }
  return { beforeVolume: [], afterMount: [kitStep(s, stored)] };
}
