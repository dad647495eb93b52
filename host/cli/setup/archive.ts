/**
 * The archive of `scoutfs setup`: a new one, one that is rebuilt from a kit, or the volume's own.
 *
 * Invariants
 *   - the targets are tested before any file or device is written, so a mistyped option leaves
 *     nothing that the corrected command would conflict with
 *   - the kit has the recovery identity before a policy file names its recipient
 *   - a stored policy is never changed, and an archive is never taken over
 */
import * as fs from 'node:fs';
import { basename, dirname, resolve } from 'node:path';
import type { Policy, TargetEffects } from '../../archiver.js';
import {
  State, StateFiles, archiveOn, dumpSettingsOf, openMountedVolume, openTarget, readTenure,
  testNewTargets, unless, writeTenure,
} from '../../archiver.js';
import { realTargetIo } from '../../env/archive_io.js';
import { realCodecIo } from '../../env/codec_io.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { shellWord } from '../../util/text.js';
import { installKit, planInstall, readKit, withSpareAdvice, writeKit }
  from '../archive/kit_file.js';
import type { Kit } from '../archive/kit_format.js';
import { createFolders, readPolicyFile } from '../archive/policy_file.js';
import { warningLog } from '../archive/session.js';
import { targetPaths } from '../archive/target_paths.js';
import { isBlockDevice } from './device_names.js';
import type { Setup, Step } from './plan.js';
import { call, checkOutside, createFile, isInside, nearestExisting, refuse } from './plan.js';
import type { WantedPolicy } from './policy.js';
import { generatePolicy, policyDifference, policyPathOf } from './policy.js';
import type { VolumePlan } from './volume.js';

export interface ArchivePlan {
  beforeVolume: Step[];
  afterMount: Step[];
}

interface Stored {
  id: unknown;
  policyText: string;
  hasKit: boolean;
  isDrill: boolean;
}

/** The archive of the mounted volume; null also while a rebuild is incomplete. */
async function storedArchive({ dir }: Setup): Promise<Stored | null> {
  await using volume = await openMountedVolume(dir);
  await using state = await unless(State.open(volume), 'ENOENT');
  const identity = await state?.get('id');
  if (state === null || identity == null) return null;
  await using files = await unless(StateFiles.open(volume), 'ENOENT');
  return (await files?.read())?.rebuilding != null ? null : { id: identity['id'],
    isDrill: (await readTenure(volume))?.isDrill === true,
    policyText: await state.policyText(), hasKit: await state.get('kit') !== null };
}

function targetEffects({ io }: Setup): TargetEffects {
  const { clock, random } = io.env;
  return { clock, random, log: warningLog(io), codec: realCodecIo,
    openTarget: (spec) => openTarget(spec, { clock, random, io: realTargetIo }) };
}

const namesOf = ({ targets }: Policy): string => targets.map(({ name }) => name).join(', ');

async function checkLocations(s: Setup, v: VolumePlan, policy: Policy): Promise<void> {
  for (const { path } of await targetPaths(policy)) checkOutside(s, 'the file', path);
  if (policy.targets.every((spec) => dumpSettingsOf(spec) === null)) {
    s.warn('no target receives metadata dumps, so they stay on this host: give one a key such as '
      + "'dumps: {every: 7d, keep: 2}'");
  }
  for (const spec of policy.targets) {
    if (spec.kind !== 'folder') continue;
    checkOutside(s, 'the target', spec.folder);
    const inside = [s.dir, v.meta, v.data, kitPathOf(s)].find((p) => isInside(p, spec.folder));
    if (inside !== undefined) {
      refuse(`${inside} is inside the target ${spec.folder}: give the target its own directory`);
    }
    const [a, b] = [v.data, spec.folder].map((path) => fs.statSync(nearestExisting(path)).dev);
    if (a === b && !isBlockDevice(v.data)) {
      s.warn(`${spec.folder} is on the same file system as ${v.data}, and would be lost with it`);
    }
  }
}

function kitPathOf(s: Setup): string {
  return resolve(s.args.value('kit') ?? `/root/scoutfs-${basename(s.configDir)}.kit`);
}

/** A kit that the administrator has moved away is written again only on request. */
function kitStep(s: Setup, stored: Stored | null): Step {
  const path = kitPathOf(s);
  checkOutside(s, 'the recovery kit', path);
  if (!fs.existsSync(dirname(path))) refuse(`${dirname(path)} does not exist: change --kit`);
  const isDone = (now: Stored | null): boolean =>
    now?.hasKit === true && (fs.existsSync(path) || !s.args.flag('kit'));
  const note = `Move the recovery kit ${path} to a safe place away from this host. It has the `
    + 'policy and the secret keys that a rebuild needs.';
  if (fs.existsSync(path)) s.notes.push(note);
  return { name: 'kit', text: `Record the archive in the recovery kit ${path}`,
    isDone: isDone(stored),
    run: async () => {
      if (isDone(await storedArchive(s))) return;
      await call(s, 'archive kit', [path], { path: s.dir });
      s.notes.push(note);
    } };
}

function checkStoredPolicy(s: Setup, stored: Stored, wanted: string): void {
  const difference = policyDifference(stored.policyText, wanted);
  if (difference === null) return;
  refuse(`the policy of ${s.dir} ${difference}: keep it with "scoutfs setup ${shellWord(s.dir)}", `
    + `or change it with "scoutfs archive policy -p ${shellWord(s.dir)} FILE"`);
}

/** Reads only. */
async function checkUnclaimed(s: Setup, v: VolumePlan, { testable }: WantedPolicy): Promise<void> {
  for (const spec of testable) {
    if (spec.kind === 'folder' && !fs.existsSync(spec.folder)) {
      if (fs.existsSync(dirname(spec.folder))) continue;
      refuse(`target ${spec.name}: ${dirname(spec.folder)} does not exist: mount its storage`);
    }
    const archive = await archiveOn(targetEffects(s), spec).catch((e: unknown) => {
      if (!s.args.flag('target')) throw e;
      // The administrator has given options, not the keys of a policy.
      const { errno, message } = asScoutfsError(e);
      throw errnoError(errno, message.replace("'ca: FILE' in the target", '--ca FILE'));
    });
    if (archive === null) continue;
    refuse(`target ${spec.name} already holds an archive: give this one its own directory or `
      + `prefix, or ${v.isNew ? 'recover that one with --from-kit'
        : "omit --target and --policy if it is this volume's"}`);
  }
}

async function planNew(s: Setup, v: VolumePlan, stored: Stored | null, wanted: WantedPolicy):
Promise<ArchivePlan> {
  const { file, testable, spare, remark = '' } = wanted;
  const [path, kit] = [policyPathOf(s), kitPathOf(s)];
  if (file.policy.targets.length === 0) refuse('the policy has no targets: add one');
  if (stored !== null) checkStoredPolicy(s, stored, file.text);
  const isWritten = fs.existsSync(path) || stored !== null;
  const difference = isWritten && stored === null
    ? policyDifference(readPolicyFile(path).text, file.text) : null;
  if (difference !== null) {
    refuse(`${path} ${difference}: repeat the earlier options, or move that file away`);
  }
  await checkLocations(s, v, file.policy);
  if (v.isNew || !isWritten) {
    await checkUnclaimed(s, v, wanted);
    if (fs.existsSync(kit) && readKit(kit, s.io).archiveId !== null) {
      refuse(`${kit} is the recovery kit of another archive: move it away, or change --kit`);
    }
  }
  return {
    beforeVolume: [
      { name: 'targets', text: `Test writing to ${namesOf(file.policy)}`,
        isDone: isWritten && !v.isNew,
        run: async () => {
          createFolders(testable);
          await testNewTargets(targetEffects(s), testable);
        } },
      ...wanted.steps,
      { name: 'policy', isDone: isWritten,
        text: `Write the recovery kit ${kit} and the policy ${path}\n${
          file.text.replace(/^#.*\n/gm, '').replace(/age1\w{58}/g, 'age1...')}${remark}`.trimEnd(),
        run: async () => {
          await writeKit(kit, { policy: file, archiveId: null, spare }, s.io);
          createFile(path, file.text);
        } },
    ],
    afterMount: [
      { name: 'init', text: `Create the archive on ${namesOf(file.policy)}`,
        isDone: stored !== null,
        run: async () => {
          const now = await storedArchive(s);
          if (now === null) await call(s, 'archive init', [path], { path: s.dir });
          else checkStoredPolicy(s, now, file.text);
        } },
      kitStep(s, stored),
    ],
  };
}

function checkDrill(s: Setup, { isDrill }: Stored): void {
  if (isDrill === s.args.flag('drill')) return;
  refuse(isDrill ? `${s.dir} was rebuilt as a drill, and never archives: for a real recovery, use `
    + 'new devices' : `${s.dir} is not a drill, and can write to the targets: use new devices`);
}

async function rebuild(s: Setup, kit: Kit, kitPath: string): Promise<void> {
  const drill = s.args.flag('drill');
  const { status, lines } = await call(s, 'archive rebuild', [kitPath], { path: s.dir, drill })
    .catch((e: unknown) => {
      const { errno, message } = asScoutfsError(e);
      // This is not an option of setup.
      const command = `"scoutfs archive rebuild --allow-gaps -p ${shellWord(s.dir)} ${
        shellWord(kitPath)}${drill ? ' --drill' : ''}"`;
      throw errnoError(errno, withSpareAdvice(kit, message.replace('--allow-gaps', () => command)));
    });
  // A later step starts the agent, and the summary names the owner.
  for (const line of lines) if (!/scoutfs archive (run|takeover)/.test(line)) s.io.out(line);
  s.hasProblems = status !== 0;
  // An interrupted drill stays one if it is continued without the option.
  const rebuilt = await storedArchive(s);
  if (rebuilt !== null) checkDrill(s, rebuilt);
  if (drill) return;
  await using volume = await openMountedVolume(s.dir);
  const tenure = await readTenure(volume);
  if (tenure !== null) await writeTenure(volume, { ...tenure, startsAgent: true });
}

async function planRebuild(s: Setup, v: VolumePlan, stored: Stored | null, kitPath: string):
Promise<ArchivePlan> {
  if (fs.statSync(kitPath, { throwIfNoEntry: false })?.isFile() !== true) {
    refuse(`${kitPath} is not a regular file: give --from-kit the path of the recovery kit`);
  }
  const [kit, path] = [readKit(kitPath, s.io), policyPathOf(s)];
  const isRebuilt = (now: Stored | null): boolean => {
    if (now === null) return false;
    if ((kit.archiveId ?? now.id) !== now.id) {
      refuse(`${s.dir} has another archive than ${kitPath}: use new devices`);
    }
    checkDrill(s, now);
    return true;
  };
  await checkLocations(s, v, kit.policy);
  const files = planInstall(kit);
  if (v.isNew) {
    const { result, lines } = await call(s, 'archive kit', [kitPath], { check: true });
    const { targets } = result as { targets: { part_ms: number | null }[] };
    if (targets.every((target) => target.part_ms === null)) {
      const tape = kit.files.find((f, i) => f.kind === 'tape' && files[i]?.action === 'create');
      refuse(`no target has a readable catalogue: ${tape === undefined ? lines.slice(1).join('; ')
        : `install the tape configuration with "scoutfs archive kit --install ${shellWord(kitPath)
        }", and run "scoutfs tape scan --target ${tape.name}" if the tape index is lost`}`);
    }
    for (const line of lines) s.io.out(line);
  }
  const missing = [...files.filter(({ action }) => action === 'create').map((file) => file.path),
    ...fs.existsSync(path) ? [] : [path]];
  return {
    beforeVolume: [{ name: 'install_kit', isDone: missing.length === 0,
      text: ['Install the keys and the policy of the recovery kit', ...missing].join('\n'),
      run: () => {
        installKit(kit, { ...s.io, out: () => undefined });
        if (!fs.existsSync(path)) createFile(path, kit.text);
      } }],
    afterMount: [{ name: 'rebuild', isDone: isRebuilt(stored),
      text: `Rebuild the files from ${namesOf(kit.policy)}`
        + (s.args.flag('drill') ? ' as a drill' : '')
        + (v.isNew ? '' : ', unless the volume has them'),
      run: async () => {
        if (!isRebuilt(await storedArchive(s))) await rebuild(s, kit, kitPath);
      } }],
  };
}

export async function planArchive(s: Setup, v: VolumePlan, isMounted: boolean):
Promise<ArchivePlan> {
  const [kitPath, policyPath] = [s.args.value('from-kit'), s.args.value('policy')];
  const stored = isMounted ? await storedArchive(s) : null;
  if (kitPath !== undefined) return planRebuild(s, v, stored, resolve(kitPath));
  if (s.args.flag('target')) return planNew(s, v, stored, await generatePolicy(s));
  if (policyPath !== undefined) {
    const file = readPolicyFile(policyPath);
    return planNew(s, v, stored, { file, testable: file.policy.targets, steps: [], spare: [] });
  }
  if (v.isNew || (isMounted && stored === null)) {
    refuse('the volume has no archive yet: give --target, --policy or --from-kit');
  }
  return { beforeVolume: [], afterMount: [kitStep(s, stored)] };
}
