/**
 * Cancels the join of a host without a quorum slot that a member cannot fence, because its failure
 * would block the cluster. A join file can be outdated, and only a mount can read the members'
 * records, so this is the first step after the mount.
 *
 * Invariant: a mount that may be in service is never unmounted. `doctor` reports it instead.
 */
import { systemctl } from '../../env/os/systemd.js';
import { FSTAB } from '../../mount/fstab.js';
import { shellWord } from '../../util/text.js';
import { mountUnitOf, retryUnitOf } from '../units.js';
import { isBackgroundSetup } from './cluster_blocked.js';
import { isMountedAt } from './cluster_mount.js';
import { settledRecords } from './cluster_summary.js';
import { addrsText, sourceAddrs } from './members.js';
import { disableInFstab } from './mount.js';
import type { Setup, Step } from './plan.js';
import { conflict } from './plan.js';
import { isSetUp, unitCommand } from './services.js';

async function cancelJoin(s: Setup, cause: string): Promise<never> {
  const { dir } = s;
  const remedy = 'give every member a table with this host\'s line, using "scoutfs setup --fence '
    + `FILE ${shellWord(dir)}", and join again`;

  disableInFstab(dir);
  // This also reloads systemd, so that no service can start the mount again.
  await unitCommand('disable', retryUnitOf(dir));

  // The unmount ends the background setup. Its unit stays enabled, which `doctor` reports.
  if (await isBackgroundSetup(s)) s.io.err(`${cause}, so the join is cancelled: ${remedy}`);
  await systemctl('stop', mountUnitOf(dir)).catch(() => undefined);

  return conflict(isMountedAt(dir)
    ? `${cause}, and ${dir} could NOT be unmounted: unmount it now, ${remedy}`
    : `${cause}, so ${dir} was unmounted and disabled in ${FSTAB}: ${remedy}`);
}

async function checkFenceable(s: Setup, members: readonly number[]): Promise<void> {
  const sources = await sourceAddrs(members);
  const lacking = [...await settledRecords(s, members)]
    .filter(([, { hosts }]) => sources.some((addr) => !hosts.includes(addr)))
    .map(([member]) => member);
  if (lacking.length === 0) return;

  await cancelJoin(s,
    `fencing of this host (${addrsText(sources)}) is not verified on ${addrsText(lacking)}`);
}

/** @param isMounted before this run */
export async function admissionSteps(s: Setup, members: readonly number[], isMounted: boolean):
Promise<Step[]> {
  if (isSetUp(s)) return [];
  // The background setup starts with the mount. Any other run finds one that may have users.
  if (isMounted && !await isBackgroundSetup(s)) return [];

  return [{ name: 'fenceable', isDone: false, run: () => checkFenceable(s, members),
    text: 'Verify that the members can fence this host\n'
      + 'This host stays mounted only if every member can fence it.' }];
}
