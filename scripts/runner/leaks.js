/**
 * Collects the file handles that the processes of one test leak (leak_guard.cjs).
 */
import { chmodSync, copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

/** Adds the guard to `env`. @returns a function that cleans up and returns the leaks */
export function watchLeaks(env) {
  const dir = mkdtempSync(join(tmpdir(), 'scoutfs-leaks-'));
  const guard = join(dir, 'leak_guard.cjs');
  const report = join(dir, 'report');
  copyFileSync(join(import.meta.dirname, 'leak_guard.cjs'), guard);
  writeFileSync(report, '');

  // Tests also run commands as other users.
  chmodSync(dir, 0o755);
  chmodSync(guard, 0o644);
  chmodSync(report, 0o666);
  env.NODE_OPTIONS = `${env.NODE_OPTIONS ?? ''} --require ${JSON.stringify(guard)}`.trim();

  return () => {
    const leaks = readFileSync(report, 'utf8').split('\n').filter((line) => line !== '');
    rmSync(dir, { recursive: true });
    return leaks;
  };
}
