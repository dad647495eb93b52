/**
 * The inodes of a snapshot whose latest line cannot be decoded. Such a line must not make the rest
 * of the catalogue unusable, and must not go unnoticed in a result that it can have changed.
 *
 * Invariant: a line whose links are unreadable counts for every directory.
 */
import { decodePath, escapePath } from '../../env/os/path_bytes.js';
import { typeOf } from '../volume/file_type.js';
import type { InodeLine } from './line.js';
import { decodeLine } from './line.js';

const PRIVATE_DIRECTORY = 0o40700;
const PRIVATE_FILE = 0o100600;
const NAMED_MAX = 10_000;

/** The identity and the names in an invalid line, as an inode of root. Null if they are invalid. */
export function remainsOf(text: string): InodeLine | null {
  try {
    const { ino, mode, links, crtime } = JSON.parse(text) as Record<string, unknown>;
    const isDirectory = typeOf({ mode: Number(mode) }) === 'directory';
    return decodeLine(JSON.stringify({ ino, links, crtime, uid: 0, gid: 0, incomplete: true,
      mode: isDirectory ? PRIVATE_DIRECTORY : PRIVATE_FILE })) as InodeLine;
  } catch {
    return null;
  }
}

export class InvalidInodes {
  /** Whether one of them has been looked up, or can be missing from a listing. */
  affectsResult = false;
  private readonly texts = new Map<number, string>();
  private readonly directories = new Set<number>();
  private affectsAll = false;
  private unnamedCount = 0;

  get isEmpty(): boolean {
    return this.texts.size === 0;
  }

  /** One for each inode. */
  get messages(): string[] {
    const rest = this.unnamedCount === 0 ? []
      : [`${this.unnamedCount} more inodes have invalid catalogue lines`];
    return [...this.texts.values(), ...rest];
  }

  /** @param remains from `remainsOf` */
  add(ino: number, why: string, remains: InodeLine | null): void {
    const links = remains?.links ?? [];
    const [first] = links;
    this.affectsAll ||= first === undefined || this.texts.size === NAMED_MAX;
    if (this.texts.size === NAMED_MAX) {
      this.unnamedCount++;
      return;
    }

    for (const { dir } of links) this.directories.add(dir);
    const place = first === undefined ? ''
      : ` (${escapePath(decodePath(first.name))} in directory inode ${first.dir})`;
    this.texts.set(ino, `inode ${ino}${place}: its latest catalogue line is unreadable (${why}), `
      + 'so it is missing or has an earlier state; restore it from another time with --at');
  }

  /** Call it for each entry that is returned. */
  noteEntry(ino: number): void {
    this.affectsResult ||= this.texts.has(ino) || this.unnamedCount > 0;
  }

  /** Call it for a directory that is listed, or that lacks a wanted name. */
  noteDirectory(dir: number): void {
    this.affectsResult ||= this.affectsAll || this.directories.has(dir);
  }
}
