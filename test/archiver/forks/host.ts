/** The host of a simulated volume. It has every key, and accepts every policy. */
import { warningLog } from '../../../host/admin/archive/effects.js';
import type { ArchiveHost } from '../../../host/admin/operations/host.js';
import { simFileSystem, simRoot } from '../sim_tree.js';
import type { Effects } from './process.js';

export function hostOf(effects: Effects, err = effects.err): ArchiveHost {
  const { volume } = effects;

  return {
    volume,
    effects: (log = warningLog({ err })) => ({ ...effects, log }),
    recoveryEffects: () => ({ ...effects, err }),
    openRoot: async () => simRoot(volume),
    tree: () => ({ path: '/', fileSystem: simFileSystem(volume) }),
    checkPolicy: async () => [],
    installKit: () => undefined,
    createFolders: () => undefined,
  };
}
