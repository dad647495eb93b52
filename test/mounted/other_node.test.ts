/**
 * The smoke test of a package that was built with `--node`. The .deb is installed on a disposable
 * host that cannot see the original Node, and serves a volume with a cluster key and an encrypted
 * archive.
 */
import { execFileSync } from 'node:child_process';
import { join } from 'node:path';
import t from 'tap';
import { block, runPage, skipWithoutHost } from '../lib/example_host.js';
import { skipWithout } from '../lib/mounted.js';
import { OTHER_NODE, runPackager } from '../lib/packages.js';
import { repoDir, tempDir } from '../lib/shared.js';

const USE = `
rm /.bin/*
scoutfs keygen /root/cluster.key
scoutfs mkfs -Q 0,10.0.0.1,12345 /dev/meta /dev/data
up() {
  mount -t scoutfs -o metadev_path=/dev/meta,quorum_slot_nr=0,cluster_key=/root/cluster.key \\
    /dev/data /mnt/archive
}
up
daemon=$(pgrep -of daemon_main)
test /proc/$daemon/exe -ef /usr/libexec/scoutfs/node
old=$(readlink /proc/$daemon/exe)
dpkg -i --no-triggers $deb >upgraded
grep 'scoutfs restart /mnt/archive$' upgraded
test -x $old
scoutfs restart /mnt/archive
test /proc/$daemon/exe -ef /usr/libexec/scoutfs/node
test ! -e $old

# As in release 0.4.0, this daemon runs from the files that an upgrade replaces.
/usr/libexec/scoutfs/node /usr/lib/scoutfs/dist/program/lib/scoutfs.js restart /mnt/archive
if dpkg -i --no-triggers $deb 2>refused; then false; fi
grep 'unmount all volumes of this host first: /mnt/archive' refused

age-keygen -o /root/identity
cat >policy <<END
targets:
  far:
    folder: /archive
    compress: gzip
    encrypt: [$(age-keygen -y /root/identity)]
    recipients: 1
    identity: /root/identity
END
scoutfs archive init -p /mnt/archive policy
cp -r /usr/lib/scoutfs/docs tree
head -c 20M /dev/urandom >tree/large
cp -a tree /mnt/archive
scoutfs archive copy /mnt/archive/tree
scoutfs archive release /mnt/archive/tree
sync /mnt/archive
kill -9 $daemon
umount -i -l /mnt/archive
up
scoutfs archive ls /mnt/archive/tree/large | grep ^offline
scoutfs archive run -p /mnt/archive &
diff -r tree /mnt/archive/tree
kill $!
wait $!
scoutfs archive restore --policy policy --to restored /tree 2>stderr
diff -r tree restored
umount /mnt/archive
scoutfs check /dev/meta /dev/data
if grep -E 'Warning: ' stderr /var/log/scoutfs/scoutfs.log; then false; fi`;

/** Every path that OpenSSL opens belongs to root on any host. */
const OPENSSL_PATHS = `
strace -f -o trace -e trace=file /usr/libexec/scoutfs/node -e 'tls.createSecureContext()'
grep openssl.cnf trace
if grep /ssl/ trace | grep -vE '"/+(etc|usr/lib)/ssl/'; then false; fi`;

t.test('the warning follows the release schedule', async (t) => {
  const { supportWarning } = await import(join(repoDir, 'scripts/package/node_support.js')) as
    { supportWarning: (version: string, now: Date) => string | null };
  const on = (day: string, version: string): string | null =>
    supportWarning(version, new Date(day));
  t.equal(on('2029-04-30', '26.1.0'), null);
  t.match(on('2029-05-01', '26.1.0'), /26\.1\.0, .*end of life.*--node .*a current LTS release$/);
  t.match(on('2027-05-01', '27.1.0'), /is newer than.*Node 26$/);
  t.match(on('2040-01-01', '99.0.0'), /is newer than.*a current LTS release$/);
});

t.test('--node must name a Node', { skip: skipWithout('dpkg-deb') }, async (t) => {
  for (const args of [['/missing'], ['/bin/true'], [process.execPath, '--system-node']]) {
    t.match(runPackager('deb', '--node', ...args),
      { status: 1, stdout: /^$/, stderr: /^package: --node .*\n$/ });
  }
});

const skip = skipWithoutHost() || skipWithout('dpkg-deb') ||
  skipWithout('age-keygen') || skipWithout('strace');

t.test('a package with that Node', { skip }, async (t) => {
  const { dir, remove } = tempDir('scoutfs-node');
  t.teardown(remove);
  const version = execFileSync(OTHER_NODE, ['--version'], { encoding: 'utf8' }).trim();
  const built = runPackager('deb', '--out', dir, '--node', OTHER_NODE);
  t.strictSame([built.status, built.stderr], [0, ''], `Node ${version} causes no warning`);
  const { status, output } = runPage(block(`deb=${built.stdout}
dpkg -i --no-triggers $deb
test "$(/usr/libexec/scoutfs/node --version)" = ${version}
ls /usr/lib/scoutfs/dist/program/lib/daemon_main-*.${version}-*.code
grep -q 'Node.js contributors' /usr/lib/scoutfs/LICENSE.node${OPENSSL_PATHS}${USE}`), [dir]);
  t.equal(status, 0, 'mounts, archives, survives a crash, stages and restores', { output });
});
