/**
 * Stages the files that both packages install. The current directory is the built checkout.
 *
 *   /usr/lib/scoutfs/        the npm package and its dependencies
 *   /usr/libexec/scoutfs/    `node`, and its shared libraries if it has any; installations.sh
 *   /usr/bin, /usr/sbin      scripts that start its programs
 *   /usr/lib/{systemd,udev}, /usr/share, /etc/logrotate.d   the files of `scoutfs install-helpers`
 */
import * as fs from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { COMMANDS } from '../../dist/host/cli/commands.js';
import { PACKAGED_ROOT, helperFiles, starter }
  from '../../dist/host/cli/helper_files.js';
import { CURRENT_INSTALLATION, INSTALLATIONS_SCRIPT }
  from '../../dist/host/env/os/installations.js';
import { LOG_DIR } from '../../dist/host/env/os/log_dir.js';
import { CACHE_SUFFIX, compile } from '../code_cache.js';
import { copyrightText } from './copyright.js';
import { pathsIn, run, write } from './files.js';
import { DOC_DIR, NODE_PATH, pkg } from './metadata.js';
import { stageNode } from './node.js';

/** Parts of npm packages that are never loaded: musl builds, build scripts and manuals. */
const UNUSED = [/\/@koromix\/.*\/musl_\w+$/, /\/koffi\/(doc|cnoke\.cjs|.*\/trampolines\.cjs)$/];

/** The link is resolved here, so that the command line shows which installation is in use. */
const REDIRECT = `if installation=$(command -p readlink -e ${CURRENT_INSTALLATION}); then
  node=$installation/node program=$installation/package\${program#${PACKAGED_ROOT}}
fi
`;

/** The checkout may have been built by another Node than the one that the package includes. */
function compileForThisNode(programDir) {
  for (const name of fs.readdirSync(programDir)) {
    if (!name.endsWith('.code') || name.endsWith(CACHE_SUFFIX)) continue;
    const program = join(programDir, name.slice(0, name.lastIndexOf('.v')));
    fs.rmSync(join(programDir, name));
    write(program + CACHE_SUFFIX,
      compile(fs.readFileSync(`${program}.cjs`, 'latin1'), `${basename(program)}.cjs`));
  }
}

/** Removes what only an npm installation needs. */
function prune(lib) {
  for (const path of pathsIn(lib).filter((path) => UNUSED.some((unused) => unused.test(path)))) {
    fs.rmSync(join(lib, path), { recursive: true, force: true });
  }
  // The start scripts and units name the package's Node. A shebang line would search PATH.
  for (const path of Object.values(pkg.bin).map((program) => join(lib, program))) {
    fs.writeFileSync(path, fs.readFileSync(path, 'utf8').replace(/^#!.*/, ''));
    fs.chmodSync(path, 0o644);
  }
}

/** scoutfs(8) documents the programs that have no manual page of their own. */
function linkManPages(root) {
  for (const name of ['usr/bin', 'usr/sbin'].flatMap((dir) => fs.readdirSync(join(root, dir)))) {
    const page = join(root, 'usr/share/man/man8', `${name}.8.gz`);
    if (!fs.existsSync(page)) fs.symlinkSync('scoutfs.8.gz', page);
  }
}

/** Creates the installed files under `root`. @returns its Node and its configuration files */
export function stage(root, hasNode) {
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
  prune(lib);
  const node = hasNode ? stageNode(root) : null;
  if (hasNode) compileForThisNode(join(lib, dirname(pkg.bin.scoutfs)));
  write(join(root, INSTALLATIONS_SCRIPT),
    fs.readFileSync('scripts/package/installations.sh'), 0o755);

  const runtime = { node: hasNode ? NODE_PATH : '/usr/bin/node', redirect: REDIRECT,
    programDir: join(PACKAGED_ROOT, dirname(pkg.bin.scoutfs)), mark: 'Part of the scoutfs package' };
  const helpers = helperFiles({ sbin: '/usr/sbin', units: '/usr/lib/systemd/system',
    share: '/usr/share', etc: '/etc', lib: '/usr/lib' }, runtime, COMMANDS);
  const commands = Object.entries(pkg.bin)
    .filter(([name]) => !helpers.some(({ path }) => path === `/usr/sbin/${name}`))
    .map(([name, path]) =>
      ({ path: `/usr/bin/${name}`, text: starter(runtime, basename(path, '.js')), mode: 0o755 }));
  for (const { path, text, mode } of [...helpers, ...commands]) write(join(root, path), text, mode);
  run('gzip', ['-9nr', join(root, 'usr/share/man')]);
  linkManPages(root);
  // Debian's zsh does not search site-functions.
  fs.cpSync(join(root, 'usr/share/zsh/site-functions'),
    join(root, 'usr/share/zsh/vendor-completions'), { recursive: true });

  for (const name of ['README.md', 'CHANGELOG.md', 'CONTRIBUTING.md', 'SECURITY.md', 'docs',
    'examples', 'packaging']) {
    fs.symlinkSync(`../../../lib/scoutfs/${name}`, join(root, DOC_DIR, name));
  }
  write(join(root, DOC_DIR, 'copyright'), copyrightText(root, modules, node));
  run('chmod', ['-R', 'u=rwX,go=rX', root]);
  return { node, configs: helpers.filter(({ isConfig }) => isConfig).map(({ path }) => path) };
}
