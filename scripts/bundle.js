/**
 * Makes what the package runs out of what the compiler wrote: some thirty files instead of some two
 * hundred, which starts a command in a third of the time.
 *
 *   dist/program/lib/     the programs of package.json's `bin`, the daemon, its threads, and the
 *                         library, with the parts they share; npm packages but the one that loads
 *                         files of its own are inside, their licences beside them
 *   dist/program/types/   the declarations that the library's face needs
 *   dist/program/page/    the web page of `scoutfs dashboard`, from host/cli/dashboard/page/
 *
 * All programs lie in one folder, because a module finds the program of a thread or daemon beside
 * itself, and at the depth of the modules they are made of, because those find the core and the
 * manual pages from there. Names are kept, so stack traces can be read. What has not changed is not
 * touched, since daemons may run from here that start threads later. Run after the compiler.
 */
import { existsSync, mkdirSync, readFileSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { basename, dirname, join, relative, resolve } from 'node:path';
import { build } from 'esbuild';
import { precompile } from './precompile.js';

const HOST = 'dist/host';
const PAGE = 'host/cli/dashboard/page';
const OUT = 'dist/program';
/** It loads a native module from its own folder. */
const EXTERNAL = ['koffi'];
/** Files that begin with these are programs. */
const [HASH, BANG] = Buffer.from('#!');
const BACKGROUND = ['cli/daemon_main.js', 'server/quorum/worker.js', 'super/merge_main.js',
  'super/metrics/metrics_main.js'];
/** Loaded on first use, so that they do not slow the start of other commands. */
const LAZY = ['env/archive_libs.js'];
/** They start with each mount, and again and again in scripts: scripts/precompile.js. */
const OFTEN = ['cli/scoutfs.js', 'cli/mount.scoutfs.js', 'cli/scoutfs-fenced.js',
  'cli/daemon_main.js', 'server/quorum/worker.js'];

const root = resolve(import.meta.dirname, '..');
process.chdir(root);
const { bin } = JSON.parse(readFileSync('package.json', 'utf8'));
const programs = [...new Set(Object.values(bin))].map((path) => join(HOST, 'cli', basename(path)));
const library = join(HOST, 'index.js');

const entries = [...programs,
  ...[...BACKGROUND, ...LAZY].map((path) => join(HOST, path)), library];
const often = OFTEN.map((path) => join(HOST, path));
const quick = await precompile(often, join(OUT, 'lib'), EXTERNAL);
const { metafile, outputFiles } = await build({
  entryPoints: entries.filter((path) => !often.includes(path)),
  outdir: join(OUT, 'lib'), entryNames: '[name]', chunkNames: 'part-[hash]',
  bundle: true, splitting: true, format: 'esm', platform: 'node', target: 'node20',
  external: EXTERNAL, metafile: true, write: false, logLevel: 'warning',
  // Packages in CommonJS ask for Node's modules in their own way.
  banner: { js: 'import { createRequire as requireOf } from "node:module";\n' +
    'const require = requireOf(import.meta.url);' },
});
const page = await build({
  entryPoints: [`${PAGE}/page.ts`], outdir: join(OUT, 'page'), bundle: true, minify: true,
  format: 'esm', platform: 'browser', target: 'es2022', metafile: true, write: false,
  logLevel: 'warning',
});
const files = new Map([...quick.files, ...[...outputFiles, ...page.outputFiles]
  .map((f) => [relative(root, f.path), f.contents])]);
files.set(join(OUT, 'page', 'index.html'), readFileSync(`${PAGE}/index.html`));
files.set(join(OUT, 'page', 'page.css'), Buffer.concat(
  ['node_modules/uplot/dist/uPlot.min.css', `${PAGE}/page.css`].map((f) => readFileSync(f))));
files.set(join(OUT, 'lib', 'LICENSES.txt'), Buffer.from(
  licences([metafile, quick, page.metafile].flatMap(({ inputs }) => Object.keys(inputs)))));
for (const file of declarations(library.replace(/\.js$/, '.d.ts'))) {
  files.set(join(OUT, 'types', relative(HOST, file)), readFileSync(file));
}
for (const [path, bytes] of files) {
  if (existsSync(path) && readFileSync(path).equals(bytes)) continue;
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, bytes, { mode: bytes[0] === HASH && bytes[1] === BANG ? 0o755 : 0o644 });
}
for (const entry of readdirSync(OUT, { recursive: true, withFileTypes: true })) {
  const path = join(entry.parentPath, entry.name);
  if (entry.isFile() && !files.has(path)) rmSync(path);
}

/** Licences of the npm packages that these inputs belong to. */
function licences(inputs) {
  const folders = new Set(inputs.flatMap((path) =>
    /^(.*node_modules\/(?:@[^/]+\/)?[^/]+)\//.exec(path)?.[1] ?? []));
  return [...folders].sort().map((folder) => {
    const { name, version, license } = JSON.parse(readFileSync(join(folder, 'package.json'), 'utf8'));
    const file = ['LICENSE', 'LICENSE.md', 'license', 'LICENSE.txt']
      .map((n) => join(folder, n)).find((path) => existsSync(path));
    return `${name} ${version} (${license})\n\n${file === undefined ? '' : readFileSync(file, 'utf8')}`;
  }).join(`\n${'-'.repeat(80)}\n\n`);
}

/** A declaration file and all that it imports. */
function declarations(file, seen = new Set()) {
  if (seen.has(file)) return seen;
  seen.add(file);
  for (const [, path] of readFileSync(file, 'utf8').matchAll(/(?:from |import\()'(\.[^']+)\.js'/g)) {
    declarations(join(dirname(file), `${path}.d.ts`), seen);
  }
  return seen;
}
