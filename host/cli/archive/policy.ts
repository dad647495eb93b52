/**
 * `scoutfs archive policy [FILE] [--dry-run]`: shows, changes or tries out the policy. A dry run
 * of a file needs no archive, so a policy can be tried before `init`.
 */
import { effectsOf } from '../../admin/archive/effects.js';
import { NO_LIFECYCLE_RULES, checkNewPolicy, checkPolicyFile, locationOptionsOf, readPolicyFile }
  from '../../admin/archive/policy_file.js';
import { keepChangeText } from '../../admin/operations/keep_text.js';
import { NO_ENCRYPT } from '../../admin/setup/plain_targets.js';
import type { PolicyOptions } from '../../admin/setup/policy_change.js';
import { changePolicy, checkTargets, outdatedText, printChanges, warnOfOldFile }
  from '../../admin/setup/policy_change.js';
import { SAME_DISK } from '../../admin/setup/target_checks.js';
import {
  Context, NOT_INITIALIZED, dryRun, editableCopy, keepChange, ruleText, withoutRevisionLine,
} from '../../archiver.js';
import type { MountedVolume, PolicyFile, Rule } from '../../archiver.js';
import { WARNING } from '../../disk/advice.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { CommandIo } from '../command.js';
import { snakeCase } from '../json_keys.js';
import { amountText, archiveCommand, openVolume, unreleasableTexts, withArchive, withProgress }
  from './session.js';

async function showDryRun(volume: MountedVolume, file: PolicyFile, o: PolicyOptions,
  io: CommandIo): Promise<number> {
  const { policy } = file;
  await using ctx = await Context.open(effectsOf(volume, io)).catch((e: unknown) => {
    if (asScoutfsError(e).code !== NOT_INITIALIZED) throw e;
    return null;
  });
  await checkNewPolicy(file, ctx?.policy ?? null, volume);
  const warnings = await checkPolicyFile(file, volume, io);
  warnings.push(...await checkTargets(volume, file, ctx?.policy ?? null, io, o));
  const changes = ctx === null ? [] : printChanges(ctx, file, io);
  warnings.push(...warnOfOldFile(file, changes, io));

  const outdated = ctx && await outdatedText(ctx, file);
  if (outdated !== null) {
    io.err(WARNING + outdated);
    warnings.push(outdated);
  }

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
  for (const text of unreleasableTexts(result.unreleasable)) io.out(`would stay online: ${text}`);
  if (result.unreadable > 0) io.out(`unreadable inodes: ${result.unreadable}`);
  const shorterKeep = ctx && await keepChange(ctx, policy.keepMs);
  if (ctx !== null && shorterKeep !== null) io.out(keepChangeText(shorterKeep, ctx.now()));
  io.result(snakeCase({ dryRun: true, ...result, changes, shorterKeep, warnings },
    ['targets']) as object);
  return 0;
}

async function change(ctx: Context, volume: MountedVolume, file: PolicyFile, o: PolicyOptions,
  io: CommandIo): Promise<number> {
  const { changes, added, shorterKeep, warnings } =
    await changePolicy(ctx, volume, file, io, o);

  io.out('Stored the policy. Running agents apply it within seconds.');
  io.result({ stored: true, new_targets: added.map((spec) => spec.name),
    changes: snakeCase(changes), shorter_keep: snakeCase(shorterKeep), warnings });
  return 0;
}

export const policyCommand = archiveCommand({
  name: 'policy',
  args: ['[FILE]'],
  description: 'Print the policy, or check an edited copy, show its changes and store it',
  options: [
    { short: 'n', long: 'dry-run',
      description: 'Show the changes, files per rule and what would be released; store nothing' },
    { long: 'confirm',
      description: 'Apply a shorter keep now, and give up history that a target takes with it' },
    NO_LIFECYCLE_RULES,
    SAME_DISK,
    NO_ENCRYPT,
  ],
  examples: [
    ['Print a copy to edit', 'scoutfs archive policy -p /mnt/archive > policy.yaml'],
    ['Preview a new policy', 'scoutfs archive policy -p /mnt/archive --dry-run policy.yaml'],
  ],
  run: async (args, io) => {
    const [path, confirm] = [args.optional(0), args.flag('confirm')];
    const file = path === undefined ? null : readPolicyFile(path);
    const o = { confirm, sameDisk: args.flag(SAME_DISK.long),
      noEncrypt: args.flag(NO_ENCRYPT.long), ...locationOptionsOf(args) };
    if (file !== null && args.flag('dry-run')) {
      await using volume = await openVolume(args);
      return await showDryRun(volume, file, o, io);
    }
    return withArchive(args, io, async (ctx, volume) => {
      const stored = { policy: ctx.policy, text: ctx.policyText };
      if (args.flag('dry-run')) return showDryRun(volume, stored, o, io);
      if (file !== null || confirm) return change(ctx, volume, file ?? stored, o, io);
      io.write(editableCopy(stored, io.env.random));
      io.result({ text: withoutRevisionLine(ctx.policyText), policy: snakeCase(ctx.policy) });
      return 0;
    });
  },
});
