/**
 * Fills an empty volume from the targets alone. The steps and their invariants are in
 * `archiver/recovery/rebuild.ts`.
 */
import type { Ownership, Rebuilt, RecoveryOptions } from '../../archiver.js';
import { Context, Recovery, checkVolume, rebuild } from '../../archiver.js';
import { silentLog } from '../../observe/log.js';
import { recordKit } from '../archive/kit_file.js';
import type { CatalogueFacts } from './catalogue_facts.js';
import { catalogueFacts } from './catalogue_facts.js';
import type { ArchiveHost, PolicyOrKit } from './host.js';
import type { OldPolicyOptions } from './old_policy.js';
import { checkKitPolicy } from './old_policy.js';

export interface RebuildOptions
  extends OldPolicyOptions, Pick<RecoveryOptions, 'atMs' | 'allowGaps' | 'onlyConsistent'> {
  /** Makes a trial volume, which never writes to a target. */
  drill?: boolean;
}

export interface RebuiltVolume extends Rebuilt, CatalogueFacts {
  owner: Ownership;
  /** About the policy. The caller has received them. */
  warnings: string[];
}

export async function rebuildVolume(host: ArchiveHost, file: PolicyOrKit,
  { drill = false, ...options }: RebuildOptions): Promise<RebuiltVolume> {
  const { policy, text, kit } = file;
  const warnings = await host.checkPolicy(file);
  // Before any target is contacted, which can take long.
  await checkVolume(host.volume);

  // The rebuild uses the installed files, which shows that they also work for the agent.
  if (kit !== null) host.installKit(kit);
  await using recovery = await Recovery.open(host.recoveryEffects(), policy, kit?.archiveId ?? null,
    { ...options, revision: kit?.revision });
  if (kit !== null && !drill) await checkKitPolicy(recovery, kit, options);
  await using top = await host.openRoot();
  const rebuilt = await rebuild(recovery, host.volume, text, top, { drill });
  recovery.progress.stop();

  await using ctx = await Context.open(host.effects(silentLog), { mode: 'probe' });
  if (kit !== null) await recordKit(ctx, kit);

  const owner = await ctx.catalogue.ownership();
  return { ...rebuilt, ...catalogueFacts(recovery), owner, warnings };
}
