/**
 * `scoutfs archive init POLICY`: the options and the output of `admin/operations/init.ts`.
 */
import { NO_LIFECYCLE_RULES, checkNewPolicy, locationOptionsOf, readPolicyFile }
  from '../../admin/archive/policy_file.js';
import { initVolume } from '../../admin/operations/init.js';
import { NO_ENCRYPT } from '../../admin/setup/plain_targets.js';
import { checkTargets } from '../../admin/setup/policy_change.js';
import { SAME_DISK } from '../../admin/setup/target_checks.js';
import { startAgentUnit } from './agent_unit.js';
import { hostOf } from './host.js';
import { archiveCommand, openVolume } from './session.js';

export const initCommand = archiveCommand({
  name: 'init',
  args: ['POLICY-FILE'],
  description: 'Test the targets of a policy and store it in the volume',
  options: [NO_LIFECYCLE_RULES, SAME_DISK, NO_ENCRYPT],
  printsAdvice: true,
  run: async (args, io) => {
    const file = readPolicyFile(args.positional(0));
    await using volume = await openVolume(args);
    await checkNewPolicy(file, null, volume);
    const host = hostOf(volume, io);
    const o = { sameDisk: args.flag(SAME_DISK.long), noEncrypt: args.flag(NO_ENCRYPT.long) };
    const checkPolicy = async (): Promise<string[]> => [...await host.checkPolicy(file),
      ...await checkTargets(volume, file, null, io, o)];
    const { archiveId: id, warnings } =
      await initVolume({ ...host, checkPolicy }, file, locationOptionsOf(args));

    const targets = file.policy.targets.map((target) => target.name);
    io.out(targets.length === 0 ? 'Stored the policy. It has no targets, so nothing is archived.'
      : `Created archive ${id} on ${targets.join(', ')}.`);
    io.out(await startAgentUnit(volume.ident) ?? `Run 'scoutfs archive run' beside each mount to ${
      targets.length === 0 ? 'count quota usage' : 'copy, release and stage files'}.`);
    io.result({ id, targets, warnings });
    return 0;
  },
});
