/** Builds the .deb from the staged tree, and leaves that tree as it was. */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { LOG_DIR } from '../../dist/host/env/os/log_dir.js';
import { pathsIn, run, write } from './files.js';
import { ARCHITECTURES, DESCRIPTION, SCRIPTS, SUMMARY, nodeMin, pkg } from './metadata.js';

export function buildDeb({ root, out, hasNode, configs }) {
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
