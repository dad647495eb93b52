/** What the .deb and the .rpm have in common: paths, description and maintainer scripts. */
import { readFileSync } from 'node:fs';
import { PACKAGED_ROOT } from '../../dist/host/cli/commands/install-helpers.js';

export const pkg = JSON.parse(readFileSync(new URL('../../package.json', import.meta.url), 'utf8'));
export const nodeMin = pkg.engines.node.replace('>=', '');

export const DOC_DIR = '/usr/share/doc/scoutfs';
/** SELinux labels files in /usr/lib as libraries, which systemd cannot run as a service. */
export const NODE_PATH = '/usr/libexec/scoutfs/node';
export const NODE_LIBRARIES = '/usr/libexec/scoutfs/lib';
export const NODE_LICENCE = `${PACKAGED_ROOT}/LICENSE.node`;
export const ARCHITECTURES = { x64: { deb: 'amd64', rpm: 'x86_64' },
  arm64: { deb: 'arm64', rpm: 'aarch64' } };
export const SUMMARY = 'Clustered archival POSIX file system, served through FUSE';
export const DESCRIPTION = [
  'Many hosts mount the same two shared block devices. The on-disk format and the',
  'network protocol are those of Versity\'s scoutfs; no kernel module is needed.',
  'Includes an archive manager, a fencing daemon and tools for checking volumes.'];

/** A running daemon loads its threads from the package, and must not get another version's. */
const REFUSE_IF_MOUNTED = `mounts=$(grep -s ' - fuse[a-z]*\\.scoutfs ' /proc/self/mountinfo | cut -d ' ' -f 5)
if [ -n "$mounts" ]; then
  echo "scoutfs: unmount all volumes of this host first:" $mounts >&2
  exit 1
fi`;
/** Shell code for both package managers. */
export const SCRIPTS = {
  beforeUpgrade: REFUSE_IF_MOUNTED,
  afterInstall: `if [ -d /run/systemd/system ]; then
  systemctl daemon-reload && systemctl try-restart scoutfs-fenced.service || true
fi`,
  beforeRemoval: `${REFUSE_IF_MOUNTED}
if [ -d /run/systemd/system ]; then
  systemctl disable --now scoutfs-fenced.service scoutfs-scrub.timer || true
  systemctl stop 'scoutfs-dump@*.timer' 'scoutfs-supervisor@*' 'scoutfs-mount-retry@*' || true
  systemctl disable scoutfs-dump@.timer scoutfs-archive@.service || true
  systemctl disable scoutfs-mount-retry@.service || true
fi`,
  afterRemoval: '[ ! -d /run/systemd/system ] || systemctl daemon-reload || true',
};
