/**
 * Builds what has changed since the last build. It does not check types: `npm run types` does.
 *
 *   node scripts/build.js product    the core, host/ and the programs in dist/program
 *   node scripts/build.js            also test/ and bench/
 *
 * npm runs the first form on `npm ci` and on every `npx scoutfs`, so a build with nothing to do
 * loads no compiler. host/ is compiled by TypeScript, because the simulators' mutations match the
 * text of its output. The rest goes through esbuild, which is much faster.
 */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join, resolve } from 'node:path';
import { NODE_MIN } from './node_min.js';

const LOCK = 'package-lock.json';
/** A change to one of these compiles all modules again. */
const SETTINGS = ['tsconfig.json', 'package.json', LOCK, 'scripts/build.js'];
const PAGE = 'host/admin/dashboard/page/';
const LIBRARY = 'host/index.ts';
const CORE = 'build/core.wasm';
const OUTPUT = /\.(js|js\.map|d\.ts)$/;

function filesBelow(dir) {
  return fs.existsSync(dir) ? fs.readdirSync(dir, { recursive: true }).map((f) => join(dir, f)) : [];
}

/** By ctime, because a file that is renamed over another keeps its mtime. */
function changedSince(stamp, paths) {
  const builtMs = fs.statSync(stamp, { throwIfNoEntry: false })?.mtimeMs ?? -Infinity;
  return paths.filter((path) => fs.statSync(path, { throwIfNoEntry: false })?.ctimeMs >= builtMs);
}

/**
 * Calls `work` with the changed modules if anything in `dirs` or `others` has changed. The stamp
 * gets the starting time, and only on success, so an edit during a build is not missed.
 */
async function update(stamp, dirs, others, work) {
  const [startedAt, paths] = [new Date(), dirs.flatMap(filesBelow)];
  const isAllStale = changedSince(stamp, SETTINGS).length > 0;
  const changed = new Set(isAllStale ? paths : changedSince(stamp, [...paths, ...dirs, ...others]));
  const modules = paths.filter((path) => /(?<!\.d)\.ts$/.test(path) && !path.startsWith(PAGE) &&
    (changed.has(path) || !fs.existsSync(join('dist', path.replace(/ts$/, 'js')))));
  if (changed.size + modules.length === 0) return;
  dirs.forEach(prune);
  await work(modules);
  fs.writeFileSync(stamp, '');
  fs.utimesSync(stamp, startedAt, startedAt);
}

/**
 * Removes compiled files whose source is gone. Otherwise a moved test would run twice, and a module
 * that is loaded by its old path would fail only in a fresh clone.
 */
function prune(dir) {
  for (const path of filesBelow(join('dist', dir))) {
    // The test runner keeps its bundle of node-tap there.
    if (path.includes('/node_modules/') || !OUTPUT.test(path)) continue;
    if (!fs.existsSync(path.slice('dist/'.length).replace(OUTPUT, '.ts'))) fs.rmSync(path);
  }
}

function node(...args) {
  try {
    execFileSync(process.execPath, args, { stdio: 'inherit' });
  } catch {
    // The program has printed its errors.
    process.exit(1);
  }
}

/** Compiles modules of host/, and declares the library's API. */
async function compileHost(modules) {
  const { default: ts } = await import('typescript');
  const { config } = ts.readConfigFile('tsconfig.json', ts.sys.readFile);
  const { options } = ts.parseJsonConfigFileContent({ ...config, include: [LIBRARY] }, ts.sys, '.');
  const emit = (roots, more) => {
    const program = ts.createProgram(roots,
      { ...options, noEmit: false, incremental: false, noCheck: true, ...more });
    const errors = program.getSyntacticDiagnostics();
    if (errors.length === 0) return void program.emit();
    console.error(ts.formatDiagnostics(errors, ts.createCompilerHost(options)));
    process.exit(1);
  };
  // With `isolatedModules`, the output of a module does not depend on its imports.
  emit(modules, { noResolve: true, noLib: true, types: [], declaration: false,
    module: ts.ModuleKind.ESNext, moduleResolution: ts.ModuleResolutionKind.Bundler });
  emit([LIBRARY, 'host/env/webassembly.d.ts'], { emitDeclarationOnly: true });
}

async function transpile(entryPoints) {
  const { build } = await import('esbuild');
  await build({ entryPoints, outbase: '.', outdir: 'dist', target: 'node26', sourcemap: true,
    sourcesContent: false, logLevel: 'warning' }).catch(() => process.exit(1));
}

// npm only warns of an older Node.
if (parseInt(process.versions.node, 10) < NODE_MIN) {
  console.error(`build: this is Node ${process.versions.node}; install Node ${NODE_MIN} or later`);
  process.exit(1);
}

process.chdir(resolve(import.meta.dirname, '..'));
const args = process.argv.slice(2);
if (!['', 'product'].includes(args.join(' '))) {
  console.error('usage: node scripts/build.js [product]');
  process.exit(2);
}
if (changedSince(CORE, [...filesBelow('assembly'), 'asconfig.json', LOCK]).length > 0) {
  node('node_modules/assemblyscript/bin/asc.js', 'assembly/index.ts', '--target', 'release');
}
// The programs' code cache fits only the Node version of the build.
const stamp = `dist/program.${process.version}`;
for (const name of fs.existsSync('dist') ? fs.readdirSync('dist') : []) {
  const isVoid = `dist/${name}` !== stamp || !fs.existsSync('dist/program');
  if (name.startsWith('program.') && isVoid) fs.rmSync(`dist/${name}`);
}
await update(stamp, ['host'], filesBelow('scripts'), async (modules) => {
  await compileHost(modules);
  node('scripts/bundle.js');
});
if (args.length === 0) await update('dist/.tests', ['test', 'bench'], [], transpile);
