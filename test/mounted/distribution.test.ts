/**
 * The .deb and the .rpm are installed, used, upgraded and removed in a minimal Debian 12 tree that
 * has no Node. The tree comes from debootstrap, through the Debian mirror that apt is configured
 * with, so this test is nightly. Commands run in private mount, network and PID namespaces.
 * lintian checks the .deb, with and without Node.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { basename, dirname, join } from 'node:path';
import t from 'tap';
import { INSTALLATIONS } from '../../host/env/os/installations.js';
import { RELEASE } from '../../host/env/release.js';
import { skipUnlessNightly, skipWithout, skipWithoutFuse } from '../lib/mounted.js';
import { buildPackage } from '../lib/packages.js';
import { repoDir, tempDir } from '../lib/shared.js';

const SUITE = 'bookworm';
const DEB_ONLY = ['/usr/share/doc/scoutfs/changelog.gz', '/usr/share/lintian/overrides/scoutfs'];
/** lintian tags that only the tests' packages have, because buildPackage() skips compression. */
const UNCOMPRESSED = 'uses-no-compression-for-control-tarball,uses-no-compression-for-data-tarball';
/** $0 is the tree, $1 the script. */
const ENTER = `set -e; mount --bind "$0" "$0"; cd "$0"; mkdir -p .old
for d in dev run tmp; do mount -t tmpfs none $d; done
cp -a /dev/{null,zero,urandom,fuse,loop-control} dev; ln -s /proc/self/fd dev/fd
for n in {0..127}; do mknod dev/loop$n b 7 $n; done
mount -t proc none proc; mount -t sysfs -o ro none sys; ip link set lo up
pivot_root . .old; umount -i -l /.old; cd /root
exec bash -eux -o pipefail -c "$1"`;

/** Between the installation and the removal. Needs the functions `upgrade` and `remove`. */
const USE = `
fails() { if "$@" 2>/tmp/error; then return 1; fi; }
up() { mount -t scoutfs -o metadev_path=/root/meta,quorum_slot_nr=0 /root/data /mnt; }
log=/var/log/scoutfs/scoutfs.log
fails command -v node
[ "$(scoutfs --version)" = 'scoutfs ${RELEASE}' ]
scoutfs install-helpers --remove | grep 'nothing to do'
scoutfs-fenced --help >/dev/null
zgrep -q metadev_path /usr/share/man/man8/scoutfs.8.gz
(source /usr/share/bash-completion/completions/scoutfs; complete -p scoutfs)
test -s /usr/share/doc/scoutfs/docs/install.md
truncate -s 8G meta data
scoutfs mkfs -A -Q 0,127.0.0.1,12345 meta data >/dev/null
up; echo kept >/mnt/file
upgrade >/tmp/output; grep 'scoutfs restart /mnt$' /tmp/output
scoutfs restart /mnt
fails remove; grep 'unmount all volumes of this host first: /mnt' /tmp/error
logrotate --force --state /tmp/state /etc/logrotate.d/scoutfs
umount /mnt
test -s $log.1; grep 'the mount ended' $log
echo '# edited' >>/etc/logrotate.d/scoutfs
upgrade
grep edited /etc/logrotate.d/scoutfs
mount --bind -o ro /var/log/scoutfs /var/log/scoutfs
scoutfs mount -o metadev_path=meta,quorum_slot_nr=0,metrics_file=/tmp/m.prom data /mnt
grep kept /mnt/file
timeout 60 sh -c 'until grep -qs ^scoutfs_ /tmp/m.prom; do sleep 0.2; done'
umount /mnt /var/log/scoutfs
test -s /run/scoutfs/scoutfs.log
scoutfs check meta data
remove; rm meta data`;

/** The targets of all relative links that are reachable from a Markdown page, and the page. */
function linkedFrom(page: string): string[] {
  const paths = new Set([page]);
  for (const path of paths) {
    if (!path.endsWith('.md') || !fs.existsSync(path)) continue;
    for (const [, link = ''] of fs.readFileSync(path, 'utf8').matchAll(/\]\(([^)\s#]+)\S*?\)/g)) {
      if (!/^[a-z]+:/.test(link)) paths.add(join(dirname(path), link));
    }
  }
  return [...paths];
}

t.test('lintian', { skip: skipUnlessNightly() || skipWithout('lintian') }, async (t) => {
  const { dir, remove } = tempDir('scoutfs-lintian');
  t.teardown(remove);
  for (const options of [[], ['--system-node']]) {
    const r = spawnSync('lintian', ['--allow-root', '--no-cfg', '--fail-on', 'error,warning',
      '--suppress-tags', UNCOMPRESSED, buildPackage(dir, 'deb', ...options)], { encoding: 'utf8' });
    t.equal(r.status, 0, `no errors or warnings with ${options[0] ?? 'the bundled Node'}`,
      { output: `${r.stdout}${r.stderr}`.split('\n') });
  }
});

const skip = skipUnlessNightly() || skipWithoutFuse() || skipWithout('debootstrap') ||
  skipWithout('rpmbuild');

t.test('in a debootstrap tree', { skip }, async (t) => {
  const { dir, remove } = tempDir('scoutfs-distribution');
  t.teardown(remove);
  const tree = join(dir, 'tree');
  const output = (command: string, ...args: string[]): string[] =>
    execFileSync(command, args, { encoding: 'utf8', maxBuffer: 1 << 26 }).trim().split('\n');
  const [mirror = ''] = output('apt-get', 'indextargets', '--format', '$(REPO_URI)',
    'Origin: Debian', 'Label: Debian');
  output('debootstrap', '--variant=minbase', '--include=logrotate,rpm,libatomic1', SUITE, tree, mirror);

  const run = (name: string, script: string): void => {
    const r = spawnSync('unshare', ['--mount', '--net', '--pid', '--fork', '--kill-child',
      '--propagation', 'private', 'bash', '-c', ENTER, tree, script], { encoding: 'utf8',
      env: { PATH: '/usr/sbin:/usr/bin:/sbin:/bin', DEBIAN_FRONTEND: 'noninteractive' } });
    t.equal(r.status, 0, name, { output: `${r.stdout}${r.stderr}`.split('\n').slice(-25) });
  };
  const files = (): string[] => output('find', join(tree, 'usr'), join(tree, 'etc'),
    '!', '-type', 'd', '-printf', '%p\\n').map((path) => path.slice(tree.length)).sort();
  const before = new Set(files());
  const added = (): string[] => files().filter((path) => !before.has(path));

  const deb = basename(buildPackage(join(tree, 'root'), 'deb'));
  run('the .deb installs', `apt-get install -y --no-install-recommends ./${deb}
    [ -z "$(dpkg --verify scoutfs)" ]`);
  const packaged = (): string[] => added().filter((path) => !path.startsWith(INSTALLATIONS));
  const installed = packaged();
  const isPresent = (path: string): boolean =>
    spawnSync('chroot', [tree, 'test', '-e', path]).status === 0;
  for (const unit of fs.readdirSync(join(repoDir, 'packaging'))
    .filter((name) => /\.(service|timer)$/.test(name))) {
    const text = fs.readFileSync(join(tree, 'usr/lib/systemd/system', unit), 'utf8');
    const paths = (text.match(/^Exec\w+=.*/gm) ?? []).flatMap((l) => l.match(/\/[^" ]+/g) ?? []);
    t.strictSame(paths.filter((path) => !isPresent(path)), [], `${unit} is complete`);
  }
  // A browser resolves links from the path that was opened, other viewers from the real path.
  for (const manual of ['/usr/share/doc/scoutfs', '/usr/lib/scoutfs']) {
    const linked = linkedFrom(join(tree, manual, 'README.md'));
    t.ok(linked.length > 50, `the manual in ${manual} links to ${linked.length} files`);
    t.strictSame(linked.filter((path) => !fs.existsSync(path)), [], 'and all are installed');
  }
  run('is used, upgraded and purged',
    `upgrade() { dpkg -i ${deb}; }; remove() { dpkg --purge scoutfs; }; ${USE}`);
  t.strictSame(added(), [], 'and leaves no file');
  t.notOk(fs.existsSync(join(tree, 'var/log/scoutfs')), 'nor its logs');

  // Debian has no rpm database that could satisfy the dependencies.
  const rpm = basename(buildPackage(join(tree, 'root'), 'rpm'));
  run('the .rpm installs', `rpm -i --nodeps ${rpm}; rpm -V --nodeps scoutfs`);
  t.strictSame(packaged(), installed.filter((path) => !DEB_ONLY.includes(path)), 'the same files');
  run('is used, upgraded and removed',
    `upgrade() { rpm --reinstall --nodeps ${rpm}; }; remove() { rpm -e scoutfs; }; ${USE}`);
  t.strictSame(added(), ['/etc/logrotate.d/scoutfs.rpmsave'], 'and leaves only the edited file');

  const small = buildPackage(dir, 'deb', '--system-node');
  t.match(output('dpkg-deb', '-f', small, 'Depends')[0], 'nodejs (>= 26)', '--system-node');
  t.notOk(output('dpkg-deb', '-c', small).some((l) => l.endsWith('/scoutfs/node')), 'has no Node');
});
