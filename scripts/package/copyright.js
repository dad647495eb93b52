/**
 * The packages' copyright file, in Debian's machine-readable format (DEP-5).
 *
 * Licences and copyright holders are read from the staged files, so the file follows the
 * dependencies. A dependency without a known holder or licence text fails the build. The patterns
 * are installed paths, because there is no source package.
 */
import { readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { PACKAGED_ROOT } from '../../dist/host/cli/helper_files.js';
import { bundledPackages, licenceFiles } from '../licences.js';
import { NODE_LICENCE, NODE_PATH, pkg } from './metadata.js';

const FORMAT = 'https://www.debian.org/doc/packaging-manuals/copyright-format/1.0/';
const NOTICES = join(PACKAGED_ROOT, dirname(pkg.bin.scoutfs), 'LICENSES.txt');
const OURS = { holders: ['The scoutfs in user space contributors'], license: pkg.license };
const ASSEMBLYSCRIPT = { holders: ['The AssemblyScript Authors'], license: 'Apache-2.0' };
/** DEP-5's names for SPDX identifiers, where they differ. */
const SHORT_NAMES = { 'GPL-2.0-only': 'GPL-2', MIT: 'Expat' };
/** Licences whose full text is in another file. */
const REFERENCES = {
  'GPL-2.0-only': `This program is free software: you can redistribute it and modify it under
the terms of the GNU General Public License, version 2 only, as published by
the Free Software Foundation. It comes without any warranty.

The full text is in ${PACKAGED_ROOT}/LICENSE, and on Debian systems in
/usr/share/common-licenses/GPL-2.`,
  'Apache-2.0': `Licensed under the Apache License, Version 2.0.

The full text is in ${NOTICES}, and on
Debian systems in /usr/share/common-licenses/Apache-2.0.`,
  'Node-third-party': `Node.js includes V8, OpenSSL, ICU, libuv, zlib and other libraries. Their
copyright notices and licences are in ${NODE_LICENCE}.`,
};
/** Excludes the placeholder in the appendix of the Apache License. */
const COPYRIGHT_LINE = /^ *Copyright (?:\([cC]\) )?(?!\[)(.*\S)/gm;

const shortName = (license) => SHORT_NAMES[license] ?? license;
const unique = (list) => [...new Set(list)];

/** A control file paragraph. Values may have several lines. */
function paragraph(fields) {
  return Object.entries(fields).filter(([, value]) => value !== undefined).map(([name, value]) =>
    `${name}: ${value.trim().split('\n').map((line) => line.trimEnd() || '.').join('\n ')}\n`)
    .join('');
}

/** Adds the copyright holders that the licence text names. */
function withHolders({ name, license, text }) {
  const holders = [...text.matchAll(COPYRIGHT_LINE)].map(([, holder]) => holder);
  if (holders.length === 0) {
    throw new Error(`${name} names no copyright holder: add it to scripts/package/copyright.js`);
  }
  return { license, text, holders };
}

/** The works in an installed npm package. */
function worksOf(lib, module) {
  if (module.endsWith('/@assemblyscript/loader')) return [ASSEMBLYSCRIPT];
  const manifest = JSON.parse(readFileSync(join(lib, module, 'package.json'), 'utf8'));
  // koffi's native module has no licence file, and is compiled with the vendored headers.
  const dirs = /^(koffi$|@koromix\/koffi-)/.test(manifest.name)
    ? ['', 'vendor/node-addon-api', 'vendor/node-api-headers']
      .map((dir) => join('node_modules/koffi', dir))
    : [module];
  return dirs.map((dir) =>
    withHolders({ ...manifest, text: licenceFiles(join(lib, dir)).join('\n') }));
}

function termsOf(license, works) {
  const text = works.find((work) => work.license === license).text ?? '';
  const terms = REFERENCES[license] ?? /^(Permission|Redistribution) .*/ms.exec(text)?.[0];
  if (terms === undefined) {
    throw new Error(`no text for the licence ${license}: add it to scripts/package/copyright.js`);
  }
  return terms;
}

/** @param modules the staged npm packages, as paths of the lock file */
export function copyrightText(root, modules, node) {
  const bundled = bundledPackages(readFileSync(join(root, NOTICES), 'utf8'));
  const groups = [
    { files: '/*', works: [OURS] },
    { files: `${PACKAGED_ROOT}/dist/program/*`, works: [OURS, ...bundled.map(withHolders)],
      comment: `These npm packages are bundled into the programs:\n${
        bundled.map(({ name, license }) => ` ${name} (${shortName(license)})`).join('\n')}` },
    { files: `${PACKAGED_ROOT}/build/core.wasm`, works: [OURS, ASSEMBLYSCRIPT],
      comment: 'Compiled with the standard library of AssemblyScript. Its notice, which\n' +
        `lists the works that it derives from, is in\n${NOTICES}.` },
    ...modules.map((module) => ({ files: `${PACKAGED_ROOT}/${module}/*`,
      works: worksOf(join(root, PACKAGED_ROOT), module) })),
    ...node ? [{ files: `${dirname(NODE_PATH)}/*`,
      comment: `Node.js ${process.version}, unmodified${
        node.hasLibraries ? ' except for the default directories of OpenSSL' : ''}.`,
      works: ['MIT', 'Node-third-party']
        .map((license) => ({ license, holders: ['Node.js contributors and others'] })) }] : [],
  ];
  const all = groups.flatMap(({ works }) => works);
  return [
    { Format: FORMAT, 'Upstream-Name': pkg.name,
      Comment: 'The patterns are installed paths, relative to the root directory.' },
    ...groups.map(({ files, works, comment }) => ({
      Files: files.slice(1),
      Copyright: unique(works.flatMap(({ holders }) => holders)).join('\n'),
      License: unique(works.map(({ license }) => shortName(license))).join(' and '),
      Comment: comment,
    })),
    ...unique(all.map(({ license }) => license))
      .map((license) => ({ License: `${shortName(license)}\n${termsOf(license, all)}` })),
  ].map(paragraph).join('\n');
}
