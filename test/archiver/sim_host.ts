/**
 * The host of a simulated volume, on which tests run the product's own operations
 * (`host/admin/operations`). It has every key, and accepts every policy.
 */
import assert from 'node:assert/strict';
import { warningLog } from '../../host/admin/archive/effects.js';
import type { AdoptListeners } from '../../host/admin/operations/adopt.js';
import type { ArchiveHost } from '../../host/admin/operations/host.js';
import { discardChanges } from '../../host/admin/operations/takeover.js';
import type { Effects } from '../../host/archiver.js';
import { memoryScratch } from './catalogue/oracle.js';
import { simFileSystem, simRoot } from './sim_tree.js';
import { SimVolume } from './sim_volume.js';

const ignore = (): void => undefined;

/** @param err gets the lines of standard error */
export function hostOf(effects: Effects & { err?: (line: string) => void },
  err = effects.err ?? ignore): ArchiveHost {
  const { volume } = effects;
  assert(volume instanceof SimVolume);

  return {
    volume,
    effects: (log = warningLog({ err })) => ({ ...effects, log }),
    recoveryEffects: () => ({ ...effects, scratch: memoryScratch, err }),
    openRoot: async () => simRoot(volume),
    tree: () => ({ path: '/', fileSystem: simFileSystem(volume) }),
    checkPolicy: async () => [],
    installKit: ignore,
    createFolders: ignore,
  };
}

/** @param onFile gets each file that an adoption names; `what` is `lost`, a kind or an outcome */
export function listenersOf(onFile: (path: Buffer, what: string) => void = ignore):
AdoptListeners {
  return {
    onLoss: (path) => { onFile(path, 'lost'); },
    onNewer: ({ path, kind }) => { onFile(path, kind); },
    onSuspect: ({ path, outcome }) => { onFile(path, outcome); },
  };
}

/** `recover --discard --yes`, or `--dry-run`. @returns the paths that it has listed */
export async function discardAll(host: ArchiveHost, confirm = true): Promise<string[]> {
  const paths: string[] = [];
  await discardChanges(host, {
    onFile: (path) => paths.push(path.toString()),
    agree: async ({ tips }) => confirm && tips.length > 0,
  });
  return paths.sort();
}
