/**
 * `scoutfs archive policy [FILE] [--dry-run]`: shows, changes or tries out the policy. A dry run
 * of a file needs no archive, so a policy can be tried before `init`.
 */
import { checkPolicyChange, dryRun, newTargets, storePolicy } from '../../archiver.js';
import type { MountedVolume, PolicyFile, Rule } from '../../archiver.js';
import { bytesText, printable } from '../../util/text.js';
import type { CommandIo } from '../command.js';
import { snakeCase } from '../json_keys.js';
import { checkPolicyFile, createFolders, readPolicyFile } from './policy_file.js';
import { publishingTargets } from './release_guard.js';
import {
  amountText, archiveCommand, effectsOf, openVolume, withArchive, withProgress,
} from './session.js';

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
  io.result(snakeCase({ dryRun: true, ...result, warnings }, ['targets']) as object);
  return 0;
}

export const policyCommand = archiveCommand({
  name: 'policy',
  args: ['[FILE]'],
  description: 'Print the policy, or test the targets of a new one and store it',
  options: [{ short: 'n', long: 'dry-run',
    description: 'Count files and bytes per rule and what would be released; change nothing' }],
  run: async (args, io) => {
    const path = args.optional(0);
    const file = path === undefined ? null : readPolicyFile(path);
    if (file !== null && args.flag('dry-run')) {
      await using volume = await openVolume(args);
      return await showDryRun(volume, file, io);
    }
    return withArchive(args, io, async (ctx, volume) => {
      if (args.flag('dry-run')) {
        return showDryRun(volume, { policy: ctx.policy, text: ctx.policyText }, io);
      }
      if (file === null) {
        io.write(ctx.policyText.endsWith('\n') ? ctx.policyText : `${ctx.policyText}\n`);
        io.result({ text: ctx.policyText, policy: snakeCase(ctx.policy) });
        return 0;
      }
      const warnings = await checkPolicyFile(file, volume, io);
      const added = await newTargets(ctx, file.policy);
      const outages = await checkPolicyChange(ctx, file.policy, added);
      createFolders(added);
      await publishingTargets(volume, file.policy.targets,
        () => storePolicy(ctx, file.text, added));
      for (const outage of outages) ctx.log.warn(outage);
      io.out('Stored the policy. Running agents apply it within seconds.');
      io.result({ stored: true, new_targets: added.map((spec) => spec.name),
        warnings: [...warnings, ...outages] });
      return 0;
    });
  },
});
