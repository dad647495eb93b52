/**
 * Creates an archive: tests the targets, marks them as this archive's, and stores the policy.
 */
import type { LocationOptions, PolicyFile } from '../../archiver.js';
import { checkUninitialized, checksumWarnings, initArchive } from '../../archiver.js';
import type { ArchiveHost } from './host.js';
import { publishingTargets } from './no_targets.js';

export interface Initialized {
  archiveId: string;
  /** The caller has received them. */
  warnings: string[];
}

export async function initVolume(host: ArchiveHost, file: PolicyFile, o: LocationOptions = {}):
Promise<Initialized> {
  const { targets } = file.policy;
  const effects = host.effects();
  await checkUninitialized(effects);
  const warnings = await host.checkPolicy(file);

  host.createFolders(targets);
  const archiveId =
    await publishingTargets(host.volume, targets, () => initArchive(effects, file, o));

  const notes = await checksumWarnings(effects, file.policy);
  for (const note of notes) effects.log.warn(note);
  return { archiveId, warnings: [...warnings, ...notes] };
}
