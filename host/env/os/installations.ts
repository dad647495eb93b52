/**
 * The installations of the .deb and the .rpm: hard-linked copies of the package and its Node, from
 * which all programs run. scripts/package/installations.sh creates and removes them.
 */
import { execFile } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { packageUrl } from '../paths.js';

export const INSTALLATIONS = '/usr/libexec/scoutfs/installations';
/** A symbolic link to the absolute path of the newest one. */
export const CURRENT_INSTALLATION = `${INSTALLATIONS}/current`;
export const INSTALLATIONS_SCRIPT = '/usr/libexec/scoutfs/update-installations';

/** The installation that contains a path; null if none does. */
export function installationOf(path: string): string | null {
  return new RegExp(`^${INSTALLATIONS}/[^/]+`).exec(path)?.[0] ?? null;
}

/** Null for npm and for a checkout. */
export function ownInstallation(): string | null {
  return installationOf(fileURLToPath(packageUrl('')));
}

/** The form of a path that stays valid after an upgrade. */
export function stablePath(path: string): string {
  const dir = installationOf(path);
  return dir === null ? path : CURRENT_INSTALLATION + path.slice(dir.length);
}

/** After a failure, as on a read-only /usr, the next upgrade removes them. */
export function removeUnusedInstallations(): Promise<void> {
  return new Promise((resolve) => {
    if (ownInstallation() === null) resolve();
    else execFile(INSTALLATIONS_SCRIPT, ['prune'], () => { resolve(); });
  });
}
