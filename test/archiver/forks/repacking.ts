/**
 * Users whose programs write a new file, fsync it, and delete its originals. The policy delays the
 * copies of `*.pack`, so an agent catalogues the deletions while the replacements have no copy.
 *
 *   file               what happens to it                                 a recovery puts it back
 *   lab/run/results    becomes `results.pack`, as with gzip               yes
 *   repo/loose/a, b    become `repo/packs/all.pack`; `loose` is removed   yes
 *   repo/obsolete      deleted and catalogued earlier                     no: time
 *   home/letter        deleted at the same time                           no: place
 *   lab/run/secret     deleted and purged by the step `purge`             no: purged
 *   repo/db/main-wal   deleted, and `main` is overwritten                 only with the old `main`
 *   repo/keys/key      deleted, and `keys` is opened to all               no: exposure
 */
import { S_IFDIR } from '../sim_cluster.js';
import { chmod, isIntact, remove, write } from './users.js';
import type { World } from './world.js';

export const SECRET = 'lab/run/secret';
export const OBSOLETE = 'repo/obsolete';

const DIRECTORIES = ['home', 'lab', 'lab/run', 'repo', 'repo/db', 'repo/loose', 'repo/packs'];

/** The originals of each replacement. */
const PACKS = {
  'lab/run/results.pack': ['lab/run/results'],
  'repo/packs/all.pack': ['repo/loose/a', 'repo/loose/b'],
};
const DATABASE = 'repo/db/main';
const UNRELATED = ['home/letter', `${DATABASE}-wal`, 'repo/keys/key'];
const CHANGED = [DATABASE, ...Object.values(PACKS).flat(), ...UNRELATED];

export async function createDatabase(world: World): Promise<void> {
  for (const path of DIRECTORIES) world.mount.mkdir(path);
  world.mount.create('repo/keys', S_IFDIR | 0o700);

  // The database is older than its log.
  await write(world, DATABASE);
}

export async function writeOriginals(world: World): Promise<void> {
  for (const path of [...CHANGED, SECRET, OBSOLETE]) {
    if (path !== DATABASE) await write(world, path);
  }
}

/** A sequence repacks only once, so that each original has one replacement. */
export function canRepack(world: World): boolean {
  return CHANGED.every((path) => isIntact(world, path)) &&
    !Object.keys(PACKS).some((path) => world.versions.paths.has(path));
}

export async function repack(world: World): Promise<void> {
  const versionAt = (path: string): string => world.volume.tree.get(path) as string;

  // Before the first base of a rebuilt volume, no catalogue part can record the deletions.
  const isRecorded = world.volume.hasBase === true;

  for (const [pack, originals] of Object.entries(PACKS)) {
    await write(world, pack);

    for (const path of originals) {
      if (isRecorded) world.versions.replacements.set(versionAt(path), versionAt(pack));
      remove(world, path);
    }
  }
  world.mount.unlink('repo/loose');

  for (const path of UNRELATED) remove(world, path);
  await write(world, DATABASE);
  chmod(world, 'repo/keys', 0o755);
}
