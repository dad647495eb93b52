/**
 * Builds an earlier release from the repository's history, with today's tools and dependencies.
 *
 * To save time the sources are not type-checked, bundled or optimized; none of that changes what a
 * release sends or stores. The result is kept in dist/releases/.
 *
 * Release 0.7.0 cannot serve metrics, because its metrics thread needs the package prom-client.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { build } from 'esbuild';
import { releasesDir, repoDir } from '../lib/shared.js';

/** The last commit of release 0.7.0, the oldest release that a rolling upgrade starts from. */
export const OLDEST_RELEASE = '767b9f73';

/** For tap's `skip`: false when the history has the commit, which a shallow clone may not. */
export function skipWithoutCommit(commit: string): false | string {
  const found = spawnSync('git', ['-C', repoDir, 'cat-file', '-e', `${commit}^{commit}`]);
  return found.status === 0 ? false : `no commit ${commit} in this checkout`;
}

/** @returns the path of the release's `scoutfs` program */
export async function buildRelease(commit: string): Promise<string> {
  const dir = join(releasesDir, commit);
  if (!fs.existsSync(dir)) {
    // Renamed when complete, so that an interrupted build is never used.
    const work = `${dir}.${process.pid}`;
    fs.mkdirSync(work, { recursive: true });
    execFileSync('bash', ['-o', 'pipefail', '-c',
      'git archive "$0" | tar -x -C "$1" --exclude=test --exclude=bench', commit, work],
    { cwd: repoDir });
    execFileSync(process.execPath, [join(repoDir, 'node_modules/assemblyscript/bin/asc.js'),
      'assembly/index.ts', '--target', 'debug', '--outFile', 'build/core.wasm'], { cwd: work });
    await build({ absWorkingDir: work, entryPoints: ['host/**/*.ts'], outdir: 'dist/host',
      target: 'node20', logLevel: 'error' });
    try {
      fs.renameSync(work, dir);
    } catch (e) {
      // Another test may have built the same release meanwhile.
      if (!fs.existsSync(dir)) throw e;
      fs.rmSync(work, { recursive: true });
    }
  }
  return join(dir, 'dist', 'host', 'cli', 'scoutfs.js');
}
