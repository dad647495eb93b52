/**
 * `scoutfs setup --from-kit`: installs a kit's keys, and rebuilds the files from its targets.
 *
 * Invariant: a volume that has an archive is not rebuilt again, and no archive is taken over.
 */
import * as fs from 'node:fs';
import { checkAccess, editableCopy, openMountedVolume, readTenure, writeTenure }
  from '../../archiver.js';
import { keepingAlive } from '../../env/keep_alive.js';
import { createFile, replaceFile } from '../../env/os/whole_file.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { printable, shellWord } from '../../util/text.js';
import { installKit, planInstall, readKit } from '../archive/kit_file.js';
import type { Kit } from '../kit/kit_format.js';
import { policyOfKit } from '../operations/host.js';
import { LossReport } from '../operations/loss_report.js';
import { OLD_KIT_FACT, revisionAfterKit } from '../operations/old_policy.js';
import { rebuildVolume } from '../operations/rebuild.js';
import { operate } from '../operations/site.js';
import { accessText, kitTitle, openTipAdvice, rebuildSummary } from '../operations/summaries.js';
import { SAMPLED_CONTAINERS, verifyTargets, withContextAt } from '../operations/verify.js';
import type { Setup, Step } from './plan.js';
import { conflict, openTargets, policyPathOf, rebuildLogOf, refuse, siteOf } from './plan.js';
import { policyDifference } from './policy.js';
import type { ArchivePlan, Stored } from './stored_archive.js';
import { namesOf, storedArchive } from './stored_archive.js';
import type { VolumePlan } from './volume.js';

function checkDrill(s: Setup, { isDrill }: Stored): void {
  if (isDrill === s.args.flag('drill')) return;
  conflict(isDrill
    ? `${s.dir} was rebuilt as a drill, and never archives: for a real recovery, use new devices`
    : `${s.dir} is not a drill, and can write to the targets: use new devices`);
}

async function startAgentWithMount(dir: string): Promise<void> {
  await using volume = await openMountedVolume(dir);
  const tenure = await readTenure(volume);
  if (tenure !== null) await writeTenure(volume, { ...tenure, startsAgent: true });
}

/** The rebuild and the verification of `scoutfs recover`, without its takeover. */
async function rebuild(s: Setup, v: VolumePlan, kit: Kit, kitPath: string): Promise<void> {
  const drill = s.args.flag('drill');
  const report = new LossReport(null, s.io);
  const site = siteOf(s, kit, s.dir, report);
  const saveLog = (): void => {
    replaceFile(rebuildLogOf(s, v.fsid), [...report.lines, ''].join('\n'), { withParents: true });
  };

  const result = await operate(site, (host) => rebuildVolume(host, policyOfKit(kit), { drill }))
    .catch((e: unknown) => {
      const { errno, message } = asScoutfsError(e);
      // These are not options of setup.
      const command = (option: string): string => `"scoutfs archive rebuild -p ${
        shellWord(s.dir)} ${shellWord(kitPath)}${drill ? ` --drill ${option}` : ` ${option}`}"`;
      throw errnoError(errno, message.replace(/--allow-gaps|--old-policy/, command));
    });

  // A later step starts the agent, and the summary names the owner.
  const notes = result.openTips.map(openTipAdvice);
  if (drill) notes.push(printable(result.owner.reason));
  for (const line of [...rebuildSummary(result), ...notes.map((note) => `Note: ${note}.`)]) {
    s.io.out(line);
    report.add('note', line);
  }
  if (result.status !== 0) saveLog();

  // An interrupted drill stays one if it is continued without the option.
  const rebuilt = await storedArchive(s);
  if (rebuilt !== null) checkDrill(s, rebuilt);
  if (!drill) await startAgentWithMount(s.dir);

  // A sample could wait for a cartridge that is not in the library.
  if (kit.policy.targets.some(({ sequential }) => sequential === true)) return;
  if (await withContextAt(site, (ctx) => verifyTargets(site, ctx, SAMPLED_CONTAINERS))) saveLog();
}

/** @param reason applies unless this host lacks the kit's tape configuration */
export function refuseWithoutCatalogue(kit: Kit, kitPath: string, reason: string): never {
  const files = planInstall(kit);
  const tape = kit.files.find(({ kind }, i) => kind === 'tape' && files[i]?.action === 'create');
  if (tape === undefined) refuse(`no target has a readable catalogue: ${reason}`);

  refuse('no target has a readable catalogue: install the tape configuration with "scoutfs '
    + `archive kit --install ${shellWord(kitPath)}", and run "scoutfs tape scan --target ${
      tape.name}" if the tape index is lost`);
}

export function installKitStep(s: Setup, kit: Kit): Step {
  const path = policyPathOf(s);
  const missing = planInstall(kit).filter(({ action }) => action === 'create').map((f) => f.path);
  if (!fs.existsSync(path)) missing.push(path);

  return { name: 'install_kit', isDone: missing.length === 0,
    text: ['Install the keys and the policy of the recovery kit', ...missing].join('\n'),
    run: () => {
      installKit(kit, { ...s.io, out: () => undefined });
      if (!fs.existsSync(path)) createFile(path, editableCopy(kit, s.io.env.random));
    } };
}

async function checkKitReads(s: Setup, kit: Kit, kitPath: string): Promise<void> {
  await using recovery = await openTargets(s, kit, s.io);
  const targets = await checkAccess(recovery);
  recovery.progress.stop();

  const lines = targets.map((access) => accessText(kit, access));
  if (targets.every(({ partMs }) => partMs === null)) {
    refuseWithoutCatalogue(kit, kitPath, lines.join('; '));
  }
  if (!s.args.flag('drill') && revisionAfterKit(recovery, kit) !== null) {
    refuse(`${OLD_KIT_FACT}: use the newest recovery kit, or accept that policy with "scoutfs `
      + `recover --old-policy ${shellWord(kitPath)} ${shellWord(s.dir)}"`);
  }
  for (const line of [kitTitle(kit, recovery.store.archive), ...lines]) s.io.out(line);
}

export function readGivenKit(s: Setup, kitPath: string): Kit {
  if (fs.statSync(kitPath, { throwIfNoEntry: false })?.isFile() !== true) {
    refuse(`${kitPath} is not a regular file: give --from-kit the path of the recovery kit`);
  }
  return readKit(kitPath, s.io);
}

export async function planRebuild(s: Setup, v: VolumePlan, stored: Stored | null, kit: Kit,
  kitPath: string): Promise<ArchivePlan> {
  const isRebuilt = (now: Stored | null): boolean => {
    if (now === null) return false;
    if ((kit.archiveId ?? now.id) !== now.id) {
      conflict(`${s.dir} has another archive than ${kitPath}: use new devices`);
    }
    checkDrill(s, now);
    const difference = policyDifference(now.policyText, kit.text);
    if (difference !== null) {
      s.warn(`${s.dir} is not rebuilt again and keeps its policy, which ${difference}, unlike ${
        kitPath}: to change it, run "scoutfs archive policy -p ${shellWord(s.dir)} POLICY-FILE"`);
    }
    return true;
  };

  const install = installKitStep(s, kit);
  if (v.isNew) await keepingAlive(() => checkKitReads(s, kit, kitPath));

  return {
    beforeVolume: [install],
    afterMount: [{ name: 'rebuild', isDone: isRebuilt(stored),
      text: `Rebuild the files from ${namesOf(kit.policy)}`
        + (s.args.flag('drill') ? ' as a drill' : '')
        + (v.isNew ? '' : ', unless the volume has them'),
      run: async () => {
        if (!isRebuilt(await storedArchive(s))) await rebuild(s, v, kit, kitPath);
      } }],
  };
}
