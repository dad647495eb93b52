/**
 * The text that `init` stores on every target, for a reader who has the objects but not scoutfs.
 *
 * The recipe is also in reference/archive-format.md; a test compares the two and runs it. It tells
 * versions apart by the pax comment of a segment, which is the last record of the container's first
 * header. The comment without its offset is the same for all segments of one version.
 */
import type { Form } from './marker.js';
import { README_TITLE } from './marker.js';

/** For bash. */
export const TAR_RECIPE = `\
# Joins the segments in the directory PATH.segment/VERSION to the file PATH.
join_version() {
  local segment size=\${1##*size}
  for segment in "$1"/*; do
    dd if="$segment" of="$1/.joined" bs=1M oflag=seek_bytes seek="\${segment##*/}" \\
      conv=notrunc,sparse status=none || return
  done
  truncate --size "\${size%%[a-z]*}" "$1/.joined" &&
    cp --attributes-only --preserve=all "$segment" "$1/.joined" &&
    mv --no-target-directory "$1/.joined" "\${1%.segment/*}" &&
    rm -r "$1" && rmdir --ignore-fail-on-non-empty "\${1%/*}"
}

# Moves a container's segment to the others of its version, and joins them if it was the last.
collect_segment() {
  local LC_ALL=C member comment fields='(\\{.*"size":([0-9]+)),"offset":[0-9]+(.*)' version bytes
  member=./$(tar --list --file "$1" --quoting-style=literal | head -n -1)
  [[ $member =~ \\.segment/[0-9]{20}$ && -f $member ]] || return 0
  comment=$(head -c $((512 + 8#$(head -c 135 "$1" | tail -c 11))) "$1" | tail -n 1)
  [[ $comment =~ $fields && \${BASH_REMATCH[2]} != $(stat -c %s "$member") ]] || return 0
  version=\${member%/*}/$(tr -cd 'a-zA-Z0-9' <<<"\${BASH_REMATCH[1]}\${BASH_REMATCH[3]}")
  bytes=\${BASH_REMATCH[2]}
  if [[ $comment =~ \\"stored\\":([0-9]+) ]]; then bytes=\${BASH_REMATCH[1]}; fi
  mkdir -p "$version" && mv "$member" "$version" || return
  if (($(stat --printf '%s+' "$version"/*) 0 == bytes)); then join_version "$version"; fi
}

mkdir recovered && cd recovered
for container in /archive/c/*.tar; do
  tar --extract --file "$container" --numeric-owner --xattrs --xattrs-include='*' &&
    sha256sum --check --quiet .scoutfs-archive/*.sha256 && collect_segment "$container"
  rm -rf .scoutfs-archive
done
find . -path '*.segment/ino*' -prune -printf 'not joined: %p\\n'
`;

export const TARGET_README = `\
${README_TITLE}
Do not change or remove anything here: for many files, this may be the only copy.

  scoutfs-archive.json   identifies the archive; without it the target counts as down
  c/*.tar                containers: file data, as POSIX pax tar files
  n/*                    the catalogue: names and attributes, as gzipped JSON lines
  d/*                    optional metadata dumps of the volume

To recover the whole file system, mount an empty scoutfs volume and run
"scoutfs archive rebuild POLICY" with a policy that names this target.

To recover files without scoutfs, run this in bash, with GNU tar, coreutils and find.
Replace /archive by the directory that has this file.

${TAR_RECIPE.replace(/^(?=.)/gm, '  ')}
A member that has no line in the checksum file changed while it was copied; do not use it.
A member has the path that the file had when it was copied; later renames and deletions are
only in the catalogue. The name of a container begins with its creation time, so a later
version of a path replaces an earlier one.

A large file is stored in segments named PATH.segment/OFFSET, each in its own container.
A segment that is only a hole is left out. Do not join segments by their names alone: they
can belong to different versions. The script joins a version when it has all its segments.
It lists the others as "not joined"; PATH is then the newest complete version, if any.
"join_version DIRECTORY" joins one of them anyway, with zeros for the missing segments.
`;

/** The text for a target of this form. */
export function readmeOf(form: Form): string {
  if (form === 'plain') return TARGET_README;
  const [suffix, decrypt] = form === 'encrypted'
    ? ['.gz.age', 'age --decrypt --identity KEY-FILE'] : ['.gz', 'cat'];
  return `${TARGET_README}
The containers on this target are ${form}${form === 'encrypted'
  ? ', and so is the catalogue (age-encryption.org/v1)' : ''}.
Before you run the script, decode them from this directory into /archive:

  mkdir -p /archive/c
  for object in c/*.tar${suffix}; do
    ${decrypt} "$object" | gzip --decompress >"/archive/\${object%${suffix}}"
  done
`;
}
