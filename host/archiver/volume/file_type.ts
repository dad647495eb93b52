/**
 * The type of an inode, from its mode.
 */

const S_IFMT = 0o170000;
const S_IFCHR = 0o020000;
const S_IFBLK = 0o060000;

export type FileType = 'file' | 'directory' | 'symlink' | 'special';
const TYPES = new Map<number, FileType>([
  [0o100000, 'file'], [0o040000, 'directory'], [0o120000, 'symlink'], [0o010000, 'special'],
  [S_IFCHR, 'special'], [S_IFBLK, 'special'], [0o140000, 'special'],
]);

export function typeOf({ mode }: { mode: number }): FileType | undefined {
  return TYPES.get(mode & S_IFMT);
}

export function isDevice({ mode }: { mode: number }): boolean {
  return [S_IFCHR, S_IFBLK].includes(mode & S_IFMT);
}
