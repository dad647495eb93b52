/**
 * Stages the Node that runs this script, with its licences.
 *
 * The binaries of nodejs.org and NodeSource are self-contained. conda-forge's needs shared
 * libraries, which go into `lib/` beside it, where its RPATH finds them.
 *
 * Invariants
 *   - the staged Node loads only staged libraries and the system's C and C++ runtime
 *   - its OpenSSL reads nothing from the build directory, which any user might create on the host
 *     that installs the package
 */
import * as fs from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { pathsIn, run, write } from './files.js';
import { NODE_LIBRARIES, NODE_LICENCE, NODE_PATH } from './metadata.js';

/** A Node that needs more from the system would not start on other hosts. */
const BASE_LIBRARY = /^(ld-linux.*|lib(c|m|dl|rt|pthread|gcc_s|stdc\+\+|atomic))\.so/;
const PREFIX = join(process.execPath, '../..');
const CONDA_RECORDS = join(PREFIX, 'conda-meta');
/** SQLite is in the public domain. */
const NEEDS_NO_TEXT = 'blessing';

function refusal(cause) {
  return new Error(`${process.execPath} ${cause}: pass --node PATH with a Node from nodejs.org, ` +
    'NodeSource or conda-forge, or pass --system-node');
}

function librariesOf(program) {
  return [...run('env', ['-u', 'LD_LIBRARY_PATH', 'ldd', program])
    .matchAll(/(\S+) => (?:not found|(.*) \(0x)/g)]
    .map(([, name, path]) => ({ name: basename(name), path: path ? fs.realpathSync(path) : '' }));
}

/**
 * conda writes its environment's path into libcrypto, for the configuration, the CA certificates
 * and loadable modules. That path becomes /etc, padded with slashes so that no offset changes.
 */
function relocated(library) {
  const text = library.toString('latin1');
  const prefix = /OPENSSLDIR: "(\/[^\0]*)\/ssl"\0/.exec(text)?.[1];
  if (prefix === undefined) return library;
  if (prefix.length < '/etc'.length) throw refusal('is installed under too short a path');
  const etc = '/etc'.padStart(prefix.length, '/');
  return Buffer.from(['/ssl', '/lib/']
    .reduce((result, dir) => result.replaceAll(prefix + dir, etc + dir), text), 'latin1');
}

/** conda leaves most licence files in its package cache. */
function condaLicence({ name, version, license, files, extracted_package_dir: cache = '' }) {
  const dir = join(cache, 'info/licenses');
  const paths = fs.existsSync(dir) ? pathsIn(dir, '-type', 'f').map((path) => join(dir, path))
    : files.filter((path) => path.startsWith('share/licenses/')).map((path) => join(PREFIX, path));
  if (paths.length === 0 && license !== NEEDS_NO_TEXT) {
    throw new Error(`the licence of ${name} is missing from conda's package cache: create the ` +
      `environment ${PREFIX} again`);
  }
  return [`==== ${name} ${version} (${license}) ====\n`,
    ...paths.map((path) => fs.readFileSync(path, 'utf8'))].join('\n');
}

/** @returns the licences of Node and the libraries */
function stageCondaLibraries(root) {
  const libraries = librariesOf(process.execPath)
    .filter(({ path }) => path.startsWith(`${PREFIX}/`));
  for (const { name, path } of libraries) {
    const bytes = fs.readFileSync(path);
    write(join(root, NODE_LIBRARIES, name), name.startsWith('libcrypto.') ? relocated(bytes) : bytes);
  }
  const used = new Set([process.execPath, ...libraries.map(({ path }) => path)]);
  return fs.readdirSync(CONDA_RECORDS).filter((name) => name.endsWith('.json')).sort()
    .map((name) => JSON.parse(fs.readFileSync(join(CONDA_RECORDS, name), 'utf8')))
    .filter(({ files }) => files.some((path) => used.has(join(PREFIX, path))))
    .map(condaLicence).join('\n');
}

function ownLicence() {
  const path = ['LICENSE', 'share/doc/nodejs/LICENSE', 'share/doc/node/LICENSE']
    .map((name) => join(PREFIX, name)).find((candidate) => fs.existsSync(candidate));
  if (path === undefined) throw refusal('has no LICENSE file');
  return fs.readFileSync(path);
}

/** @returns what the packages' metadata has to declare */
export function stageNode(root) {
  const [node, hasLibraries] = [join(root, NODE_PATH), fs.existsSync(CONDA_RECORDS)];
  fs.mkdirSync(dirname(node), { recursive: true });
  fs.copyFileSync(process.execPath, node);
  const licences = hasLibraries ? stageCondaLibraries(root) : null;
  const system = librariesOf(node).filter(({ path }) => !path.startsWith(fs.realpathSync(root)));
  const extra = system.find(({ name }) => !BASE_LIBRARY.test(name));
  if (extra !== undefined) throw refusal(`needs ${extra.name}`);
  write(join(root, NODE_LICENCE), licences ?? ownLicence());
  return { hasLibraries, needsAtomic: system.some(({ name }) => name.startsWith('libatomic.')) };
}
