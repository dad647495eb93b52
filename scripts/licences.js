/**
 * The licences of the code that is copied into our programs.
 *
 * The project is GPL-2.0-only, so a bundle may contain only packages whose licence allows that
 * combination. Apache-2.0 does not: such a package must be an ordinary dependency, which
 * scripts/bundle.js leaves out of the bundles. An unknown licence counts as incompatible.
 */
import { readFileSync, readdirSync } from 'node:fs';
import { join } from 'node:path';

const COMPATIBLE = new Set(['0BSD', 'BSD-2-Clause', 'BSD-3-Clause', 'CC0-1.0', 'GPL-2.0-only',
  'GPL-2.0-or-later', 'ISC', 'MIT', 'Unlicense', 'Zlib']);
const SEPARATOR = `\n${'-'.repeat(80)}\n\n`;

/** Accepts one SPDX identifier, or a choice such as `(MIT OR Apache-2.0)`. */
function isCompatible(licence) {
  const choice = /^\(?([\w.-]+(?: OR [\w.-]+)*)\)?$/.exec(licence)?.[1] ?? '';
  return choice.split(' OR ').some((id) => COMPATIBLE.has(id));
}

/** The contents of the licence and notice files in a directory. */
export function licenceFiles(dir) {
  return readdirSync(dir).filter((file) => /^(licen[cs]e|copying|notice)/i.test(file))
    .sort().map((file) => readFileSync(join(dir, file), 'utf8'));
}

/** A package's name, version and licence, and the text of its licence and notice files. */
function describe(dir) {
  const { name, version, license } = JSON.parse(readFileSync(join(dir, 'package.json'), 'utf8'));
  const texts = licenceFiles(dir);
  if (texts.length === 0) throw new Error(`${name} ${version} has no licence file to ship`);
  return { title: `${name} ${version} (${license})`, license, text: texts.join('\n') };
}

/**
 * The text of LICENSES.txt.
 * @param inputs the paths of all bundled files
 * @param compiler the directory of AssemblyScript, whose standard library core.wasm is built with
 * @throws if an input belongs to a package with an incompatible licence
 */
export function licenceText(inputs, compiler) {
  const dirs = new Set(inputs.flatMap((path) =>
    /^(.*node_modules\/(?:@[^/]+\/)?[^/]+)\//.exec(path)?.[1] ?? []));
  const bundled = [...dirs].sort().map(describe);
  const refused = bundled.filter(({ license }) => !isCompatible(license));
  if (refused.length > 0) {
    throw new Error(`cannot bundle ${refused.map(({ title }) => title).join(', ')} into a ` +
      'GPL-2.0-only program: list it, or the package that imports it, under "dependencies" in ' +
      'package.json');
  }
  const { title, text } = describe(compiler);
  return [...bundled, { title: `build/core.wasm is compiled with ${title}`, text }]
    .map((entry) => `${entry.title}\n\n${entry.text}`).join(SEPARATOR);
}

/** Parses LICENSES.txt. Its last entry, the compiler, is left out. */
export function bundledPackages(licences) {
  return licences.split(SEPARATOR).slice(0, -1).map((entry) =>
    /^(?<name>\S+) \S+ \((?<license>[^\n]+)\)\n\n(?<text>.*)/s.exec(entry).groups);
}
