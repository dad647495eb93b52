/** The lintian tags that the .deb overrides, each with its reason. */
import { NODE_LIBRARIES, NODE_PATH } from './metadata.js';

const NODE = `[${NODE_PATH.slice(1)}]`;
const LIBRARIES = `[${NODE_LIBRARIES.slice(1)}/*]`;

const ALWAYS = `\
# The package enables no unit, so deb-systemd-helper has no state to undo. Removal stops and
# disables the units that the administrator has enabled, and only if systemd is running.
scoutfs: maintainer-script-calls-systemctl [prerm:*]
# A scoutfs from npm can come first in PATH, and be another version than the units that it starts.
scoutfs: command-with-path-in-maintainer-script /usr/bin/scoutfs * [postinst:*]
# An archive agent serves one mount, and starts with that mount's unit.
scoutfs: systemd-service-file-refers-to-unusual-wantedby-target %i.mount [*]
`;

const WITH_NODE = `\
# Debian 12's nodejs is too old, so the package includes an unmodified release build of Node.js,
# which links its libraries statically. Build with --system-node to depend on nodejs instead.
scoutfs: embedded-library * ${NODE}
# Node.js stays byte for byte as released, so that its checksum can be compared. There is no
# debug package, and perf(1) and core dumps of a daemon need the symbols.
scoutfs: unstripped-binary-or-object ${NODE}
# The release build of Node.js is not position-independent, and is not recompiled here.
scoutfs: hardening-no-pie ${NODE}
`;

const WITH_LIBRARIES = `\
# The package includes conda-forge's build of Node.js with its private libraries. They are not
# recompiled or stripped here, and some of them call no function of the C library.
scoutfs: embedded-library * ${LIBRARIES}
scoutfs: library-not-linked-against-libc ${LIBRARIES}
scoutfs: shared-library-lacks-prerequisites ${LIBRARIES}
scoutfs: unstripped-binary-or-object ${LIBRARIES}
scoutfs: unstripped-binary-or-object ${NODE}
`;

/** The text of /usr/share/lintian/overrides/scoutfs. */
export function lintianOverrides(node) {
  return ALWAYS + (node === null ? '' : node.hasLibraries ? WITH_LIBRARIES : WITH_NODE);
}
