/**
 * Builds the distribution packages from the compiled checkout, as `npm run package` does.
 */
import type { SpawnSyncReturns } from 'node:child_process';
import { spawnSync } from 'node:child_process';
import { join } from 'node:path';
import { repoDir } from './shared.js';

/** The executable of the newest LTS release of Node. */
export const LTS_NODE = process.env['SCOUTFS_TEST_NODE'];

/** The .deb is not compressed, which saves most of the time. */
export function runPackager(...args: string[]): SpawnSyncReturns<string> {
  return spawnSync(process.execPath, [join(repoDir, 'scripts', 'package.js'), ...args],
    { encoding: 'utf8', env: { ...process.env, DPKG_DEB_COMPRESSOR_TYPE: 'none' } });
}

/** @returns the package's path */
export function buildPackage(out: string, format: 'deb' | 'rpm', ...options: string[]): string {
  const { status, stdout, stderr } = runPackager('--out', out, ...options, format);
  if (status !== 0) throw new Error(stderr);
  return stdout.trim();
}
