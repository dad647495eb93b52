/**
 * A path from the root of the volume, as a list that shares its beginning with its parent.
 *
 * Invariant: a path takes constant time and memory, whatever its depth, so that a walk through a
 * deep tree has linear cost.
 */
import { hash } from 'node:crypto';

export interface Path {
  /** Null for the root. */
  parent: Path | null;
  name: Buffer;
  /** The number of names. */
  depth: number;
  /** Equal paths have equal keys. */
  key: string;
}

export const ROOT_PATH: Path = { parent: null, name: Buffer.alloc(0), depth: 0, key: '' };

export function pathBelow(parent: Path, name: Buffer): Path {
  const key = hash('sha256', `${parent.key}/${name.toString('hex')}`, 'base64');
  return { parent, name, depth: parent.depth + 1, key };
}

/** The paths of the directories above it, from its parent towards the root. */
export function pathsAbove({ parent }: Path): Path[] {
  const above: Path[] = [];
  for (let path = parent; path !== null; path = path.parent) above.push(path);
  return above;
}

export function namesOfPath(path: Path): Buffer[] {
  return [path, ...pathsAbove(path)].slice(0, path.depth).map(({ name }) => name).reverse();
}

export function distinctPaths(paths: readonly Path[]): Path[] {
  return [...new Map(paths.map((path) => [path.key, path])).values()];
}
