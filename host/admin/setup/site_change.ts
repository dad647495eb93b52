/**
 * `scoutfs setup` with `--target` or `--s3-keys`, on a volume that has its archive.
 *
 * Invariants
 *   - a command that names the devices or the members describes the site, and changes no policy:
 *     repeating the first command must not bring back a target that has been retired since
 *   - every step follows from the present state, so the same command finishes an interrupted run,
 *     and completes each other host of a cluster
 */
import * as fs from 'node:fs';
import { isDeepStrictEqual } from 'node:util';
import type { PolicyFile } from '../../archiver.js';
import { readPolicy } from '../../archiver.js';
import { keepingAlive } from '../../env/keep_alive.js';
import { realSystem } from '../../env/os/system_files.js';
import { shellWord } from '../../util/text.js';
import { hostKit, outdatedKitText } from '../archive/kit_file.js';
import { readPolicyFile } from '../archive/policy_file.js';
import { UsageError } from '../args.js';
import { readSetupRecord } from '../health_records.js';
import type { Kit } from '../kit/kit_format.js';
import { kitPathOf, kitStep, planArchive, presentKit, recordArchiveInKit } from './archive.js';
import { planKeyRotation } from './key_rotation.js';
import { planTargets } from './more_targets.js';
import type { Setup, Step } from './plan.js';
import { conflict, policyPathOf, refuse } from './plan.js';
import type { ArchivePlan, Stored } from './stored_archive.js';
import { storedArchive } from './stored_archive.js';
import { withContext } from './summary.js';
import { matchTargets } from './target_match.js';
import type { VolumePlan } from './volume.js';

const FIRST_RUN_OPTIONS = ['meta', 'data', 'images', 'members'];

const firstRunOptions = ({ args }: Setup): string[] =>
  FIRST_RUN_OPTIONS.filter((name) => args.flag(name)).map((name) => `--${name}`);

/** Whether this host has completed the setup of the volume, which need not be mounted. */
const wasSetUp = (s: Setup, v: VolumePlan): boolean => !v.isNew &&
  readSetupRecord(realSystem, s.dir)?.fsid === v.fsid.toString(16) &&
  fs.existsSync(policyPathOf(s));

const policyIn = ({ policyText }: Stored): PolicyFile =>
  readPolicy(Buffer.from(policyText), 'the stored policy');

/** @throws if an option differs from the stored policy, or a target is not in it */
function checkPresent(s: Setup, stored: Stored): void {
  const { added } = matchTargets(s, policyIn(stored).policy);
  if (added.length === 0) return;

  const options = firstRunOptions(s);
  const without = options.length === 0 ? '' : ` without ${options.join(' and ')}`;
  conflict(`the policy of ${s.dir} lacks ${added.map(({ location }) => location).join(', ')}: to `
    + `add that target, run this command again${without}; to keep the policy, run "scoutfs setup ${
      shellWord(s.dir)}"`);
}

function refuseWithoutArchive({ dir }: Setup): never {
  return refuse(`${dir} must be mounted, and have an archive, for this change: run "scoutfs setup ${
    shellWord(dir)}" first`);
}

/** Only the mounted volume has the policy. The host's copy shows whether a change is meant. */
function compareStep(s: Setup, v: VolumePlan): Step {
  if (firstRunOptions(s).length === 0 &&
    matchTargets(s, readPolicyFile(policyPathOf(s)).policy).added.length > 0) {
    refuseWithoutArchive(s);
  }

  return { name: 'compare', isDone: false, text: "Compare the options with the volume's policy",
    run: async () => {
      const stored = await storedArchive(s) ?? refuseWithoutArchive(s);
      checkPresent(s, stored);

      // The key files are compared and installed as on a mounted volume.
      const steps = await planTargets(s, v, stored, policyIn(stored), true);
      for (const step of steps) if (!step.isDone) await step.run();
    } };
}

async function isKitCurrent(s: Setup, kit: Kit, file: PolicyFile): Promise<boolean> {
  const keysIn = ({ files }: Kit): unknown => files.filter(({ kind }) => kind === 'keys');
  const own = await hostKit(file, null).then(keysIn, () => null);

  return isDeepStrictEqual(keysIn(kit), own) &&
    await withContext(s, (ctx) => outdatedKitText(ctx, s.dir)) === null;
}

/** A kit that has been moved away may have the only offline identity, so no new one replaces it. */
async function kitUpdateSteps(s: Setup, stored: Stored, changes: readonly Step[]): Promise<Step[]> {
  const path = kitPathOf(s);
  const kit = presentKit(s, stored);
  if (kit === null && !changes.some(({ name }) => name === 'identity_kit')) {
    if (!s.args.flag('target') && !s.args.flag('kit')) {
      s.notes.push('To put the new keys into your recovery kit, run on one host: scoutfs archive '
        + `kit -p ${shellWord(s.dir)} KIT`);
    }
    return [];
  }

  return [{ name: 'kit_update', text: `Update the recovery kit ${path}`,
    isDone: kit !== null && changes.every(({ isDone }) => isDone) &&
      await isKitCurrent(s, kit, policyIn(stored)),
    run: async () => {
      await keepingAlive(() => recordArchiveInKit(s, path));
      s.notes.push(`The recovery kit ${path} has changed: replace the copies that you keep.`);
    } }];
}

async function planChange(s: Setup, v: VolumePlan, stored: Stored): Promise<Step[]> {
  const file = policyIn(stored);
  const isRepeat = s.args.flag('target') && firstRunOptions(s).length > 0;
  if (isRepeat) checkPresent(s, stored);

  const changes = s.args.flag('target') ? await planTargets(s, v, stored, file, isRepeat)
    : await planKeyRotation(s, v, stored, file.policy);
  return [...changes, kitStep(s, stored),
    ...isRepeat ? [] : await kitUpdateSteps(s, stored, changes)];
}

export async function planArchiveOrChange(s: Setup, v: VolumePlan, isMounted: boolean):
Promise<ArchivePlan> {
  const stored = isMounted ? await storedArchive(s) : null;
  const hasTarget = s.args.flag('target');
  const hasKeys = s.args.flag('s3-keys');
  if (stored !== null && (hasTarget || hasKeys)) {
    return { beforeVolume: [], afterMount: await planChange(s, v, stored) };
  }

  if (hasKeys && !hasTarget) {
    if (v.isNew) throw new UsageError('--s3-keys needs --target on a new volume');
    refuseWithoutArchive(s);
  }
  if (hasTarget && !isMounted && wasSetUp(s, v)) {
    return { beforeVolume: [], afterMount: [compareStep(s, v), kitStep(s, null)] };
  }
  return planArchive(s, v, isMounted, stored);
}
