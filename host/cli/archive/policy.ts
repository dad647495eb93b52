/**
 * `scoutfs archive policy [FILE] [--dry-run]`: shows, changes or tries out the policy. A dry run
 * of a file needs no archive, so a policy can be tried before `init`.
 */
import { effectsOf } from '../../admin/archive/effects.js';
import { outdatedKitText } from '../../admin/archive/kit_file.js';
import { checkPolicyFile, createFolders, readPolicyFile } from '../../admin/archive/policy_file.js';
import { holdText, keepChangeText } from '../../admin/operations/keep_text.js';
import { publishingTargets } from '../../admin/operations/no_targets.js';
import {
  Context, NOT_INITIALIZED, checkPolicyChange, checksumWarnings, dryRun, keepChange, keepInForce,
  newTargets, storePolicy,
} from '../../archiver.js';
import type { MountedVolume, PolicyFile, Rule } from '../../archiver.js';
import { asScoutfsError } from '../../observe/errors.js';
import { bytesText, printable } from '../../util/text.js';
import type { CommandIo } from '../command.js';
import { snakeCase } from '../json_keys.js';
import { amountText, archiveCommand, openVolume, withArchive, withProgress } from './session.js';

function ruleText({ copies, release, ...conditions }: Rule): string {
  const when = Object.entries(conditions).map(([key, value]) =>
    `${key} ${typeof value === 'number' ? bytesText(value) : value.join(', ')}`);
  const what = copies.length === 0 ? 'no copy' : copies.join(', ');
  return printable(`${when.length === 0 ? 'all other files' : when.join('; ')} -> ${what}`
    + (release || copies.length === 0 ? '' : ', never released'));
}

async function showDryRun(volume: MountedVolume, file: PolicyFile, io: CommandIo):
Promise<number> {
  const { policy } = file;
  const warnings = await checkPolicyFile(file, volume, io);
  let inodes = 0;
  const result = await withProgress(io, (progress) => { progress.count('inodes', inodes); },
    () => dryRun(effectsOf(volume, io), policy, (count) => { inodes = count; }));
  for (const [i, amount] of result.rules.entries()) {
    io.out(`rule ${i + 1}: ${amountText(amount)} (${ruleText(policy.rules[i] as Rule)})`);
  }
  for (const [name, amount] of Object.entries(result.targets)) {
    io.out(`target ${name}: would hold ${amountText(amount)}`);
  }
  io.out(`would be copied: ${amountText(result.copy)}`);
  io.out(`would be released now: ${amountText(result.release)}`);
  io.out(`can be released when space is needed: ${amountText(result.releasable)}`);
  if (result.unreadable > 0) io.out(`unreadable inodes: ${result.unreadable}`);
  await using ctx = await Context.open(effectsOf(volume, io)).catch((e: unknown) => {
    if (asScoutfsError(e).code !== NOT_INITIALIZED) throw e;
    return null;
  });
  const shorterKeep = ctx && await keepChange(ctx, policy.keepMs);
  if (ctx !== null && shorterKeep !== null) io.out(keepChangeText(shorterKeep, ctx.now()));
  io.result(snakeCase({ dryRun: true, ...result, shorterKeep, warnings }, ['targets']) as object);
  return 0;
}

async function change(ctx: Context, volume: MountedVolume, file: PolicyFile, confirm: boolean,
  io: CommandIo): Promise<number> {
  const warnings = await checkPolicyFile(file, volume, io);
  const added = await newTargets(ctx, file.policy);
  const { permit, warnings: notes } = await checkPolicyChange(ctx, file.text, added, { confirm });
  const shorterKeep = await keepChange(ctx, file.policy.keepMs);
  createFolders(added, file.policy.targets);
  await publishingTargets(volume, file.policy.targets,
    () => storePolicy(ctx, permit, added, { confirm }));
  await using next = await Context.open(ctx.effects);
  const { hold } = await keepInForce(next);
  if (shorterKeep !== null) notes.push(keepChangeText(shorterKeep, ctx.now()));
  if (hold !== null) notes.push(holdText(hold));
  notes.push(...await checksumWarnings(ctx.effects, file.policy));
  const outdatedKit = await outdatedKitText(next, volume.root.path);
  if (outdatedKit !== null) notes.push(outdatedKit);
  for (const note of notes) ctx.log.warn(note);
  io.out('Stored the policy. Running agents apply it within seconds.');
  io.result({ stored: true, new_targets: added.map((spec) => spec.name),
    shorter_keep: snakeCase(shorterKeep), warnings: [...warnings, ...notes] });
  return 0;
}

export const policyCommand = archiveCommand({
  name: 'policy',
  args: ['[FILE]'],
  description: 'Print the policy, or test the targets of a new one and store it',
  options: [
    { short: 'n', long: 'dry-run',
      description: 'Count files and bytes per rule and what would be released; change nothing' },
    { long: 'confirm',
      description: 'Apply a shorter keep now, and give up history that a target takes with it' },
  ],
  examples: [
    ['Preview a new policy', 'scoutfs archive policy -p /mnt/archive --dry-run policy.yaml'],
  ],
  run: async (args, io) => {
    const [path, confirm] = [args.optional(0), args.flag('confirm')];
    const file = path === undefined ? null : readPolicyFile(path);
    if (file !== null && args.flag('dry-run')) {
      await using volume = await openVolume(args);
      return await showDryRun(volume, file, io);
    }
    return withArchive(args, io, async (ctx, volume) => {
      const stored = { policy: ctx.policy, text: ctx.policyText };
      if (args.flag('dry-run')) return showDryRun(volume, stored, io);
      if (file !== null || confirm) return change(ctx, volume, file ?? stored, confirm, io);
      io.write(ctx.policyText.endsWith('\n') ? ctx.policyText : `${ctx.policyText}\n`);
      io.result({ text: ctx.policyText, policy: snakeCase(ctx.policy) });
      return 0;
    });
  },
});
