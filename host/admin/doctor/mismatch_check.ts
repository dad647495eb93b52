/**
 * Names the files whose data a mount refuses to serve. It needs no archive agent on this host.
 */
import { timeText } from '../../env/clock.js';
import { printable } from '../../util/text.js';
import type { Check, Finding, MismatchedFile } from './finding.js';
import { NAMED_FILES_MAX, problem, warning } from './finding.js';

function findingOf(mountPoint: string, { ino, offset, atSec, path }: MismatchedFile): Finding {
  const name = path === undefined ? `inode ${ino}` : printable(`${mountPoint}/${path}`);
  const text = `${name} has failed its checksum at offset ${offset}, last at ${
    timeText({ sec: atSec, nsec: 0 })}; reading that data fails with EIO`;

  if (path === undefined) {
    return warning(`inode ${ino}`, mountPoint, `${text} until it is resolved`,
      "run 'scoutfs doctor' as root, which names the file unless it has been resolved");
  }
  return problem(`inode ${ino}`, mountPoint, text, 'check the data device, and decide with '
    + "'scoutfs archive resolve --keep SIDE PATH'; the side 'copy' has the archived data");
}

export const MISMATCH_CHECK: Check = {
  name: 'data checksums',
  okText: () => '',
  find: (f) => f.mounts.flatMap(({ mount: { mountPoint }, mismatches = [] }) => {
    const named = mismatches.slice(-NAMED_FILES_MAX).map((file) => findingOf(mountPoint, file));
    const others = mismatches.length - named.length;
    return others === 0 ? named : [...named, warning('more', mountPoint,
      `${others} more files have failed their checksums`,
      "list them with 'scoutfs archive status --all'")];
  }),
};
