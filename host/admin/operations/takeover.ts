/**
 * Makes a volume the owner of its archive, and gives up the archived changes that it lacks. The
 * steps are in `archiver/recovery/takeover.ts` and `open_tips.ts`.
 *
 * Invariant: nothing is given up before its files were listed, and the caller has agreed.
 */
import type { AdoptOptions, Discarded, PartName } from '../../archiver.js';
import { Context, discardTips, keepChange, keepInForce, takeOverArchive } from '../../archiver.js';
import type { AdoptListeners, Adoption } from './adopt.js';
import { openOwnTargets, withPaths } from './adopt.js';
import { catalogueFacts } from './catalogue_facts.js';
import type { ArchiveHost } from './host.js';
import { holdText, keepChangeText } from './keep_text.js';
import type { OldPolicyOptions } from './old_policy.js';
import { checkVolumePolicy } from './old_policy.js';

export interface TakenOverVolume {
  status: Adoption['status'];
  /** False if the volume had all rights already. */
  isChanged: boolean;
  /** Null if the volume knew everything on the targets. */
  adoption: Adoption | null;
  /** The last parts of the histories that the tree lacks. */
  openTips: PartName[];
  /** With `mayDeferWrites`: why no target has accepted the owner record. Null if one has. */
  writeError: string | null;
}

export interface DiscardListeners {
  onFile: (path: Buffer, bytes: number) => void;
  /** Called after the last file. @returns whether to give the files up */
  agree: (found: Discarded) => Promise<boolean>;
}

async function warnOfShorterKeep(ctx: Context): Promise<void> {
  const change = await keepChange(ctx, ctx.policy.keepMs);
  if (change !== null) ctx.log.warn(keepChangeText(change, ctx.now()));

  const { hold } = await keepInForce(ctx);
  if (hold !== null) ctx.log.warn(holdText(hold));
}

/** @param options `force` takes the archive although its owner has a lease */
export async function takeOverVolume(host: ArchiveHost,
  options: { force: boolean; allowGaps: boolean } & OldPolicyOptions &
    Pick<AdoptOptions, 'mayDeferWrites' | 'keepsUnverified'>,
  listeners: AdoptListeners): Promise<TakenOverVolume> {
  await using ctx = await Context.open(host.effects(), { mode: 'command' });
  await using recovery = await openOwnTargets(host, ctx, options.allowGaps);
  await checkVolumePolicy(recovery, ctx, options);
  await using root = await host.openRoot();

  const { isChanged, adopted, openTips, writeError } =
    await takeOverArchive(ctx, recovery, { ...withPaths(host, listeners), ...options, root });
  recovery.progress.stop();
  await warnOfShorterKeep(ctx);

  const adoption = adopted === null ? null : { ...adopted, ...catalogueFacts(recovery) };
  return { status: adopted?.status ?? 0, isChanged, adoption, openTips, writeError };
}

export async function discardChanges(host: ArchiveHost, { onFile, agree }: DiscardListeners):
Promise<Discarded & { isDiscarded: boolean }> {
  await using ctx = await Context.open(host.effects(), { mode: 'command' });
  await using recovery = await openOwnTargets(host, ctx);

  const found = await discardTips(ctx, recovery, { confirm: false, onFile });
  recovery.progress.stop();

  const isDiscarded = await agree(found);
  if (isDiscarded) await discardTips(ctx, recovery, { confirm: true, onFile: () => undefined });
  return { ...found, isDiscarded };
}
