/**
 * Checks for `scoutfs setup` that each directory target is the storage that the cluster
 * uses. A copy has the same contents, but no other host could read what this one archives there.
 *
 * The first host joins while no agent runs, so nothing could reply to a probe. The join file
 * therefore has the ctime of each target's marker. No copy of files can preserve a ctime, and
 * network file systems report the server's. The marker is written once, so caches are harmless.
 *
 * A cloned disk does preserve it. That is detected only if both directories are on local disks.
 *
 * A later target reaches the other hosts without a join file, so the volume records its ctime.
 */
import { join } from 'node:path';
import type { Context, Policy } from '../../archiver.js';
import { MARKER_KEY, STATE } from '../../archiver.js';
import { readSafe } from '../../env/os/proc.js';
import { runBounded } from '../../env/os/run_with_timeout.js';
import { isOnLocalDisk } from './cluster_storage.js';
import { refuse } from './plan.js';

/** Some network file systems round timestamps to seconds. */
const CTIME_TOLERANCE_MS = 2000;
const STAT_WAIT_MS = 30_000;

/** A directory target as one host sees it. */
export interface DirectoryIdentity {
  name: string;
  folder: string;
  markerCtimeMs: number;
  /** The boot ID of the host, if the directory is on its local disk. */
  localTo: string | null;
}

/**
 * A child process reads it, because a dead NFS server would hold a thread of this one indefinitely.
 * Unlike stat(2), open(2) makes an NFS client revalidate its cached attributes.
 */
async function ctimeMsOf(path: string): Promise<number | null> {
  const out = await runBounded('LC_ALL=C stat -c %.3Z - <"$1"', [path], STAT_WAIT_MS);
  return out === null ? null : Math.round(Number(out.toString()) * 1000);
}

/** @param earlier stands in for the targets that are down; without an entry, they are left out */
export async function identifyDirectories({ targets }: Pick<Policy, 'targets'>,
  earlier: readonly DirectoryIdentity[] = []): Promise<DirectoryIdentity[]> {
  const directories = targets.filter((spec) => spec.kind === 'folder');
  const identities = await Promise.all(directories.map(async ({ name, folder }) => {
    const markerCtimeMs = await ctimeMsOf(join(folder, MARKER_KEY));
    if (markerCtimeMs === null) {
      return earlier.filter((each) => each.name === name && each.folder === folder);
    }

    const localTo =
      isOnLocalDisk(folder) ? readSafe('/proc/sys/kernel/random/boot_id').trim() : null;
    return [{ name, folder, markerCtimeMs, localTo }];
  }));
  return identities.flat();
}

function whyCopy(own: DirectoryIdentity,
  member: Pick<DirectoryIdentity, 'markerCtimeMs' | 'localTo'>): string | null {
  if (Math.abs(own.markerCtimeMs - member.markerCtimeMs) >= CTIME_TOLERANCE_MS) {
    return `${MARKER_KEY} has a different ctime`;
  }

  const areBothLocal = own.localTo !== null && member.localTo !== null;
  return areBothLocal && own.localTo !== member.localTo ? 'each is on a local disk' : null;
}

/**
 * @param expected from the join file
 * @param renewal how to get a new join file
 * @throws also with --force, which only accepts a target that this host cannot reach
 */
export async function checkSharedDirectories(policy: Policy, expected: readonly DirectoryIdentity[],
  renewal: string): Promise<void> {
  for (const own of await identifyDirectories(policy)) {
    const { name, folder } = own;
    const member = expected.find((each) => each.name === name);
    if (member === undefined) {
      refuse(`target ${name}: ${folder} may be a copy, because the member could not read the `
        + `target when it wrote the join file: ${renewal}`);
    }

    const cause = whyCopy(own, member);
    if (cause === null) continue;
    refuse(`target ${name}: ${folder} is a copy of the cluster's directory (${cause}): mount the `
      + `same shared storage there on every host, or if you have done that, ${renewal}`);
  }
}

const foldersOf = ({ targets }: Policy): string[] =>
  targets.flatMap((spec) => (spec.kind === 'folder' ? spec.folder : []));

/** @param next has just replaced the policy of `ctx` */
export async function recordNewDirectories({ policy, state }: Context, next: Policy):
Promise<void> {
  const known = foldersOf(policy);
  const targets = next.targets
    .filter((spec) => spec.kind === 'folder' && !known.includes(spec.folder));
  if (targets.length === 0) return;

  const kept = (await state.get(STATE.directories))?.markers
    .filter(([folder]) => known.includes(folder)) ?? [];
  const added = (await identifyDirectories({ targets }))
    .map(({ folder, markerCtimeMs }): [string, number] => [folder, markerCtimeMs]);
  await state.set(STATE.directories, { markers: [...kept, ...added] });
}

/** @throws if this host has a copy of a directory that `recordNewDirectories` has seen */
export async function checkRecordedDirectories({ state }: Context, policy: Policy): Promise<void> {
  const recorded = new Map((await state.get(STATE.directories))?.markers);

  for (const own of await identifyDirectories(policy)) {
    const markerCtimeMs = recorded.get(own.folder) ?? own.markerCtimeMs;
    const cause = whyCopy(own, { markerCtimeMs, localTo: null });
    if (cause === null) continue;

    refuse(`target ${own.name}: ${own.folder} is a copy of the cluster's directory (${cause}): `
      + 'mount the same shared storage there on every host, or if the shared directory has been '
      + 'migrated or its permissions changed, omit this --target');
  }
}
