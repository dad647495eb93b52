/**
 * `scoutfs archive takeover`: makes this volume the owner of its archive, with the right to delete.
 * The steps are in `archiver/recovery/takeover.ts`.
 */
import { Directory, keepChange, keepInForce, takeOverArchive } from '../../archiver.js';
import { AdoptOutput } from './adopt_output.js';
import { startAgentUnit } from './agent_unit.js';
import { holdText, keepChangeText } from './keep_text.js';
import { ADOPT_GAPS_OPTION, openRecovery, openTipText, tipsJson } from './recovery.js';
import { archiveCommand, withArchive } from './session.js';

export const takeoverCommand = archiveCommand({
  name: 'takeover',
  args: [],
  description: 'Make this volume the owner of its archive, and let it delete what it has inherited',
  options: [
    { short: 'f', long: 'force', description: 'Take the archive although its owner has a lease' },
    ADOPT_GAPS_OPTION,
  ],
  printsAdvice: true,
  run: (args, io) => withArchive(args, io, async (ctx, volume) => {
    await using recovery = await openRecovery(args, io, ctx.policy, ctx.archive.id);
    await using root = await Directory.open(volume.root.self);
    const output = new AdoptOutput(io, volume, recovery);
    const { isChanged, adopted, openTips } = await takeOverArchive(ctx, recovery,
      { ...output.listeners, root, allowGaps: args.flag('allow-gaps'), force: args.flag('force') });
    recovery.progress.stop();
    const adoption = adopted && output.finish(adopted, false);
    const deletion = openTips.length > 0 ? 'All other volumes only read and stage.'
      : "What it does not need is deleted after 'keep', and all other volumes only read and stage.";
    io.out(isChanged ? `This volume now owns the archive. ${deletion}`
      : 'This volume owns its archive.');
    for (const tip of adopted === null ? openTips : []) recovery.warn(openTipText(tip));
    const [change, { hold }] = [await keepChange(ctx, ctx.policy.keepMs), await keepInForce(ctx)];
    if (change !== null) ctx.log.warn(keepChangeText(change, ctx.now()));
    if (hold !== null) ctx.log.warn(holdText(hold));
    const agent = await startAgentUnit(volume.ident);
    if (agent !== null) io.out(agent);
    io.result({ changed: isChanged, adoption, open_tips: tipsJson(openTips) });
    return adopted?.status ?? 0;
  }),
});
