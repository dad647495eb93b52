/**
 * Installs and removes the files that other programs need.
 *
 *   /sbin                            helpers of mount(8) and umount(8)
 *   /usr/local/lib/systemd/system    the units in packaging/
 *   /usr/local/share/man/man8        manual pages
 *   /usr/local/share/...             completion for bash, zsh and fish
 *   /etc/udev/rules.d                the udev rules; /usr/local may be mounted too late for them
 *   /etc/logrotate.d                 rotation of the log
 *   <prefix>/{sbin,lib/systemd/system,share,etc}     the same with --prefix
 *   /var/log/scoutfs                 the log directory; not with --prefix, and never removed
 *
 * mount(8) resets PATH and systemd has its own, so all files refer to Node and our programs by
 * absolute path. A helper that outlives them must not prevent unmounting. Foreign files are never
 * touched, and nothing is written if one is in the way. Our files are recognized by their first
 * lines, or by being symlinks to our programs.
 */
import * as fs from 'node:fs';
import { basename, dirname, join, resolve } from 'node:path';
import { fileURLToPath } from 'node:url';
import { UDEV_RULES } from '../env/device/udev.js';
import { ownInstallation, stablePath } from '../env/os/installations.js';
import { LOG_DIR } from '../env/os/log_dir.js';
import { removeFile, replaceFile } from '../env/os/whole_file.js';
import { packageUrl, programUrl } from '../env/paths.js';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import { strerror } from '../observe/strerror.js';
import type { CommandSpec } from './command.js';
import type { Shell } from './completion.js';
import { COMPLETION_MARK, SHELLS, completionScripts } from './completion.js';

const MARK = 'Made by `scoutfs install-helpers\'';
/** The first line of our manual pages. */
const PAGE_MARK = '.\\" Made by `npm run man\'';
const HEAD_CHARS = 400;
/** Where each shell searches for completion scripts. */
const COMPLETIONS: Readonly<Record<Shell, string>> = {
  bash: 'bash-completion/completions/scoutfs', zsh: 'zsh/site-functions/_scoutfs',
  fish: 'fish/vendor_completions.d/scoutfs.fish',
};

/** Where the .deb and the .rpm install the package. They own their helpers. */
export const PACKAGED_ROOT = '/usr/lib/scoutfs';
const UNIT_FILE = /\.(service|timer|target)$/;
const MOUNT_DROP_IN = 'mount.d/scoutfs.conf';
/** A unit's command line that starts one of our programs; the group is its name. */
const UNIT_PROGRAM = /(?<=^Exec\w+=)\/\S*\/(scoutfs[\w-]*)(?= |$)/gm;

interface Places {
  sbin: string;
  units: string;
  share: string;
  etc: string;
  /** The parent of udev/rules.d, if that is not `etc`. */
  lib?: string;
}

/** The installation that the helpers start. `mark` is the comment that identifies them. */
interface Runtime {
  node: string;
  programDir: string;
  mark: string;
  /** Shell code that may change `node` and `program`. Units then run the scripts in /usr/bin. */
  redirect?: string;
}

function placesOf(prefix: string | undefined): Places {
  if (prefix === undefined) {
    return { sbin: '/sbin', units: '/usr/local/lib/systemd/system', share: '/usr/local/share',
      etc: '/etc' };
  }
  const dir = resolve(prefix);
  return { sbin: join(dir, 'sbin'), units: join(dir, 'lib/systemd/system'),
    share: join(dir, 'share'), etc: join(dir, 'etc') };
}

/** Quotes a word for the shell. */
function quoted(text: string): string {
  return `'${text.replaceAll('\'', '\'\\\'\'')}'`;
}

/** A shell script that runs a program. `before` is run first and may exec a fallback. */
export function starter(r: Runtime, name: string, before = ''): string {
  return `#!/bin/sh\n# ${r.mark}\n` +
    `node=${quoted(r.node)} program=${quoted(join(r.programDir, `${name}.js`))}\n` +
    `${r.redirect ?? ''}${before}exec "$node" "$program" "$@"\n`;
}

const WITHOUT_NODE = '[ -x "$node" ] && [ -e "$program" ] || exec umount -i "$@"\n';
/** umount.fuse is run for the mounts of all FUSE file systems. */
const withoutMounts = (type: string): string =>
  `grep -q " - ${type}\\.scoutfs " /proc/self/mountinfo || exec umount -i "$@"\n`;

interface Made {
  path: string;
  text: string;
  mode: number;
  /** The administrator may edit it, so an existing file is kept. */
  isConfig?: boolean;
}

/** The files to install; scripts/package.js puts the same ones into the .deb and the .rpm. */
export function helperFiles(p: Places, r: Runtime, commands: readonly CommandSpec[]): Made[] {
  const scripts = completionScripts(commands);
  const names = (dir: string): string[] => fs.readdirSync(packageUrl(dir));
  const read = (path: string): string => fs.readFileSync(packageUrl(path), 'utf8');
  const helper = (name: string, text: string): Made =>
    ({ path: join(p.sbin, name), text, mode: 0o755 });
  const unit = (name: string): Made => {
    const text = read(`packaging/${name}`).replace(UNIT_PROGRAM, (_, command: string) =>
      (r.redirect !== undefined ? `/usr/bin/${command}`
        : `"${r.node}" "${join(r.programDir, command)}.js"`.replaceAll('%', '%%')));
    return { path: join(p.units, name), text: `# ${r.mark}\n${text}`, mode: 0o644 };
  };
  return [
    helper('mount.scoutfs', starter(r, 'mount.scoutfs')),
    ...['fuse', 'fuseblk'].flatMap((type) => [
      helper(`mount.${type}.scoutfs`, starter(r, 'mount.scoutfs')),
      helper(`umount.${type}.scoutfs`, starter(r, 'umount.fuse.scoutfs', WITHOUT_NODE)),
      helper(`umount.${type}`,
        starter(r, 'umount.fuse.scoutfs', withoutMounts(type) + WITHOUT_NODE)),
    ]),
    ...names('packaging').filter((name) => UNIT_FILE.test(name)).map(unit),
    unit(MOUNT_DROP_IN),
    { path: join(p.lib ?? p.etc, UDEV_RULES), mode: 0o644,
      text: `# ${r.mark}\n${read(`packaging/${basename(UDEV_RULES)}`)}` },
    { path: join(p.etc, 'logrotate.d/scoutfs'), mode: 0o644, isConfig: true,
      text: `# ${r.mark}\n${read('packaging/scoutfs.logrotate')}` },
    ...names('docs/man').filter((name) => name.endsWith('.8')).map((name) =>
      ({ path: join(p.share, 'man/man8', name), mode: 0o644, text: read(`docs/man/${name}`) })),
    ...SHELLS.map((shell) =>
      ({ path: join(p.share, COMPLETIONS[shell]), mode: 0o644, text: scripts[shell] })),
  ];
}

/** The owner of the file at a path. */
function ownerOf(path: string): 'none' | 'us' | 'others' {
  const st = fs.lstatSync(path, { throwIfNoEntry: false });
  if (st === undefined) return 'none';
  if (st.isSymbolicLink()) {
    const to = basename(fs.readlinkSync(path));
    return /^u?mount\.(fuse\.)?scoutfs(\.js)?$/.test(to) ? 'us' : 'others';
  }
  if (!st.isFile()) return 'others';
  const head = fs.readFileSync(path, 'latin1').slice(0, HEAD_CHARS);
  return head.includes(MARK) || head.startsWith(PAGE_MARK) || head.includes(COMPLETION_MARK)
    ? 'us' : 'others';
}

function failed(path: string, e: unknown): Error {
  const { errno } = asScoutfsError(e);
  return errnoError(errno, `${path}: ${strerror(errno)}`);
}

/** Writes all files. On failure, removes the ones that did not exist before. */
function install(files: readonly Made[]): void {
  const taken = files.find((f) => ownerOf(f.path) === 'others');
  if (taken !== undefined) {
    throw errnoError('EEXIST', `${taken.path}: exists and is not ours; nothing was changed`);
  }
  const made: string[] = [];
  for (const f of files) {
    const isNew = ownerOf(f.path) === 'none';
    try {
      replaceFile(f.path, f.text, { mode: f.mode, withParents: true });
    } catch (e) {
      for (const path of made) removeFile(path);
      throw failed(f.path, e);
    }
    if (isNew) made.push(f.path);
  }
}

function remove(files: readonly Made[]): string[] {
  const ours = files.map((f) => f.path).filter((path) => ownerOf(path) === 'us');
  for (const path of ours) {
    try {
      fs.unlinkSync(path);
    } catch (e) {
      throw failed(path, e);
    }
  }
  return ours;
}

function isPackaged(): boolean {
  return ownInstallation() !== null || fileURLToPath(packageUrl('')) === `${PACKAGED_ROOT}/`;
}

function ownRuntime(): Runtime {
  const programDir = stablePath(dirname(fileURLToPath(programUrl('cli/scoutfs.js'))));
  const node = stablePath(process.execPath);
  const runtime: Runtime = { node, programDir, mark: `${MARK}; remove it with --remove.` };

  // An installation counts as used only if a command line has its resolved path.
  if (ownInstallation() !== null) runtime.redirect = '';
  return runtime;
}

/** @returns the installed files; null if they belong to the installed package */
export function installHelpers(commands: readonly CommandSpec[], prefix?: string): string[] | null {
  if (prefix === undefined && isPackaged()) return null;

  const runtime = ownRuntime();
  if (runtime.programDir.includes('/_npx/')) {
    throw errnoError('EINVAL', `${runtime.programDir}: this is npx's temporary copy; install the ` +
      'package first (npm pack, then npm install -g ./scoutfs-VERSION.tgz)');
  }

  const files = helperFiles(placesOf(prefix), runtime, commands)
    .filter((f) => f.isConfig !== true || ownerOf(f.path) === 'none');
  install(files);
  if (prefix === undefined) fs.mkdirSync(LOG_DIR, { recursive: true });
  return files.map((f) => f.path);
}

/** @returns the removed files; null if they belong to the installed package */
export function removeHelpers(commands: readonly CommandSpec[], prefix?: string): string[] | null {
  if (prefix === undefined && isPackaged()) return null;
  return remove(helperFiles(placesOf(prefix), ownRuntime(), commands));
}
