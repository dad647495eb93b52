/**
 * `scoutfs recover --discard MOUNT-POINT`: gives up the archived changes that a volume lacks, so
 * that they can expire. The steps are in `archiver/recovery/open_tips.ts`.
 *
 * Invariant: nothing is given up before its files were listed, and the administrator has agreed.
 */
import type { Discarded } from '../../archiver.js';
import { discardTips, tipText } from '../../archiver.js';
import { errnoError } from '../../observe/errors.js';
import { bytesText } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { bytesJson } from '../mounted.js';
import { confirm, isInteractive } from '../setup_session.js';
import { pathText } from './files.js';
import { openRecovery, tipsJson } from './recovery.js';
import { amountText, withArchive } from './session.js';

/** The JSON result lists at most this many files. */
const LISTED_FILES_MAX = 10_000;

async function agree(args: Args, io: CommandIo, found: Discarded): Promise<void> {
  if (args.flag('yes') || isInteractive(io)) return confirm(args, io);
  throw errnoError('EINVAL', `nothing was discarded: add --yes to give up ${amountText(found)}`);
}

export function discard(args: Args, io: CommandIo): Promise<number> {
  return withArchive(args, io, async (ctx) => {
    await using recovery = await openRecovery(args, io, ctx.policy, ctx.archive.id);
    const listed: object[] = [];
    const onFile = (path: Buffer, bytes: number): void => {
      io.out(`${bytesText(bytes).padStart(10)}  ${pathText(path)}`);
      if (listed.length < LISTED_FILES_MAX) listed.push({ ...bytesJson('path', path), bytes });
    };

    const found = await discardTips(ctx, recovery, { confirm: false, onFile });
    recovery.progress.stop();
    const { tips, files, bytes } = found;
    io.out(tips.length === 0 ? 'This volume lacks no archived change; there is nothing to discard.'
      : `${amountText(found)}, are only in ${tips.map(tipText).join(' and ')}.`);

    const discards = tips.length > 0 && !args.flag('dry-run');
    if (discards) {
      await agree(args, io, found);
      await discardTips(ctx, recovery, { confirm: true, onFile: () => undefined });
      recovery.progress.stop();
      io.out("Discarded. Those versions are deleted from the targets after the time 'keep'.");
    }

    io.result({ discarded: discards, tips: tipsJson(tips), files, bytes, listed });
    return 0;
  }, { path: args.positional(0) });
}
