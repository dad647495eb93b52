/**
 * What users know about their files: which versions they wrote, which of those were reported as
 * archived, and which they replaced or deleted.
 *
 * A version has a name such as `db.2`, and its bytes repeat that name. All versions have the same
 * size, so that only a checksum can tell them apart.
 */
const FILE_BYTES = 96;

/** In place of a version, for bytes that no user wrote. */
export const GARBAGE = '(garbage)';
/** In place of a version, for an offline file that cannot be staged. */
export const UNREADABLE = '(unreadable)';

/** The version that each path shows. */
export type Tree = ReadonlyMap<string, string>;

export interface Deletion {
  readonly path: string;
  /** The volume's files, and the mode of the file's directory, just before the deletion. */
  readonly tree: Tree;
  readonly directoryMode: number;
  /** When the catalogue had the deletion at the latest, or Infinity. */
  readonly cataloguedMs: number;
}

export function bytesOf(version: string): Buffer {
  return Buffer.alloc(FILE_BYTES, `<${version}>`);
}

export function versionIn(bytes: Buffer): string {
  const [, version] = /^<([\w.-]+)>/.exec(bytes.toString('latin1')) ?? [];
  return version !== undefined && bytes.equals(bytesOf(version)) ? version : GARBAGE;
}

export class Versions {
  /** The file of each version. A file is named by its first path. */
  readonly written = new Map<string, string>();
  /** The file of each path that a user has created. */
  readonly paths = new Map<string, string>();
  readonly archived = new Set<string>();
  /** A user has replaced or deleted these, in a volume that had them, or they were discarded. */
  readonly superseded = new Set<string>();
  readonly writtenMs = new Map<string, number>();
  readonly deletions = new Map<string, Deletion>();
  /** The version into which each original was repacked. */
  readonly replacements = new Map<string, string>();
  /** The paths that a recovery of any volume has reported as put back. */
  readonly putBack = new Set<string>();
  /** The targets that were reachable during the purge of each version. */
  readonly purged = new Map<string, readonly string[]>();

  clone(): Versions {
    return Object.assign(new Versions(), {
      written: new Map(this.written),
      paths: new Map(this.paths),
      archived: new Set(this.archived),
      superseded: new Set(this.superseded),
      writtenMs: new Map(this.writtenMs),
      deletions: new Map(this.deletions),
      replacements: new Map(this.replacements),
      putBack: new Set(this.putBack),
      purged: new Map(this.purged),
    });
  }

  /** The versions that must stay recoverable. */
  get protected(): string[] {
    return [...this.archived].filter((version) => !this.superseded.has(version));
  }

  /** @returns the name of a new version of the file at this path */
  add(path: string, nowMs: number): string {
    const file = this.paths.get(path) ?? path;
    const count = [...this.written.values()].filter((each) => each === file).length;
    const version = `${file.replaceAll('/', '-')}.${count + 1}`;

    this.paths.set(path, file);
    this.written.set(version, file);
    this.writtenMs.set(version, nowMs);
    return version;
  }

  /** Whether a user wrote this version to the file at this path. */
  isOwn(path: string, version: string): boolean {
    return this.written.has(version) && this.written.get(version) === this.paths.get(path);
  }

  /** Whether a user's path shows the bytes of another file, or garbage. */
  isWrong(path: string, version: string): boolean {
    return this.paths.has(path) && version !== UNREADABLE && !this.isOwn(path, version);
  }

  /** Whether the tree has the version at a path of its file, or at one that a command chose. */
  isIn(tree: Tree, version: string): boolean {
    return [...tree].some(([path, shown]) => shown === version && !this.isWrong(path, shown));
  }

  pathsOf(version: string): string[] {
    const file = this.written.get(version);
    return [...this.paths.keys()].filter((path) => this.paths.get(path) === file);
  }
}

export function unreadablePaths(tree: Tree): string[] {
  return [...tree].filter(([, version]) => version === UNREADABLE).map(([path]) => path);
}
