/**
 * The mount on which `scoutfs recover` works. No user and no service finds it.
 *
 * It enforces neither retention nor quotas: the original volume has allowed the changes that a
 * recovery repeats, but the flags and limits of a dump are those of an earlier time.
 *
 * Invariants
 *   - it is below a directory that only root can enter, and has a cluster key that only root has
 *   - its daemon outlives a killed command, and the next run takes the mount over
 */
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import type { SlotConfig } from '../../disk/quorum_slots.js';
import { mountOn } from '../../env/os/mount_table.js';
import { daemonRuns, isUnrestrictedMount, listMounts, makePublicDir, mountAt, runRoot }
  from '../../env/os/rundir.js';
import { removeFile } from '../../env/os/whole_file.js';
import { joinElement } from '../../mount/options.js';
import { useKeyFile } from '../cluster_key_file.js';
import type { Devices, Setup } from '../setup/plan.js';
import { refuse, waitUntil } from '../setup/plan.js';

const SETTLE_MS = 120_000;
const POLL_MS = 100;

const privateRoot = (): string => join(runRoot(), '.recover');

/** @param name identifies the recovery on this host */
export const privateMountOf = (name: string): string => join(privateRoot(), name, 'mnt');

export const isPrivateMount = (dir: string): boolean => dir.startsWith(`${privateRoot()}/`);

/** The daemon of a killed command can still be mounting or unmounting. */
export async function waitUntilSettled({ io: { env: { clock } } }: Setup, mount: string):
Promise<void> {
  const endMs = clock.monotonicMs() + SETTLE_MS;
  for (;;) {
    const daemon = listMounts().find((m) => m.alive && m.mountPoint === mount);
    if (daemon === undefined || (daemon.connection !== null && mountOn(mount) !== null)) return;

    if (clock.monotonicMs() > endMs) {
      refuse(`process ${daemon.pid} is still mounting or unmounting ${mount}: wait until it has `
        + 'finished, or kill it');
    }
    await clock.sleep(POLL_MS);
  }
}

export async function unmountPrivately(s: Setup, mount: string): Promise<void> {
  await waitUntilSettled(s, mount);
  const daemon = mountAt(mount);
  if (mountOn(mount) !== null) await s.host.unmount(mount);

  // Not recursively, so that no mistake can reach the files of a volume.
  removeFile(join(dirname(mount), 'cluster.key'));
  for (const dir of [mount, dirname(mount)]) if (fs.existsSync(dir)) fs.rmdirSync(dir);

  // A private mount namespace keeps its copy of the mount until the mount point is removed.
  if (daemon === undefined || await waitUntil(s, SETTLE_MS, () => !daemonRuns(daemon))) return;
  refuse(`process ${daemon.pid} still serves ${mount} after its unmount: end the processes and `
    + 'containers that use it');
}

/** @param slot null for a `norecovery` mount, which writes nothing */
export async function mountPrivately(s: Setup, mount: string, d: Devices, slot: SlotConfig | null):
Promise<void> {
  await waitUntilSettled(s, mount);
  const left = mountAt(mount);
  // The mount that an earlier release has left is restricted.
  const isUsable = left?.connection != null && isUnrestrictedMount(left);
  if (isUsable && mountOn(mount)?.flags.includes('rw') === true) return;
  await unmountPrivately(s, mount);

  makePublicDir(runRoot());
  fs.mkdirSync(mount, { recursive: true, mode: 0o700 });

  const options = [joinElement('metadev_path', d.meta)];
  if (slot === null) {
    options.push('norecovery');
  } else {
    const key = join(dirname(mount), 'cluster.key');
    await useKeyFile(key, 'create', s.io.env.random);
    options.push(`quorum_slot_nr=${slot.nr}`, joinElement('cluster_key', key));
  }
  await s.host.mount(d.data, mount, options, { isUnrestricted: true });
}
