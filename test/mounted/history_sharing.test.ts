/**
 * The history view behind file servers, with the lines of docs/sharing.md: Samba on the loopback
 * interface of a disposable host, and the kernel's NFS server under user-mode Linux. Nightly only.
 */
import { spawnSync } from 'node:child_process';
import t from 'tap';
import { manualBlock } from '../lib/doc_examples.js';
import { block, runPage, skipWithoutHost } from '../lib/example_host.js';
import { skipUnlessNightly, skipWithout } from '../lib/mounted.js';
import { programPath, repoDir } from '../lib/shared.js';

const TIMEOUT_MS = 600_000;
const NFS_LIMIT_SECS = 1500;

const SHARE = manualBlock('sharing.md', '[archive]') + manualBlock('sharing.md', 'shadow_copy2');

/** The second share is a subdirectory of the volume, and the third is the view itself. */
const SMB_CONF = `[global]
${['private dir', 'ncalrpc dir', 'lock directory', 'state directory', 'cache directory',
  'pid directory'].map((name) => `${name} = /run/samba`).join('\n')}
log file = /run/samba/log
load printers = no
interfaces = 127.0.0.1
bind interfaces only = yes
${SHARE}
${SHARE.replace('[archive]', '[team]').replace('path = /mnt/archive', '$&/team')}
[history]
path = /mnt/archive-history`;

/** A report is edited, a folder is deleted, and a file is made private after its last part. */
const HISTORY = String.raw`
mounted; umask 022
printf 'targets: {near: {folder: /archive/near}}\nafter: 0s\n' >policy
scoutfs archive init -p /mnt/archive policy
record() { scoutfs archive run --once -p /mnt/archive; sleep 1.1; }

team=/mnt/archive/team
mkdir -p $team/folder; chown daemon $team
echo first >$team/report; echo lost >$team/folder/notes; echo secret >$team/pay
record
echo 'second version' >$team/report; rm -r $team/folder
record
chmod 600 $team/pay`;

const START_SAMBA = String.raw`
mkdir /run/samba; cat >/etc/samba/smb.conf <<'END'
${SMB_CONF}
END
printf 'dummy\ndummy\n' | smbpasswd -s -a daemon
setsid smbd -F --no-process-group </dev/null &
smbd=$!
smb() { smbclient -t 120 -U daemon%dummy //127.0.0.1/$1 -c "$2" 2>&1 | tee out; }
until smb archive ls >/dev/null; do kill -0 $smbd; sleep 0.2; done`;

const CHECKS = String.raw`
# The share does not depend on the view.
smb team 'get report current'; [ "$(cat current)" = 'second version' ]

mkdir /mnt/archive-history
scoutfs archive mount -p /mnt/archive --users /mnt/archive-history &
until mountpoint -q /mnt/archive-history; do kill -0 $!; sleep 0.2; done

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

t.test('Samba shows previous versions', {
  skip: skipUnlessNightly() || skipWithoutHost() || skipWithout('smbd') || skipWithout('smbclient'),
}, async (t) => {
  const { status, output } = runPage(block(HISTORY + START_SAMBA + CHECKS), [], TIMEOUT_MS);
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
