/**
 * The control file `dropped_pages`: the files that have lost data written through mmap.
 *
 * A line is `INO PAGES ERRNO SECONDS`, with the reason and the time of the latest loss.
 */
export const DROPPED_PAGES_FILE = 'dropped_pages';

export interface DroppedFile {
  ino: number;
  pages: number;
  errno: string;
  /** Since 1970. */
  atSec: number;
}

export function droppedPagesText(files: readonly DroppedFile[]): string {
  return files.map((f) => `${f.ino} ${f.pages} ${f.errno} ${f.atSec}\n`).join('');
}

export function parseDroppedPages(text: string): DroppedFile[] {
  const lines = [...text.matchAll(/^(\d+) (\d+) (\w+) (\d+)$/gm)];
  return lines.map(([, ino, pages, errno = '', atSec]) =>
    ({ ino: Number(ino), pages: Number(pages), errno, atSec: Number(atSec) }));
}
