/**
 * `scoutfs archive takeover`: the options and the output of `admin/operations/takeover.ts`.
 */
import { OLD_POLICY } from '../../admin/operations/old_policy.js';
import { openTipWarning } from '../../admin/operations/summaries.js';
import { takeOverVolume } from '../../admin/operations/takeover.js';
import type { MountedVolume } from '../../archiver.js';
import type { Args, CommandIo } from '../command.js';
import { AdoptOutput } from './adopt_output.js';
import { startAgentUnit } from './agent_unit.js';
import { hostOf } from './host.js';
import { ADOPT_GAPS_OPTION, UNVERIFIED_OPTION, oldPolicyOptions, tipsJson } from './recovery.js';
import { archiveCommand, withVolume } from './session.js';

async function run(args: Args, io: CommandIo, volume: MountedVolume): Promise<number> {
  const options = { force: args.flag('force'), allowGaps: args.flag('allow-gaps'),
    keepsUnverified: args.flag('keep-unverified'), ...oldPolicyOptions(args) };
  const output = new AdoptOutput(io);
  const { status, isChanged, adoption, openTips } =
    await takeOverVolume(hostOf(volume, io), options, output);

  const json = adoption && output.finish(adoption, false);
  const deletion = openTips.length > 0 ? 'All other volumes only read and stage.'
    : "What it does not need is deleted after 'keep', and all other volumes only read and stage.";
  io.out(isChanged ? `This volume now owns the archive. ${deletion}`
    : 'This volume owns its archive.');
  for (const tip of adoption === null ? openTips : []) io.err(openTipWarning(tip));

  const agent = await startAgentUnit(volume.ident);
  if (agent !== null) io.out(agent);
  io.result({ changed: isChanged, adoption: json, open_tips: tipsJson(openTips) });
  return status;
}

export const takeoverCommand = archiveCommand({
  name: 'takeover',
  args: [],
  description: 'Make this volume the owner of its archive, and let it delete what it has inherited',
  options: [
    { short: 'f', long: 'force', description: 'Take the archive although its owner has a lease' },
    ADOPT_GAPS_OPTION,
    UNVERIFIED_OPTION,
    OLD_POLICY,
  ],
  printsAdvice: true,
  run: (args, io) => withVolume(args, (volume) => run(args, io, volume)),
});
