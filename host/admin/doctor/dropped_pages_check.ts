/**
 * Names the files that have lost data written through mmap.
 */
import { PAGE_BYTES } from '../../env/arch.js';
import { timeText } from '../../env/clock.js';
import { bytesText, printable } from '../../util/text.js';
import type { Check, DamagedFile, Finding } from './finding.js';
import { NAMED_FILES_MAX, problem, warning } from './finding.js';

const REASONS: Partial<Record<string, string>> = {
  ENOSPC: 'no space was left', EDQUOT: 'a quota was exceeded', EPERM: 'it is under retention',
};

function findingOf(mountPoint: string, { ino, pages, errno, atSec, path }: DamagedFile): Finding {
  const name = path === undefined ? `inode ${ino}` : printable(`${mountPoint}/${path}`);
  const text = `${name} lacks up to ${bytesText(pages * PAGE_BYTES)} that a program wrote ` +
    `through mmap, last at ${timeText({ sec: atSec, nsec: 0 })}: ${REASONS[errno] ?? errno}`;

  // Retention has kept the file as it should be.
  if (errno === 'EPERM') return warning(`inode ${ino}`, mountPoint, text, 'correct that program');
  return problem(`inode ${ino}`, mountPoint, text,
    'delete the file, or write it again from the start');
}

export const DROPPED_PAGES_CHECK: Check = {
  name: 'dropped pages',
  okText: () => '',
  find: (f) => f.mounts.flatMap(({ mount: { mountPoint }, damagedFiles = [] }) => {
    const named = damagedFiles.slice(-NAMED_FILES_MAX).map((file) => findingOf(mountPoint, file));
    const others = damagedFiles.length - named.length;
    return others === 0 ? named : [...named, problem('more', mountPoint,
      `${others} more files have lost data that was written through mmap`,
      "the mount's control file dropped_pages lists their inodes")];
  }),
};
