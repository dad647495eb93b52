/**
 * `scoutfs recover --discard MOUNT-POINT`: gives up the archived changes that a volume lacks, so
 * that they can expire. It lists their files, and asks the administrator.
 */
import { discardChanges } from '../../admin/operations/takeover.js';
import type { Discarded } from '../../archiver.js';
import { tipText } from '../../archiver.js';
import { pathText } from '../../env/os/path_bytes.js';
import { errnoError } from '../../observe/errors.js';
import { bytesText } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { bytesJson } from '../mounted.js';
import { confirm, isInteractive } from '../questions.js';
import { hostOf } from './host.js';
import { tipsJson } from './recovery.js';
import { amountText, withVolume } from './session.js';

/** The JSON result lists at most this many files. */
const LISTED_FILES_MAX = 10_000;

async function agree(args: Args, io: CommandIo, found: Discarded): Promise<boolean> {
  const { tips } = found;
  io.out(tips.length === 0 ? 'This volume lacks no archived change; there is nothing to discard.'
    : `${amountText(found)}, are only in ${tips.map(tipText).join(' and ')}.`);
  if (tips.length === 0 || args.flag('dry-run')) return false;

  if (!args.flag('yes') && !isInteractive(io)) {
    throw errnoError('EINVAL', `nothing was discarded: add --yes to give up ${amountText(found)}`);
  }
  await confirm(args, io);
  return true;
}

export async function discard(args: Args, io: CommandIo): Promise<number> {
  const listed: object[] = [];
  const onFile = (path: Buffer, bytes: number): void => {
    io.out(`${bytesText(bytes).padStart(10)}  ${pathText(path)}`);
    if (listed.length < LISTED_FILES_MAX) listed.push({ ...bytesJson('path', path), bytes });
  };

  const listeners = { onFile, agree: (found: Discarded) => agree(args, io, found) };
  const { isDiscarded, tips, files, bytes } = await withVolume(args,
    (volume) => discardChanges(hostOf(volume, io), listeners), args.positional(0));

  if (isDiscarded) {
    io.out("Discarded. Those versions are deleted from the targets after the time 'keep'.");
  }
  io.result({ discarded: isDiscarded, tips: tipsJson(tips), files, bytes, listed });
  return 0;
}
