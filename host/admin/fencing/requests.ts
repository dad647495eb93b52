/**
 * Finds the pending fence requests in the control trees of the mounts of this host.
 */
import { join } from 'node:path';
import { readControl } from '../../env/os/control_access.js';
import { controlDirOf, listMounts } from '../../env/os/rundir.js';
import type { FenceRequest } from './jobs.js';

/** The pending requests in a control tree's files. */
export function openRequests(ident: string, dir: string, files: ReadonlyMap<string, string>):
FenceRequest[] {
  const found: FenceRequest[] = [];
  for (const [path, fenced] of files) {
    const name = /^fence\/([0-9a-f]{16})\/fenced$/.exec(path)?.[1];
    if (name === undefined) continue;
    const file = (f: string): string | undefined => files.get(`fence/${name}/${f}`)?.trim();
    const [rid, ipv4Addr] = [file('rid'), file('ipv4_addr')];
    // the request disappeared while it was being read
    if (rid === undefined || ipv4Addr === undefined || file('error') === undefined) continue;
    if (fenced.trim() === '1' || file('error') === '1') continue;
    found.push({ ident, dir: join(dir, 'fence', name), rid, ipv4Addr,
      reason: file('reason') ?? 'unknown' });
  }
  return found;
}

/** All pending requests on this host. Calls `silent` for each unresponsive mount. */
export async function findRequests(silent: (ident: string) => void): Promise<FenceRequest[]> {
  const mounts = listMounts().filter((m) => m.alive);
  const perMount = await Promise.all(mounts.map(async ({ ident }) => {
    const dir = controlDirOf(ident);
    const files = await readControl(dir, ['fence/*/*']);
    if (files === null) silent(ident);
    return files === null ? [] : openRequests(ident, dir, files);
  }));
  return perMount.flat();
}
