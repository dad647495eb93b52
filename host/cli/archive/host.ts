/**
 * The real effects of the operations in `admin/operations`: a mounted volume, and this host.
 */
import { effectsOf } from '../../admin/archive/effects.js';
import { installKit } from '../../admin/archive/kit_file.js';
import { checkPolicyFile, createFolders } from '../../admin/archive/policy_file.js';
import type { ToolIo } from '../../admin/io.js';
import type { ArchiveHost } from '../../admin/operations/host.js';
import type { MountedVolume } from '../../archiver.js';
import { Directory } from '../../archiver.js';
import { Submounts } from '../../env/os/submounts.js';
import { recoveryEffects } from './recovery.js';

export function hostOf(volume: MountedVolume, io: ToolIo): ArchiveHost {
  const { path, self } = volume.root;

  return {
    volume, createFolders,
    effects: (log) => effectsOf(volume, io, log),
    recoveryEffects: (kit) => recoveryEffects(io, kit),
    openRoot: () => Directory.open(self),
    tree: () => ({ path, submounts: Submounts.below(path) }),
    checkPolicy: (file) => checkPolicyFile(file, volume, io),
    installKit: (kit) => { installKit(kit, io); },
  };
}
