/**
 * Builds the distribution packages from the compiled checkout, as `npm run package` does.
 */
import type { SpawnSyncReturns } from 'node:child_process';
import { execFileSync, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { repoDir, tempDir } from './shared.js';

/**
 * Another build of Node if `.ci/run` has installed one, and otherwise the running one. Packages
 * include it, because the running one may have been installed without its licence.
 */
export const OTHER_NODE = process.env['SCOUTFS_TEST_NODE'] || process.execPath;

/** The .deb is not compressed, which saves most of the time. */
export function runPackager(...args: string[]): SpawnSyncReturns<string> {
  return spawnSync(process.execPath, [join(repoDir, 'scripts', 'package.js'), ...args],
    { encoding: 'utf8', env: { ...process.env, DPKG_DEB_COMPRESSOR_TYPE: 'none' } });
}

/** @returns the package's path */
export function buildPackage(out: string, format: 'deb' | 'rpm', ...options: string[]): string {
  const node = options.includes('--system-node') ? [] : ['--node', OTHER_NODE];
  const { status, stdout, stderr } = runPackager('--out', out, ...node, ...options, format);
  if (status !== 0) throw new Error(stderr);
  return stdout.trim();
}

/**
 * Builds the .deb of an earlier release from the history, with today's dependencies. Their lock
 * file selects the modules to package. Release 0.7.0 then lacks prom-client, and serves no metrics.
 */
export function buildReleasePackage(commit: string, out: string): void {
  const { dir, remove } = tempDir('scoutfs-release');
  try {
    fs.symlinkSync(join(repoDir, 'node_modules'), join(dir, 'node_modules'));
    execFileSync('bash', ['-e', '-o', 'pipefail', '-c', `git -C "$1" archive "$2" | tar -x
      cp "$1/package-lock.json" .
      "$0" scripts/build.js product; "$0" scripts/package.js --out "$3" --node "$4" deb`,
    process.execPath, repoDir, commit, out, OTHER_NODE], { cwd: dir, stdio: 'pipe' });
  } finally {
    remove();
  }
}
