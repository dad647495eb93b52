/**
 * The type of an inode, from its mode.
 */

const S_IFMT = 0o170000;

export type FileType = 'file' | 'directory' | 'symlink' | 'special';
const TYPES = new Map<number, FileType>([
  [0o100000, 'file'], [0o040000, 'directory'], [0o120000, 'symlink'], [0o010000, 'special'],
  [0o020000, 'special'], [0o060000, 'special'], [0o140000, 'special'],
]);

export function typeOf({ mode }: { mode: number }): FileType | undefined {
  return TYPES.get(mode & S_IFMT);
}

