/**
 * Shows the shared image files of a site (cluster_site.ts) as block devices, as a SAN does: each
 * host has its own loop devices, and sees a new size only after its own rescan.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import { open } from 'node:fs/promises';
import { join } from 'node:path';
import type { Site } from './cluster_site.js';
import type { Machine } from './machines.js';

const NAMES = ['scoutfs-meta', 'scoutfs-data'];

export const skipWithoutLuns = (): false | string =>
  spawnSync('losetup', ['-f']).status !== 0 && 'no loop devices';

/** Replaces the host's two images in /dev/mapper with block devices, until it loses power. */
export async function attachLuns(site: Site, m: Machine): Promise<void> {
  for (const name of NAMES) {
    const loop = execFileSync('losetup',
      ['--find', '--show', '--direct-io=on', join(site.dir, 'devices', name)]).toString().trim();
    // An open loop device is detached at its last close, so a killed test leaves none behind.
    const handle = await open(loop);
    site.services.push({ stop: () => handle.close() });
    execFileSync('losetup', ['--detach', loop]);

    await m.run(`chmod 600 ${loop}; mount --bind ${loop} /dev/mapper/${name}`);
  }
}

/** Enlarges both LUNs on the storage. No host notices. */
export function enlargeLuns(site: Site, size: string): void {
  execFileSync('truncate', ['-s', size, ...NAMES], { cwd: join(site.dir, 'devices') });
}

export async function rescanLuns(m: Machine): Promise<void> {
  await m.run(NAMES.map((name) => `losetup --set-capacity /dev/mapper/${name}`).join('\n'));
}
