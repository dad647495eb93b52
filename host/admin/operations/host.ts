/**
 * What the operations in this directory get from their caller: a volume, and the effects of the
 * host that has mounted it. The command line provides the real ones, and tests simulate them.
 *
 * Invariant: an operation returns facts and prints nothing. Warnings, and findings about single
 * files, reach the caller through these effects and its listeners while the operation runs.
 */
import type {
  Effects, PolicyFile, RecoveryEffects, RecoveryOptions, RestoreOptions, TargetSpec, TreeDirectory,
  Volume,
} from '../../archiver.js';
import { Recovery } from '../../archiver.js';
import type { Log } from '../../observe/log.js';
import type { Kit } from '../kit/kit_format.js';

/** A policy file, or the policy of a recovery kit. */
export type PolicyOrKit = PolicyFile & { kit: Kit | null };

export const policyOfKit = (kit: Kit): PolicyOrKit => ({ ...kit, kit });

export interface ArchiveHost {
  volume: Volume;
  /** @param log by default the caller gets the warnings */
  effects(log?: Log): Effects;
  /** @param kit its keys are used in place of the host's, and stay in memory */
  recoveryEffects(kit?: Kit): RecoveryEffects;
  openRoot(): Promise<TreeDirectory>;
  /** Where a restore finds the volume's files. */
  tree(): Pick<RestoreOptions, 'fileSystem'> &
    Pick<NonNullable<RestoreOptions['mount']>, 'path' | 'submounts'>;
  /** @returns warnings, which the caller has received @throws if this host cannot use it safely */
  checkPolicy(file: PolicyFile): Promise<string[]>;
  /** Creates the kit's files that this host lacks. */
  installKit(kit: Kit): void;
  createFolders(targets: readonly TargetSpec[]): void;
}

/** @param effects with the kit's keys */
export function openKitTargets(effects: RecoveryEffects, kit: Kit, options: RecoveryOptions = {}):
Promise<Recovery> {
  return Recovery.open(effects, kit.policy, kit.archiveId, { ...options, revision: kit.revision });
}
