/**
 * The live directories of a catalogue, in 29 bytes each. It is the only table of the plan that is
 * in memory and grows with the volume.
 *
 * Invariants
 *   - directories are added in ascending order
 *   - `detach` precedes the first `isPlaced`, which remembers its results
 */
import { DIRENT_FIRST_POS } from '../../../core/format.js';
import { lowerBound } from '../../../util/lower_bound.js';
import { ROOT_INO } from '../../catalogue/line.js';

const UNKNOWN = 0;
const VISITING = 1;
const PLACED = 2;
const UNPLACED = 3;
const CHUNK_ROWS = 1 << 14;

/** Growing by chunks needs no second copy of the table. */
class Chunk {
  size = 0;
  readonly inos = new Float64Array(CHUNK_ROWS).fill(Infinity);
  readonly parents = new Float64Array(CHUNK_ROWS);
  readonly projects = new BigUint64Array(CHUNK_ROWS);
  readonly entries = new Uint32Array(CHUNK_ROWS);
  readonly states = new Uint8Array(CHUNK_ROWS);
}

export class Directories {
  private readonly chunks: Chunk[] = [];
  /** Where `find` has succeeded last. Consecutive inodes are usually in one directory. */
  private chunk = new Chunk();
  private row = 0;

  /** @param parent 0 if it has no safe name */
  add(ino: number, parent: number, project: bigint): void {
    if ((this.chunks.at(-1)?.size ?? CHUNK_ROWS) === CHUNK_ROWS) this.chunks.push(new Chunk());
    const chunk = this.chunks.at(-1) as Chunk;
    const row = chunk.size++;
    chunk.inos[row] = ino;
    chunk.parents[row] = parent;
    chunk.projects[row] = project;
    chunk.states[row] = ino === ROOT_INO ? PLACED : UNKNOWN;
  }

  has(ino: number): boolean {
    return this.find(ino);
  }

  /** @returns 0 for the root, and if there is no such directory */
  parentOf(ino: number): number {
    return this.find(ino) ? this.chunk.parents[this.row] as number : 0;
  }

  projectOf(ino: number): bigint {
    return this.find(ino) ? this.chunk.projects[this.row] as bigint : 0n;
  }

  /** @returns the readdir position for one more entry; null if there is no such directory */
  takePosition(ino: number): number | null {
    if (!this.find(ino)) return null;
    const entries = this.chunk.entries[this.row] as number;
    this.chunk.entries[this.row] = entries + 1;
    return DIRENT_FIRST_POS + entries;
  }

  /** Makes a directory unplaced, with all below it. It ignores other inodes. */
  detach(ino: number): void {
    this.setState(ino, UNPLACED);
  }

  /** Whether it is a directory to which undisputed names lead from the root. */
  isPlaced(ino: number): boolean {
    const path: number[] = [];
    let top = ino;
    for (; this.stateOf(top) === UNKNOWN; top = this.parentOf(top)) {
      this.setState(top, VISITING);
      path.push(top);
    }

    const isPlaced = this.stateOf(top) === PLACED;
    for (const each of path) this.setState(each, isPlaced ? PLACED : UNPLACED);
    return isPlaced;
  }

  private stateOf(ino: number): number {
    return this.find(ino) ? this.chunk.states[this.row] as number : UNPLACED;
  }

  private setState(ino: number, state: number): void {
    if (this.find(ino)) this.chunk.states[this.row] = state;
  }

  private find(ino: number): boolean {
    if (this.chunk.inos[this.row] === ino) return true;

    const later = lowerBound(this.chunks, ({ inos }) => (inos[0] as number) <= ino);
    const chunk = this.chunks[later - 1];
    const row = lowerBound(chunk?.inos ?? [], (each) => each < ino);
    if (chunk?.inos[row] !== ino) return false;

    this.chunk = chunk;
    this.row = row;
    return true;
  }
}
