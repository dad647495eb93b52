/**
 * Changes the policy of a running site, for `archive policy` and for `setup`.
 *
 * Invariants
 *   - the changes are printed before anything is stored
 *   - the policy is replaced only if it is still the one that was checked and compared
 */
import type { MountedVolume, Policy, PolicyChange, PolicyFile, TargetSpec }
  from '../../archiver.js';
import {
  Context, changeLine, checkPolicyChange, checksumWarnings, hasOldHeader, isOutdated, keepChange,
  keepInForce, newTargets, policyChanges, recordSource, storePolicy, withPolicyLock,
} from '../../archiver.js';
import type { ChangeOptions, KeepChange } from '../../archiver.js';
import { WARNING } from '../../disk/advice.js';
import { errnoError } from '../../observe/errors.js';
import { outdatedKitText } from '../archive/kit_file.js';
import { checkNewFolder, checkNewPolicy, checkPolicyFile, createFolders }
  from '../archive/policy_file.js';
import type { ToolIo } from '../io.js';
import { holdText, keepChangeText } from '../operations/keep_text.js';
import { publishingTargets } from '../operations/no_targets.js';
import { checkEncrypted, plainBucketWarnings } from './plain_targets.js';
import { refuse } from './plan.js';
import { recordNewDirectories } from './shared_targets.js';
import { checkSeparateDisk, storageOf, targetFindings } from './target_checks.js';

export interface PolicyOptions extends ChangeOptions {
  /** The administrator accepts that all copies of a file are on the volume's disk. */
  sameDisk?: boolean;
  /** The administrator accepts that a new target gets plain text. */
  noEncrypt?: boolean;
}

export interface ChangedPolicy {
  changes: PolicyChange[];
  added: TargetSpec[];
  shorterKeep: KeepChange | null;
  /** They have been printed. */
  warnings: string[];
}

/** Why storing the file is refused; null if it is not. */
export async function outdatedText(ctx: Context, { policy, origin }: PolicyFile):
Promise<string | null> {
  if (origin === undefined || !await isOutdated(ctx, policy, origin)) return null;

  const [first] = policyChanges(ctx.policy, policy);
  const example = first === undefined ? '' : ` (${first.text})`;
  return `the file is outdated or another volume's, so it could undo a later change${example}: `
    + "repeat your edit in a new copy from 'scoutfs archive policy', or delete the file's "
    + 'scoutfs-revision line to store it anyway';
}

/** The file of an earlier `setup` asks to be stored, but nothing keeps it current. */
export function warnOfOldFile({ text, origin }: PolicyFile, changes: readonly PolicyChange[],
  io: ToolIo): string[] {
  const isOld = origin === undefined && hasOldHeader(text);
  if (!isOld || !changes.some((change) => change.reducesProtection)) return [];

  const warning = 'this file has no revision and reduces protection, so it may undo a later '
    + "change: check the changes, and from now on edit a copy from 'scoutfs archive policy'";
  io.err(WARNING + warning);
  return [warning];
}

/**
 * Refuses the new locations that `setup` would refuse, and prints its other findings as warnings.
 * Call `checkPolicyFile` first.
 * @param stored the policy that it would replace
 */
export async function checkTargets(volume: MountedVolume, { policy }: PolicyFile,
  stored: Policy | null, io: ToolIo, { sameDisk = false, noEncrypt = false }: PolicyOptions):
Promise<string[]> {
  const present = stored?.targets ?? [];
  // The findings would describe the storage beneath a missing mount.
  for (const spec of policy.targets) {
    if (!present.some(({ name }) => name === spec.name)) checkNewFolder(spec, policy.targets);
  }

  const storage = await storageOf(volume);
  const findings = targetFindings(policy.targets, present, storage);
  for (const { text, kind } of findings) if (kind === 'newFault') refuse(text);
  if (!sameDisk && storage.devices !== null) checkSeparateDisk(policy, stored, storage.devices);
  if (!noEncrypt) checkEncrypted(policy.targets, present);

  const warnings = findings.map(({ text }) => text);
  if (!noEncrypt) warnings.push(...plainBucketWarnings(policy.targets, present));
  for (const text of warnings) io.err(WARNING + text);
  return warnings;
}

export function printChanges(ctx: Context, { policy }: PolicyFile, io: ToolIo): PolicyChange[] {
  const changes = policyChanges(ctx.policy, policy);
  for (const change of changes) {
    const line = changeLine(change);
    io.out(change.reducesProtection ? io.style('yellow', line) : line);
  }
  return changes;
}

async function notesAfterChange(ctx: Context, volume: MountedVolume, file: PolicyFile,
  shorterKeep: KeepChange | null): Promise<string[]> {
  await using next = await Context.open(ctx.effects);
  const { hold } = await keepInForce(next);

  return [shorterKeep && keepChangeText(shorterKeep, ctx.now()), hold && holdText(hold),
    ...await checksumWarnings(ctx.effects, file.policy),
    await outdatedKitText(next, volume.root.path)].filter((note) => note !== null);
}

/**
 * Checks a policy, prints what it changes, and stores it.
 * @param file needs no `origin` if it was made from `ctx.policyText`
 * @throws EBUSY if the file is outdated, or the policy has changed since `ctx` was opened
 */
export async function changePolicy(ctx: Context, volume: MountedVolume, file: PolicyFile,
  io: ToolIo, o: PolicyOptions = {}): Promise<ChangedPolicy> {
  const { policy, text, origin } = file;
  const outdated = await outdatedText(ctx, file);
  if (outdated !== null) throw errnoError('EBUSY', outdated);

  await checkNewPolicy(file, ctx.policy, volume);
  const warnings = await checkPolicyFile(file, volume, io);
  warnings.push(...await checkTargets(volume, file, ctx.policy, io, o));
  const added = await newTargets(ctx, policy);
  const { permit, warnings: notes } = await checkPolicyChange(ctx, text, added, o);
  const shorterKeep = await keepChange(ctx, policy.keepMs);

  const changes = printChanges(ctx, file, io);
  warnings.push(...warnOfOldFile(file, changes, io));

  await withPolicyLock(ctx, async () => {
    await ctx.state.checkPermit(permit);
    createFolders(added, policy.targets);
    await publishingTargets(volume, policy.targets,
      () => storePolicy(ctx, permit, added, o));
    if (origin !== undefined) await recordSource(ctx.state, policy, origin);
    await recordNewDirectories(ctx, policy);
  });
  await volume.sync();

  notes.push(...await notesAfterChange(ctx, volume, file, shorterKeep));
  for (const note of notes) ctx.log.warn(note);
  return { changes, added, shorterKeep, warnings: [...warnings, ...notes] };
}
