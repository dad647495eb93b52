/**
 * `scoutfs archive init POLICY`: tests the targets, marks them as this archive's, and stores the
 * policy in the volume.
 */
import { effectsOf } from '../../admin/archive/effects.js';
import { checkPolicyFile, createFolders, readPolicyFile } from '../../admin/archive/policy_file.js';
import { checkUninitialized, checksumWarnings, initArchive } from '../../archiver.js';
import { startAgentUnit } from './agent_unit.js';
import { publishingTargets } from './release_guard.js';
import { archiveCommand, openVolume } from './session.js';

export const initCommand = archiveCommand({
  name: 'init',
  args: ['POLICY-FILE'],
  description: 'Test the targets of a policy and store it in the volume',
  printsAdvice: true,
  run: async (args, io) => {
    const file = readPolicyFile(args.positional(0));
    await using volume = await openVolume(args);
    const effects = effectsOf(volume, io);
    await checkUninitialized(effects);
    const warnings = await checkPolicyFile(file, volume, io);
    createFolders(file.policy.targets);
    const targets = file.policy.targets.map((target) => target.name);
    const id = await publishingTargets(volume, targets, () => initArchive(effects, file));
    const notes = await checksumWarnings(effects, file.policy);
    for (const note of notes) effects.log.warn(note);
    io.out(targets.length === 0 ? 'Stored the policy. It has no targets, so nothing is archived.'
      : `Created archive ${id} on ${targets.join(', ')}.`);
    io.out(await startAgentUnit(volume.ident) ?? `Run 'scoutfs archive run' beside each mount to ${
      targets.length === 0 ? 'count quota usage' : 'copy, release and stage files'}.`);
    io.result({ id, targets, warnings: [...warnings, ...notes] });
    return 0;
  },
});
