/**
 * Paths that do not fit the result of INO_PATH, assembled from directory entries.
 *
 * PATH_MAX limits the argument of a system call, not the depth of a tree, so any user can create
 * such a path. As with INO_PATH, no lock is held between components: during renames the result
 * may be a path that never existed as a whole. Spec: ioctl.md 3.
 */
const ROOT_INO = 1n;
const SLASH = Buffer.from('/');
/** Attempts to get past concurrent renames and removals of ancestors. */
const ATTEMPTS_MAX = 10;

/** The entry that links a directory into its parent; null if it has none. */
export type ParentLookup = (dirIno: bigint) => Promise<{ dirIno: bigint; name: Buffer } | null>;

/**
 * The path of a directory with a trailing slash; empty for the root.
 * @returns null for a directory that is not reachable from the root
 */
export async function directoryPrefix(dirIno: bigint, parentOf: ParentLookup):
Promise<Buffer | null> {
  for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
    const parts: Buffer[] = [];
    const seen = new Set<bigint>();
    let ino = dirIno;
    while (ino !== ROOT_INO && !seen.has(ino)) {
      seen.add(ino);
      const entry = await parentOf(ino);
      if (entry === null) break;
      parts.push(SLASH, entry.name);
      ino = entry.dirIno;
    }
    if (ino === ROOT_INO) return Buffer.concat(parts.reverse());
  }
  return null;
}
