/**
 * The history view behind file servers, with the lines of docs/sharing.md: Samba on the loopback
 * interface of a disposable host, and the kernel's NFS server under user-mode Linux.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import { dirname } from 'node:path';
import t from 'tap';
import { manualBlock } from '../lib/doc_examples.js';
import { block, runPage, skipWithoutHost } from '../lib/example_host.js';
import { skipUnlessNightly, skipWithout } from '../lib/mounted.js';
import { programPath, repoDir } from '../lib/shared.js';

const TIMEOUT_MS = 600_000;
const NFS_LIMIT_SECS = 1500;

const SHARE = manualBlock('sharing.md', '[archive]') + manualBlock('sharing.md', 'shadow_copy2');

const shareOf = (directory: string): string => SHARE.replace('[archive]', `[${directory}]`)
  .replace('path = /mnt/archive', `$&/${directory}`);

/** The manual's lines must not turn off the global module. The last share is the view itself. */
const SMB_CONF = `[global]
${['private dir', 'ncalrpc dir', 'lock directory', 'state directory', 'cache directory',
  'pid directory'].map((name) => `${name} = /run/samba`).join('\n')}
log file = /run/samba/log
load printers = no
interfaces = 127.0.0.1
bind interfaces only = yes
vfs objects = acl_xattr
${SHARE}
${shareOf('team')}
${shareOf('mapped')}
${shareOf('unmapped')}
acl_xattr:ignore system acls = yes
[history]
path = /mnt/archive-history`;

const ARCHIVE = String.raw`
mounted; umask 022
printf 'targets: {near: {folder: /archive/near}}\nafter: 0s\n' >policy
scoutfs archive init -p /mnt/archive policy
record() { scoutfs archive run --once -p /mnt/archive; sleep 1.1; }
view() {
  mkdir /mnt/archive-history
  scoutfs archive mount -p /mnt/archive --users /mnt/archive-history &
  until mountpoint -q /mnt/archive-history; do kill -0 $!; sleep 0.2; done
}`;

/** A report is edited, a folder is deleted, and a file is made private after its last part. */
const HISTORY = String.raw`
team=/mnt/archive/team
mkdir -p $team/folder; chown daemon $team
echo first >$team/report; echo lost >$team/folder/notes; echo secret >$team/pay
record
echo 'second version' >$team/report; rm -r $team/folder
record
chmod 600 $team/pay`;

const START_SAMBA = String.raw`
mkdir -p /run/samba; cat >/etc/samba/smb.conf <<'END'
${SMB_CONF}
END
for user in daemon bin sys; do printf 'dummy\ndummy\n' | smbpasswd -s -a $user; done
setsid smbd -F --no-process-group </dev/null &
smbd=$!
smb_as() { smbclient -t 120 -U $1%dummy //127.0.0.1/$2 -c "$3" 2>&1 | tee out; }
smb() { smb_as daemon "$@"; }
until smb archive ls >/dev/null; do kill -0 $smbd; sleep 0.2; done`;

const CHECKS = String.raw`
# The share does not depend on the view.
smb team 'get report current'; [ "$(cat current)" = 'second version' ]
view

smb team 'allinfo report'
old=$(awk '/^@GMT-/ {time = $1} /^size: 6$/ {print time; exit}' out)
[ -n "$old" ]
smb team "get $old/report in-team"; [ "$(cat in-team)" = first ]
smb archive "get $old/team/report in-volume"; [ "$(cat in-volume)" = first ]

smb history "get $(cut -d - -f 2- <<<$old)/team/folder/notes direct"; [ "$(cat direct)" = lost ]

# Samba before 4.19.4 needs the deleted folder to exist again.
smb team "mkdir folder; get $old/folder/notes notes"; [ "$(cat notes)" = lost ]

# The offline attribute keeps a file manager from downloading files for thumbnails.
smb team "ls $old/folder/*"; grep -Eq 'notes +[A-Za-z]*[oO]' out

smb team "get $old/pay pay" || :
grep -q NT_STATUS_ACCESS_DENIED out
[ ! -s pay ]

smb team "put current $old/report" || :
grep -q NT_STATUS out
[ "$(cat /mnt/archive-history/.at/$old/team/report)" = first ]`;

/**
 * The user daemon owns all files, and at first shares them with bin and sys. Each directory of a
 * share is one case, with a file f. Only one of the two shares maps Windows ACLs to POSIX ACLs.
 */
const WINDOWS_ACLS = String.raw`
sid() { echo S-1-22-1-$(id -u $1); }
allow() { for user; do printf ',ACL:%s:0/3/0x001f01ff' $(sid $user); done; }
deny() { printf ',ACL:%s:1/0/0x00000001' $(sid $1); }
acl() {
  # Only the entries of a directory are inheritable.
  local entries=$2; [ -d /mnt/archive/$share/$1 ] || entries=$(sed s,/3/,/0/,g <<<$2)
  smbcacls -U daemon%dummy //127.0.0.1/$share $1 --numeric -S REVISION:1$entries
}
each() { for share in mapped unmapped; do "$@"; done; }
LATE='file denied owner directory deleted moved saved added'
CASES="same private widened narrowed $LATE $(printf 'live-%s ' $LATE)"
echo text >text

create() {
  install -d -m 777 -o daemon /mnt/archive/$share
  acl / "$(allow daemon bin sys)"
  smb $share "$(for c in $CASES; do echo -n "mkdir $c; put text $c/f; "; done) mkdir vault"
  acl vault "$(allow daemon)"; acl private/f "$(allow daemon)"
  setfattr -x security.NTACL /mnt/archive/$share/{,live-}added/f
  chmod 666 /mnt/archive/$share/{,live-}added/f

  # The right to read xattrs maps to r. The view drops a bare w, which changes the ACL's hash.
  acl narrowed/f "$(allow daemon sys),ACL:$(sid bin):0/0/0x00000008,ACL:$(sid games):0/0/0x00000002"
}
restrict() {
  acl $1file/f "$(allow daemon sys)"
  acl $1denied/f "$(deny bin)$(allow daemon bin sys)"
  acl $1owner/f "$(allow bin sys)"
  acl $1added/f "$(allow daemon)"
  smb $share "del $1deleted/f; rename $1moved/f vault/$1f"
  acl $1directory "$(allow daemon)"; acl $1deleted "$(allow daemon)"
  smb $share "put text $1saved/new"; acl $1saved/new "$(allow daemon sys)"
  smb $share "del $1saved/f; rename $1saved/new $1saved/f"
}
each create

# A chown or a new POSIX ACL outdates the hash of a Windows ACL, and Samba then ignores that ACL.
share=mapped; OUTDATED='given given-closed granted'
for f in $OUTDATED; do smb mapped "put text $f"; acl $f "$(allow daemon)"; done
(cd /mnt/archive/mapped; chown bin given given-closed; chmod 600 given-closed
  setfacl -m u:bin:r granted)

record
each restrict ''; each acl widened "$(allow daemon bin sys games)"; record
each restrict live-

view; old=$(ls /mnt/archive-history/.at | head -n 1)
reads() {
  local user=$1 expected=$2
  rm -rf got; mkdir got
  smb_as $user $share "$(for c in $CASES; do echo -n "get $old/$c/f got/$c; "; done)" >log || :
  diff <(cd got; grep -rl text | sort) <(printf '%s\n' $expected | sort) ||
    { echo "the previous versions of $user in $share differ"; return 1; }
}
both() { for c; do echo $c live-$c; done; }
each reads bin "same widened $(both owner)"
each reads sys "same widened narrowed $(both file denied owner saved)"
each reads daemon "same private widened narrowed
  $(both file denied directory deleted moved saved added)"

for f in $OUTDATED; do
  for time in '' $old/; do rm -f copy; smb_as bin mapped "get $time$f copy"; cmp text copy; done
  smb_as sys mapped "get $old/$f stolen" || :
  grep -q NT_STATUS_ACCESS_DENIED out
done

denied() { ! smb_as bin unmapped "get $1 stolen"; grep -q NT_STATUS_ACCESS_DENIED out; }
denied private/f

# A user cannot restore the Windows ACL. A file that still has one keeps its mode.
scoutfs archive run -p /mnt/archive &
until ls /run/scoutfs/.agents/*; do kill -0 $!; sleep 0.2; done
cd /mnt/archive/unmapped; rm private/f; touch same/f; mode=$(stat -c %a same/f)
setpriv --reuid daemon --regid daemon --clear-groups scoutfs archive restore --overwrite private/f same
[ $(stat -c %a same/f) = $mode ]; cd -
denied private/f
smb unmapped 'get private/f restored'; cmp text restored`;

const withoutSamba =
  skipWithoutHost() || skipWithout('smbd') || skipWithout('smbclient') || skipWithout('setfacl');

/** An unpacked Samba is copied into the host's overlay of /usr. */
function runWithSamba(script: string): ReturnType<typeof runPage> {
  const smbd = execFileSync('sh', ['-c', 'realpath "$(command -v smbd)"'], { encoding: 'utf8' });
  const usr = dirname(dirname(smbd));
  if (usr === '/usr') return runPage(block(script), [], TIMEOUT_MS);
  return runPage(block(`cp -a '${usr}'/{sbin,lib} /usr\n${script}`), [usr], TIMEOUT_MS);
}

t.setTimeout(2 * TIMEOUT_MS + NFS_LIMIT_SECS * 1000);

t.test('Samba shows previous versions', { skip: skipUnlessNightly() || withoutSamba },
  async (t) => {
    const { status, output } = runWithSamba(ARCHIVE + HISTORY + START_SAMBA + CHECKS);
    t.equal(status, 0, 'the script succeeds', { output });
  });

t.test('previous versions keep the Windows ACLs', { skip: withoutSamba }, async (t) => {
  const { status, output } = runWithSamba(ARCHIVE + START_SAMBA + WINDOWS_ACLS);
  t.equal(status, 0, 'the script succeeds', { output });
});

t.test('NFS clients read the view, also after its restart', {
  skip: skipUnlessNightly() || skipWithout('linux.uml') || skipWithout('exportfs'),
}, async (t) => {
  const options = /\((.*)\)/.exec(manualBlock('sharing.md', '/.at 10.'))?.[1] ?? '';
  const guest = `UML='${process.env['UML'] ?? ''}' test/lib/history_nfs_guest.sh '${
    programPath('scoutfs')}' '${options}' 2>&1`;
  const { stdout } = spawnSync('scripts/in-older-kernel', [guest], { cwd: repoDir, encoding: 'utf8',
    env: { ...process.env, NODE_OPTIONS: '', LIMIT: String(NFS_LIMIT_SECS) } });

  const versions = ['v3', 'v4.2'];
  t.strictSame(stdout.match(/(?<=^ok )[^\r\n]*/gm), [
    ...versions.flatMap((v) => ['list', 'read', 'deny'].map((step) => `${v} ${step}`)),
    ...versions.map((v) => `${v} restart`),
  ], 'all steps succeed', { stdout });
});
