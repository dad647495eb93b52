/**
 * The text that is stored on every target, for a reader who has the objects but not scoutfs.
 *
 * Invariant: it is the same for all targets, and has nothing that is specific to an archive.
 */
import { README_TITLE } from './marker.js';
import { RECIPE } from './recipe.js';

export const TARGET_README = `\
${README_TITLE}
Do not change or remove anything here: for many files, this may be the only copy.

  scoutfs-archive.json   identifies the archive; without it the target counts as down
  c/*                    containers: file data, as POSIX pax tar files
  n/*                    the catalogue: names and attributes, as gzipped JSON lines
  d/*                    optional metadata dumps of the volume

Objects that end in .age are encrypted (age-encryption.org/v1). Their identities are in the
recovery kit, in the lines with AGE-SECRET-KEY-1. The script below reads them from there. For age
itself, run: umask 077; grep -o 'AGE-SECRET-KEY-1[0-9A-Z]*' KIT >identities

To recover the whole file system, mount an empty scoutfs volume and run
"scoutfs archive rebuild POLICY" with a policy that names this target.

To recover the files without scoutfs, save this script, and run it with bash as root. It needs
GNU tar, jq, gzip, coreutils, grep and find; age for an encrypted target; and setfattr for ACLs
and xattrs. Set "target" to the absolute path of the directory that has this file, with a final
slash, and "kit" to that of the recovery kit. Download a bucket first.

${RECIPE.replace(/^(?=.)/gm, '  ')}
The result is recovered/tree: the newest tree in the catalogue, with its directories, files, hard
links, symlinks, FIFOs and devices, and their owners, modes and mtimes. Only root can enter
"recovered", so move the tree to its place when you have checked it. The script checks the SHA-256
of all data. It names each entry that it cannot recover, and then exits with 1.

It does not recover:
- changes after this target's last catalogue part, deleted files, and earlier versions
- changes in a history that a recovery has left behind (an "open tip")
- a file whose latest contents are not on this target. If its catalogue entry has an older
  version, that is left in recovered/inodes. Try another target.
- sockets, atimes, ctimes, creation times, project ids, retention, quota rules, scoutfs.* xattrs
- ACLs and xattrs, if setfattr is missing or fails. An entry that loses its ACL is accessible only
  to its owner.

It does not detect objects that were forged by someone who can write to this target.

To get other versions, or if the catalogue is lost, extract single containers. Decrypt and
decompress them first if their names end in .age or .gz. Keep the result private: a container has
no directories, so tar would let every user into them.

  mkdir -m 700 private && cd private &&
    tar --extract --file "$container" --numeric-owner --xattrs --xattrs-include='*' &&
    sha256sum --check --quiet .scoutfs-archive/*.sha256 && rm -r .scoutfs-archive

The name of a container begins with its creation time. A member has the path that the file had
when it was copied. One without a line in the checksum file changed while it was copied; do not
use it. A large file is stored in segments named PATH.segment/OFFSET, each in its own container,
and holes are left out. Join only segments whose pax comments differ in nothing but the offset.
`;
