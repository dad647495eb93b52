/**
 * The text that `init` stores on every target, for a reader who has the objects but not scoutfs.
 */
export const TARGET_README = `\
This is an archive of a scoutfs file system, written by "scoutfs archive".
Do not change or remove anything here: for many files, this may be the only copy.

  scoutfs-archive.json   identifies the archive; without it the target counts as down
  c/*.tar                containers: file data, as POSIX pax tar files
  n/*                    the catalogue: names and attributes, as gzipped JSON lines

To recover the whole file system, mount an empty scoutfs volume and run
"scoutfs archive rebuild POLICY" with a policy that names this target.

To recover files without scoutfs, use GNU tar and coreutils in an empty directory:

  tar --extract --file CONTAINER.tar --numeric-owner --xattrs --xattrs-include='*'
  sha256sum --check .scoutfs-archive/*.sha256

A member that has no line in the checksum file changed while it was copied; do not use it.
A member has the path that the file had when it was copied; later renames and deletions are
only in the catalogue. A path may occur in several containers, and the newest mtime is
normally the latest version. The name of a container begins with its creation time.

A large file is stored in segments named PATH.segment/OFFSET, each in its own container.
"cat PATH.segment/* >PATH" joins them, unless the file is sparse: a segment that is only a
hole is left out. In that case write each segment at its decimal byte offset:

  for s in PATH.segment/*; do
    dd if="$s" of=PATH bs=1M oflag=seek_bytes seek="\${s##*/}" conv=notrunc
  done
`;
