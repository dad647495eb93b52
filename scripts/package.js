/**
 * Builds the .deb and the .rpm from one staged tree, with dpkg-deb and rpmbuild. Run after the build.
 *
 *   node scripts/package.js [--system-node] [--out DIR] [deb] [rpm]
 *
 *   /usr/lib/scoutfs/        the npm package and its dependencies
 *   /usr/libexec/scoutfs/    `node`
 *   /usr/bin, /usr/sbin      scripts that start its programs
 *   /usr/lib/systemd, /usr/share, /etc/logrotate.d      the files of `scoutfs install-helpers`
 *
 * The packages contain the Node that runs this script, and so are for this machine's architecture.
 * With --system-node they depend on the distribution's `nodejs` instead (decision 36).
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, dirname, join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { COMMANDS } from '../dist/host/cli/commands.js';
import { PACKAGED_ROOT, helperFiles, starter } from '../dist/host/cli/commands/install-helpers.js';
import { LOG_DIR } from '../dist/host/env/os/log_dir.js';

const USAGE = 'usage: npm run package -- [--system-node] [--out DIR] [deb] [rpm]';
const DOC_DIR = '/usr/share/doc/scoutfs';
/** SELinux labels files in /usr/lib as libraries, which systemd cannot run as a service. */
const NODE_PATH = '/usr/libexec/scoutfs/node';
const ARCHITECTURES = { x64: { deb: 'amd64', rpm: 'x86_64' },
  arm64: { deb: 'arm64', rpm: 'aarch64' } };
/** What the binaries of nodejs.org need. A Node that needs more would not start on other hosts. */
const BASE_LIBRARY = /^(ld-linux.*|lib(c|m|dl|rt|pthread|gcc_s|stdc\+\+))\.so/;
const SUMMARY = 'Clustered archival POSIX file system, served through FUSE';
const DESCRIPTION = ['Many hosts mount the same two shared block devices. The on-disk format and the',
  'network protocol are those of Versity\'s scoutfs; no kernel module is needed.',
  'Includes an archive manager, a fencing daemon and tools for checking volumes.'];

/** A running daemon loads its threads from the package, and must not get another version's. */
const REFUSE_IF_MOUNTED = `mounts=$(grep -s ' - fuse[a-z]*\\.scoutfs ' /proc/self/mountinfo | cut -d ' ' -f 5)
if [ -n "$mounts" ]; then
  echo "scoutfs: unmount all volumes of this host first:" $mounts >&2
  exit 1
fi`;
/** Shell code for both package managers. */
const SCRIPTS = {
  beforeUpgrade: REFUSE_IF_MOUNTED,
  afterInstall: `if [ -d /run/systemd/system ]; then
  systemctl daemon-reload && systemctl try-restart scoutfs-fenced.service || true
fi`,
  beforeRemoval: `${REFUSE_IF_MOUNTED}
if [ -d /run/systemd/system ]; then
  systemctl disable --now scoutfs-fenced.service scoutfs-scrub.timer || true
  systemctl stop 'scoutfs-dump@*.timer' || true
  systemctl disable scoutfs-dump@.timer || true
fi`,
  afterRemoval: '[ ! -d /run/systemd/system ] || systemctl daemon-reload || true',
};

process.chdir(resolve(import.meta.dirname, '..'));
process.umask(0o022);
const pkg = JSON.parse(fs.readFileSync('package.json', 'utf8'));
const nodeMin = pkg.engines.node.replace('>=', '');

function run(command, args, env = {}) {
  const r = spawnSync(command, args, { encoding: 'utf8', env: { ...env, ...process.env } });
  if (r.status !== 0) throw new Error(`${command}: ${r.error?.message ?? r.stderr.trim()}`);
  return r.stdout;
}

function write(path, text, mode = 0o644) {
  fs.mkdirSync(dirname(path), { recursive: true });
  fs.writeFileSync(path, text, { mode });
}

/** Copies this process's Node and its licence. */
function stageNode(root) {
  const advice = 'build with a Node from nodejs.org or NodeSource, or pass --system-node';
  const extra = [...run('ldd', [process.execPath]).matchAll(/(\S+) =>/g)]
    .map(([, name]) => basename(name)).find((name) => !BASE_LIBRARY.test(name));
  if (extra !== undefined) throw new Error(`${process.execPath} needs ${extra}: ${advice}`);
  const licence = ['LICENSE', 'share/doc/nodejs/LICENSE', 'share/doc/node/LICENSE']
    .map((path) => join(process.execPath, '../..', path)).find((path) => fs.existsSync(path));
  if (licence === undefined) throw new Error(`${process.execPath} has no LICENSE file: ${advice}`);
  fs.mkdirSync(join(root, dirname(NODE_PATH)), { recursive: true });
  fs.copyFileSync(process.execPath, join(root, NODE_PATH));
  fs.copyFileSync(licence, join(root, PACKAGED_ROOT, 'LICENSE.node'));
}

/** Creates the installed files under `root`. @returns the paths of the configuration files */
async function stage(root, hasNode) {
  const lib = join(root, PACKAGED_ROOT);
  for (const dir of [PACKAGED_ROOT, DOC_DIR, LOG_DIR, '/etc/scoutfs']) {
    fs.mkdirSync(join(root, dir), { recursive: true });
  }
  // The lock file also lists the native modules of other platforms, which npm does not install.
  const modules = Object.entries(JSON.parse(fs.readFileSync('package-lock.json', 'utf8')).packages)
    .filter(([path, { dev, optional }]) => path !== '' && !dev && (!optional || fs.existsSync(path)))
    .map(([path]) => path);
  run('cp', ['-RL', '--parents', 'package.json', 'README.md', 'LICENSE',
    ...pkg.files, ...modules, lib]);
  if (hasNode) stageNode(root);

  const runtime = { node: hasNode ? NODE_PATH : '/usr/bin/node',
    programDir: join(PACKAGED_ROOT, dirname(pkg.bin.scoutfs)), mark: 'Part of the scoutfs package' };
  const helpers = helperFiles({ sbin: '/usr/sbin', units: '/usr/lib/systemd/system',
    share: '/usr/share', etc: '/etc' }, runtime, COMMANDS);
  const commands = Object.entries(pkg.bin)
    .filter(([name]) => !helpers.some(({ path }) => path === `/usr/sbin/${name}`))
    .map(([name, path]) =>
      ({ path: `/usr/bin/${name}`, text: starter(runtime, basename(path, '.js')), mode: 0o755 }));
  for (const { path, text, mode } of [...helpers, ...commands]) write(join(root, path), text, mode);
  run('gzip', ['-9nr', join(root, 'usr/share/man')]);
  // Debian's zsh does not search site-functions.
  fs.cpSync(join(root, 'usr/share/zsh/site-functions'),
    join(root, 'usr/share/zsh/vendor-completions'), { recursive: true });

  for (const name of ['README.md', 'CHANGELOG.md', 'CONTRIBUTING.md', 'SECURITY.md', 'docs',
    'examples', 'packaging']) {
    fs.symlinkSync(`../../../lib/scoutfs/${name}`, join(root, DOC_DIR, name));
  }
  write(join(root, DOC_DIR, 'copyright'), [
    `scoutfs is licensed under ${pkg.license}: ${PACKAGED_ROOT}/LICENSE`,
    `Code bundled into its programs: ${runtime.programDir}/LICENSES.txt`,
    `Its npm dependencies: the licence files under ${PACKAGED_ROOT}/node_modules`,
    '@assemblyscript/loader has no such file; the licence and notice of assemblyscript apply',
    ...hasNode ? [`Node.js ${process.version}: ${PACKAGED_ROOT}/LICENSE.node`] : [], ''].join('\n'));
  run('chmod', ['-R', 'u=rwX,go=rX', root]);
  return helpers.filter(({ isConfig }) => isConfig).map(({ path }) => path);
}

/** All paths below the staged root, as they are installed. */
function pathsIn(root, ...tests) {
  return run('find', [root, '-mindepth', '1', ...tests, '-printf', '/%P\\n']).trimEnd().split('\n')
    .sort();
}

function buildDeb({ root, out, hasNode, configs }) {
  const arch = ARCHITECTURES[process.arch].deb;
  const control = join(root, 'DEBIAN');
  const sizeKib = parseInt(run('du', ['-sk', '--apparent-size', root]), 10);
  const files = pathsIn(root, '-type', 'f').filter((path) => !configs.includes(path));
  write(join(control, 'md5sums'),
    run('md5sum', files.map((path) => join(root, path))).replaceAll(`${root}/`, ''));
  write(join(control, 'control'), `Package: scoutfs
Version: ${pkg.version}
Architecture: ${arch}
Maintainer: ${process.env.DEBFULLNAME ?? 'scoutfs'} <${process.env.DEBEMAIL ?? 'root@localhost'}>
Installed-Size: ${sizeKib}
Depends: libc6 (>= 2.28), libgcc-s1, libstdc++6, mount${hasNode ? '' : `, nodejs (>= ${nodeMin})`}
Recommends: ca-certificates, logrotate
Suggests: fence-agents
Section: admin
Priority: optional
Description: ${SUMMARY}
${DESCRIPTION.map((line) => ` ${line}\n`).join('')}`);
  write(join(control, 'conffiles'), configs.map((path) => `${path}\n`).join(''));
  for (const [name, actions] of Object.entries({
    preinst: { upgrade: SCRIPTS.beforeUpgrade }, postinst: { configure: SCRIPTS.afterInstall },
    prerm: { remove: SCRIPTS.beforeRemoval },
    postrm: { remove: SCRIPTS.afterRemoval, purge: `rm -rf ${LOG_DIR}` },
  })) {
    const cases = Object.entries(actions).map(([action, code]) => `${action})\n${code}\n;;\n`);
    write(join(control, name), `#!/bin/sh\nset -e\ncase "$1" in\n${cases.join('')}esac\n`, 0o755);
  }
  const file = join(out, `scoutfs_${pkg.version}_${arch}.deb`);
  run('dpkg-deb', ['--root-owner-group', '--build', root, file],
    { DPKG_DEB_COMPRESSOR_TYPE: 'gzip', DPKG_DEB_COMPRESSOR_LEVEL: '6' });
  fs.rmSync(control, { recursive: true });
  return file;
}

function buildRpm({ work, root, out, hasNode, configs }) {
  const arch = ARCHITECTURES[process.arch].rpm;
  const name = `scoutfs-${pkg.version}-1.${arch}.rpm`;
  const files = [
    // A package also owns the directories of optional programs that it puts files into.
    ...pathsIn(root, '-type', 'd').filter((path) => /\/(scoutfs|fish|zsh|logrotate)/.test(path))
      .map((path) => `%dir "${path}"`),
    ...pathsIn(root, '!', '-type', 'd')
      .map((path) => `${configs.includes(path) ? '%config(noreplace) ' : ''}"${path}"`)];
  // A scriptlet's $1 is the number of versions that are installed after the operation.
  write(join(work, 'scoutfs.spec'), `Name: scoutfs
Version: ${pkg.version}
Release: 1
Summary: ${SUMMARY}
License: ${pkg.license}
AutoReqProv: no
Requires: bash, coreutils, grep, tar, util-linux
Requires: libc.so.6(GLIBC_2.28)(64bit), libgcc_s.so.1()(64bit), libstdc++.so.6()(64bit)
Requires(pre,preun): coreutils, grep
${hasNode ? `Provides: bundled(nodejs) = ${process.versions.node}`
    : `Requires: nodejs >= 1:${nodeMin}`}
Recommends: ca-certificates, logrotate

%description
${DESCRIPTION.join('\n')}

%install
cp -al '${root}/.' '%{buildroot}'

%pre
[ "$1" -gt 1 ] || exit 0
${SCRIPTS.beforeUpgrade}

%post
${SCRIPTS.afterInstall}

%preun
[ "$1" -eq 0 ] || exit 0
${SCRIPTS.beforeRemoval}

%postun
[ "$1" -eq 0 ] || exit 0
${SCRIPTS.afterRemoval}

%files
%defattr(-,root,root,-)
${files.join('\n')}
`);
  // Without the post-processing that would strip Node and rewrite the first lines of scripts.
  const macros = { _topdir: join(work, 'rpm'), _rpmdir: out, _rpmfilename: name,
    _dbpath: join(work, 'rpmdb'), __os_install_post: '%{nil}', debug_package: '%{nil}',
    _build_id_links: 'none', _binary_payload: 'w6.gzdio' };
  run('rpmbuild', ['-bb', '--quiet', '--target', arch, join(work, 'scoutfs.spec'),
    ...Object.entries(macros).flatMap((macro) => ['--define', macro.join(' ')])]);
  return join(out, name);
}

const FORMATS = { deb: { tool: 'dpkg-deb', build: buildDeb },
  rpm: { tool: 'rpmbuild', build: buildRpm } };

async function main(work) {
  const { values, positionals } = parseArgs({ allowPositionals: true, options: {
    'system-node': { type: 'boolean' }, out: { type: 'string', default: 'dist/packages' } } });
  const formats = positionals.length === 0 ? Object.keys(FORMATS) : positionals;
  for (const format of formats) {
    if (!Object.hasOwn(FORMATS, format)) throw new Error(`unknown format '${format}'; ${USAGE}`);
    const { tool } = FORMATS[format];
    if (spawnSync(tool, ['--version']).error !== undefined) {
      throw new Error(`the .${format} needs ${tool}: install it, or name only the other format; ${
        USAGE}`);
    }
  }
  if (!(process.arch in ARCHITECTURES)) throw new Error(`${process.arch} is not supported`);
  const [root, out, hasNode] = [join(work, 'root'), resolve(values.out), !values['system-node']];
  const configs = await stage(root, hasNode);
  fs.mkdirSync(out, { recursive: true });
  for (const format of formats) {
    console.log(FORMATS[format].build({ work, root, out, hasNode, configs }));
  }
}

const work = fs.mkdtempSync(join(tmpdir(), 'scoutfs-package-'));
try {
  await main(work);
} catch (e) {
  console.error(`package: ${e.message}`);
  process.exitCode = 1;
} finally {
  fs.rmSync(work, { recursive: true, force: true });
}
