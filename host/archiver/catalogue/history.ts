/**
 * Finds the last part at which a path could be restored, for a file that was deleted or was
 * overwritten with contents that have no copy yet.
 *
 * It reads all parts once, oldest first, and keeps only the inodes that have a name which occurs in
 * the path. The result is a hint: the caller loads a snapshot of that part and checks again.
 */
import type { Inode, Link } from './line.js';
import { ROOT_INO, decodeLine, inoOfLine, typeOf } from './line.js';
import type { Part } from './part.js';
import type { PartStore } from './part_store.js';
import { currentRecord, hasData } from './records.js';

/** Whether an inode can be created again. */
export function isRestorable(inode: Inode): boolean {
  return typeOf(inode) !== 'file' || !hasData(inode) || currentRecord(inode) !== null;
}

const placeOf = ({ dir, name }: Link): string => `${dir}/${name.toString('latin1')}`;

class PathTracker {
  private readonly byPlace = new Map<string, { ino: number; isRestorable: boolean }>();
  private readonly placesOf = new Map<number, string[]>();

  constructor(private readonly path: readonly Buffer[]) {}

  get isRestorable(): boolean {
    let at: { ino: number; isRestorable: boolean } | undefined =
      { ino: ROOT_INO, isRestorable: true };
    for (const name of this.path) at &&= this.byPlace.get(placeOf({ dir: at.ino, name }));
    return at?.isRestorable ?? false;
  }

  apply(part: Part): void {
    if (part.header.previous === null) {
      this.byPlace.clear();
      this.placesOf.clear();
    }
    for (const lines of part.batches()) for (const line of lines) this.applyLine(line);
  }

  private applyLine(line: string): void {
    const ino = inoOfLine(line) ?? 0;
    for (const place of this.placesOf.get(ino) ?? []) {
      if (this.byPlace.get(place)?.ino === ino) this.byPlace.delete(place);
    }
    this.placesOf.delete(ino);
    let inode;
    try {
      inode = decodeLine(line);
    } catch {
      // The snapshot reports it.
      return;
    }
    if ('deleted' in inode) return;
    const places = inode.links.filter(({ name }) => this.path.some((each) => each.equals(name)))
      .map(placeOf);
    if (places.length > 0) this.placesOf.set(ino, places);
    for (const place of places) this.byPlace.set(place, { ino, isRestorable: isRestorable(inode) });
  }
}

/** @returns the id of the part, or null if the path was never restorable */
export async function lastPartWith(store: PartStore, path: readonly Buffer[],
  o: { warn: (message: string) => void; progress?: (done: number, total: number) => void }):
Promise<string | null> {
  const tracker = new PathTracker(path);
  let found: string | null = null;
  for (const [i, listed] of store.parts.entries()) {
    const part = await store.read(listed, ({ message }) => { o.warn(message); });
    if (part === null) continue;
    tracker.apply(part);
    if (tracker.isRestorable) found = listed.id;
    o.progress?.(i + 1, store.parts.length);
  }
  return found;
}
