/**
 * Bundles the compiler's output for the package: about 30 files instead of about 200, which cuts a
 * command's startup time to a third.
 *
 *   dist/program/lib/     the programs of package.json's `bin`, the daemon, its threads, the
 *                         library and their shared chunks. npm packages are bundled, except
 *                         package.json's `dependencies`; their licences are in LICENSES.txt
 *   dist/program/types/   the declarations of the library's API
 *   dist/program/page/    the web page of `scoutfs dashboard`, from host/admin/dashboard/page/
 *
 * All programs are in one directory, because a module looks for a thread's or daemon's program next
 * to itself. That directory is at the same depth as the source modules, because they locate the
 * core and the man pages by relative path. Names are not minified, so that stack traces are
 * readable. Unchanged files are not rewritten, because running daemons may start threads from them
 * later. scripts/build.js runs it after the compiler.
 */
import { existsSync, mkdirSync, readFileSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { basename, dirname, join, relative, resolve } from 'node:path';
import { build } from 'esbuild';
import { FREQUENT_COMMANDS } from '../dist/host/cli/commands/frequent.js';
import { licenceText } from './licences.js';
import { precompile } from './precompile.js';

const HOST = 'dist/host';
const PAGE = 'host/admin/dashboard/page';
const OUT = 'dist/program';
/** Files that begin with these bytes are executables. */
const [HASH, BANG] = Buffer.from('#!');
const BACKGROUND = ['cli/daemon_main.js', 'server/quorum/worker.js', 'super/merge_main.js',
  'super/metrics/metrics_main.js', 'env/fuse/sync_helper_main.js', 'env/os/log_thread_main.js',
  'env/fuse/shrink_cache_main.js', 'archiver/pool/worker_main.js',
  'admin/doctor/state_probe_main.js', 'env/fuse/request_reader_main.js',
  'env/fuse/kernel_refs_main.js', 'env/pipeline/hash_main.js',
  'env/os/directory_child_main.js', 'archiver/recovery/offline/encode_main.js'];
/** Loaded on first use, so that they do not slow the start of other commands. */
const LAZY = ['env/archive_libs.js'];
/**
 * Started for every mount, or repeatedly from scripts. These are precompiled (precompile.js), and
 * so is every program of `bin`, because a precompiled program checks the version of Node first.
 */
const OFTEN = ['cli/daemon_main.js', 'server/quorum/worker.js',
  'cli/scoutfs_archive.js', 'cli/scoutfs_frequent.js', 'admin/doctor/state_probe_main.js'];
/** Smaller programs that run instead of `scoutfs`, with the commands that select them. */
const SUBSETS = {
  scoutfs: { scoutfs_archive: ['archive'], scoutfs_frequent: [...FREQUENT_COMMANDS.keys()] },
};

const root = resolve(import.meta.dirname, '..');
process.chdir(root);
const { bin, dependencies } = JSON.parse(readFileSync('package.json', 'utf8'));
const external = Object.keys(dependencies);
const programs = [...new Set(Object.values(bin))].map((path) => join(HOST, 'cli', basename(path)));
const library = join(HOST, 'index.js');

const entries = [...[...BACKGROUND, ...LAZY].map((path) => join(HOST, path)), library];
const often = [...programs, ...OFTEN.map((path) => join(HOST, path))];
const quick = await precompile(often, join(OUT, 'lib'), external, SUBSETS);
const { metafile, outputFiles } = await build({
  entryPoints: entries.filter((path) => !often.includes(path)),
  outdir: join(OUT, 'lib'), entryNames: '[name]', chunkNames: 'part-[hash]',
  bundle: true, splitting: true, format: 'esm', platform: 'node', target: 'node26',
  external, metafile: true, write: false, logLevel: 'warning',
  // CommonJS packages load Node's modules with require().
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
files.set(join(OUT, 'lib', 'LICENSES.txt'), Buffer.from(licenceText(
  [metafile, quick, page.metafile].flatMap(({ inputs }) => Object.keys(inputs)),
  'node_modules/assemblyscript')));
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

/** A declaration file and all that it imports. */
function declarations(file, seen = new Set()) {
  if (seen.has(file)) return seen;
  seen.add(file);
  for (const [, path] of readFileSync(file, 'utf8').matchAll(/(?:from |import\()'(\.[^']+)\.js'/g)) {
    declarations(join(dirname(file), `${path}.d.ts`), seen);
  }
  return seen;
}
