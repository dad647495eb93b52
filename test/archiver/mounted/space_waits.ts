/** For tests in which writers on a real mount wait for an agent to free space. */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { openMountedVolume } from '../../../host/archiver/volume/mounted_volume.js';
import { AGENTS_FILE, PROMISE } from '../../../host/observe/archive/space_protocol.js';
import type { ClusterNode } from '../../lib/clustermounts.js';

/** Until the mount has read the promise of an agent, writers also use the reserve. */
export async function promised(node: ClusterNode): Promise<void> {
  await using volume = await openMountedVolume(node.mnt);
  await using file = await volume.openPath(AGENTS_FILE);
  while ((await file?.hiddenXattrNames())?.some((name) => name.startsWith(PROMISE)) !== true) {
    await sleep(100);
  }
  // The mount reads promises during writes, at most once per second.
  await sleep(1100);
  await fs.promises.writeFile(join(node.mnt, 'first'), 'x');
}

export function spaceWaiters(node: ClusterNode): number {
  const pending = fs.readFileSync(node.control('debug/pending'), 'utf8');
  return Number(/^space .*requests (\d+)/m.exec(pending)?.[1] ?? 0);
}
