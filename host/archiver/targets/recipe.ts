/**
 * The bash script that recovers the newest tree from a target without scoutfs. It is also in
 * reference/archive-format.md; a test compares the two and runs it.
 *
 * Invariants
 *   - all work is below a directory of mode 0700, so nobody sees an entry before its permissions
 *   - a member is identified by its SHA-256, never by its path. Renames, repacking and segments
 *     thus need no code, and a corrupt member fits no file.
 *   - a name is only the last component of a path, in a directory that the script has created
 *   - the shell gets only validated numbers, hashes and Base64 from the catalogue
 */
export const RECIPE = `\
target=/archive/
kit=/root/recovery.kit # only for an encrypted target

set -u -o pipefail
shopt -s nullglob
export LC_ALL=C
umask 077
status=0
fail() { echo "$*" >&2; exit 1; }
problem() { printf '%q: %s\\n' "$1" "$2" >&2; status=1; }
from_base64() { IFS= read -r -d '' "$1" < <(base64 --decode <<<"$2"); }
decode() {
  case $1 in
    *.age) age --decrypt --identity <(grep -ao 'AGE-SECRET-KEY-1[0-9A-Z]*' "$kit") "$1" |
      gzip --decompress ;;
    *.gz) gzip --decompress <"$1" ;;
    *) cat "$1" ;;
  esac
}

mkdir -m 700 recovered && cd recovered && mkdir inodes{,/0} entries wanted missing || exit
[[ $(ls -ld .) != ??????????+* ]] || fail 'run this in a directory without a default ACL'

# 1. Follow the catalogue from its newest part to its base. Keep each inode's last line.
read_part() {
  for object in "$target"n/"$1".*; do decode "$object" >part && return; done
  fail "cannot read catalogue part $1; check the kit, or use another target"
}
header() { head -n 1 part | jq -r "$1 // empty"; }
base=
for id in $(ls "$target"n | jq -Rr 'capture("^(?<id>[0-9]{12}\\\\.(?<t>[0-9]+)-(?<r>[^.]+))")
    | (if .t | test("^0.{15}$") then .r[:10] else "0" end) + " " + .id' |
    sort -r | cut -d' ' -f2); do
  read_part "$id"
  base=$(header '(.base // .partial | numbers)')
  [[ $base ]] && break
done
[[ $base ]] || fail "$target has no complete catalogue"
[[ $(header .base) ]] || problem . 'the catalogue is unfinished, and lacks some entries'
while [[ $id =~ ^[0-9]{12}\\. ]] && ((10#\${id%%.*} >= base)); do
  read_part "$id"
  tac part
  id=$(header .previous)
done | grep -a '^{"ino":' | nl -w 12 -s ' ' | sort -T . -s -u -t , -k 1.14,1 | sort -T . |
  cut -c 14- >catalogue || exit

# 2. Create each inode under its number. Note its names, and the SHA-256 of its data.
jq -rn 'def only($form): tostring | if test("\\\\A(\\($form))\\\\z") then . else error end;
  def number: . // 0 | only("-?(0|[1-9][0-9]*)");
  def bytes: "=" + (.base64? // @base64 | only("[0-9A-Za-z+/=]*"));
  def seconds: number | (if .[:1] == "-" then "-" else "" end)
    + ("0000000000" + ltrimstr("-") | .[:-9] + "." + .[-9:]);
  inputs | select(.deleted | not) | . as $line | (.ino | number) as $ino
  | (.xattrs // []) as $xattrs
  | [$xattrs[] | . as [$name, $value] | $name | strings
    | capture("^scoutfs[.]hide[.]arc\\\\.(?<version>[0-9]+)(\\\\.(?<generation>[0-9]+))?$")
    | . + ($value | fromjson)] as $records
  | ($records | sort_by([.version, .generation // 0 | tonumber])) as $records
  | ($records | map(select(.inconsistent == null and
    (.version == $line.version or .dataSeq == $line.data_seq))) | last) as $current
  | ((.size // "0") == "0" or (.holes[0][0] == "0" and
    (.holes[0][1] | tonumber) >= (.size | tonumber))) as $isEmpty
  | (if $isEmpty or $current then "current" elif $records[0] then "older" else "none" end)
    as $data
  | (if $isEmpty then null else $current // $records[-1] end) as $record
  | ([$ino, (.mode, .uid, .gid | number), (.mtime | seconds), $data,
    (.incomplete or any($xattrs[]; .[0] == "scoutfs.hide.srch.arc.conflict") | tostring),
    ($xattrs[] | select(.[0] | tostring | startswith("scoutfs.") | not) | .[] | bytes)]
    | join(" ")) as $entry
  | (select($data != "none") | "inode \\($ino) \\(.mode | number) \\(.target // "" | bytes) "
    + (if $data == "older" then $record.size else .size // .rdev end | number)),
    ($record.segments[]? | "data \\(.[4] | only("[0-9a-f]{64}")) \\($ino) \\(.[0] | number)"),
    (if $ino == "1" then [0, "tree"] elif .mode / 4096 | floor == 4 then .links[0] // empty
    else .links[]? end | "name \\(.[0] | number) \\(.[1] | bytes) \\($entry)")' catalogue |
while read -r kind key rest; do
  case $kind in
    data) echo "$rest" >>"wanted/$key" ;;
    name) echo "$rest" >>"entries/$key" ;;
    inode)
      read -r mode link n <<<"$rest"
      [[ ! -e inodes/$key && ! -L inodes/$key ]] || exit
      case $((mode >> 12)) in
        1) mkfifo "inodes/$key" ;;
        2 | 6) mknod "inodes/$key" "$( ((mode >> 12 == 2)) && echo c || echo b)" \\
          $((n >> 8 & 0xfff)) $((n & 0xff | n >> 12 & 0xfff00)) ;;
        4) mkdir "inodes/$key" ;;
        8) truncate --size "$n" "inodes/$key" ;;
        10) from_base64 link "\${link#=}"; ln -sT -- "$link" "inodes/$key" ;;
      esac || : ;;
  esac || exit
done || fail 'the catalogue has an invalid line, or the disk is full'

# 3. Copy each member of each container to the files that want its SHA-256.
for container in "$target"c/*.tar{,.gz,.gz.age}; do
  decode "$container" | tar --to-command='
    cat >member && list=wanted/$(sha256sum <member | cut -c -64) || exit
    [ -f "$list" ] || exit 0
    while read -r ino offset; do
      [ -f "inodes/$ino" ] && [ ! -L "inodes/$ino" ] && dd if=member of="inodes/$ino" \\
        bs=1M seek="$offset" oflag=seek_bytes conv=notrunc,sparse status=none || exit
    done <"$list" && rm "$list"' --extract --ignore-zeros --file - ||
    problem "$container" 'cannot read all of this container'
done
find wanted -type f -exec cat {} + | while read -r ino _; do : >"missing/$ino"; done || exit

# 4. Link the inodes into their directories, from the leaves up. No symlink is followed.
set_attributes() {
  local path=$1 file=inodes/$2 mode=$3 owner=+$4:+$5 mtime=$6 bits=07777 name value
  chown -h "$owner" "$file" || { bits=0700; problem "$path" 'cannot set its owner'; }
  shift 6
  while (($#)); do
    from_base64 name "\${1#=}"
    value=\${2#=}
    shift 2
    setfattr -h -n "$name" -v "\${value:+0s$value}" "$file" && continue
    problem "$path" "cannot set the xattr $(printf %q "$name")"
    [[ $name == system.posix_acl_access || $name == security.NTACL ]] && bits=0700
  done
  [[ -L $file ]] || chmod "$(printf %05o $((mode & bits)))" "$file" || status=1
  touch -h -m -d "@$mtime" "$file" || status=1
}
fill() {
  local entries=() entry name ino mode uid gid mtime data is_suspect xattrs path new
  [[ ! -f entries/$1 ]] || mapfile -t entries <"entries/$1"
  for entry in "\${entries[@]}"; do
    read -r name ino mode uid gid mtime data is_suspect xattrs <<<"$entry"
    from_base64 name "\${name#=}"
    path=$2$name new=inodes/$1/$name
    [[ $path != tree/.scoutfs-archive ]] || new=state
    if [[ $name == */* || -e $new || -L $new ]]; then
      problem "$path" "its name is invalid or taken; see inodes/$ino"
    elif [[ $data == none || -e missing/$ino ]]; then
      problem "$path" 'its data is not on this target'
    elif [[ $data == older ]]; then
      problem "$path" "its last change has no copy; inodes/$ino is an older version"
    elif [[ ! -e inodes/$ino && ! -L inodes/$ino ]]; then
      problem "$path" 'cannot create it'
    else
      [[ $is_suspect == false ]] || problem "$path" 'it may be corrupt, or lack names or xattrs'
      ((mode >> 12 != 4)) || fill "$ino" "$path/"
      set_attributes "$path" "$ino" "$mode" "$uid" "$gid" "$mtime" $xattrs
      if ((mode >> 12 == 4)); then mv -T "inodes/$ino" "$new"; else ln -PT "inodes/$ino" "$new"
      fi || status=1
    fi
  done
}
fill 0 '' && mv inodes/0/tree . || exit
find inodes -maxdepth 1 ! -type d -links +1 -delete
rm -rf state inodes/0 entries wanted missing member part
rmdir inodes 2>/dev/null || problem inodes 'has entries that are not in the tree'
exit $status
`;
