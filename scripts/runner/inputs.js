/**
 * Finds the source files that can affect a test, from the text of the compiled modules.
 *
 * Code reaches a file of the checkout through an import, or through one of the LOCATORS. A use of a
 * locator with a literal path adds that file or directory. Any other use makes the test depend on
 * the whole checkout, so the result may be too large, but never too small.
 *
 * An input is a prefix of source paths; the empty prefix matches every file.
 */
import { existsSync, readdirSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { ROOT, readIfExists } from './checkout.js';

const EVERYTHING = '';
/** The inputs of every test: the core, the reference data, the build and the runner. */
const COMMON = ['assembly/', 'asconfig.json', 'package.json', 'package-lock.json', 'tsconfig.json',
  'scripts/', 'test/fixtures/', 'test/vectors/', 'test/expected-skips.txt',
  'test/lib/no_async_hooks.ts'];
/** What the bundled programs contain or read. */
const PROGRAMS = ['host/', 'packaging/', 'docs/man/'];
const LOCATORS = /\b(repoDir|programPath|programUrl|packageUrl|import\.meta|process\.cwd)\b/;
const COMPUTED_IMPORT = /(?<!\.|async )\bimport\((?!["'])/;
/** The working directory of a test is the checkout. */
const RELATIVE_READ =
  /(Sync|readFile|fork)\(["'`](\.\/)?((dist|host|test|bench|docs|examples|packaging)\b|\w+\.md)/;
/** These modules define the locators, and themselves read only COMMON files. */
const DEFINES_LOCATORS = ['dist/test/lib/shared.js', 'dist/host/env/paths.js'];
/** Simulations import these functions, which start no program, from the rig for real mounts. */
const RIG = 'dist/test/lib/mounted.js';
const RIG_UTILITIES = /^\{(\s*(nightly|skipUnlessNightly|skipWithout|freePort),?)+\s*\}$/;

const COMMENT_LINES = /^ *(\/\*\*[^]*?\*\/|\/\/.*)/gm;
const STATIC_IMPORT = /^(?:import|export) (?:([\w\s{},*$]+) from )?["']([^"']+)["'];$/gm;

/** Each use of a locator that is understood, and the path that it refers to, if any. */
const REFERENCES = [
  [/\b(?:import|createRequire\(import\.meta\.url\))\(["'](\.[^"']+)["']\)/g, join],
  [/\bnew URL\(["']([^"']+\.js)["'], import\.meta\.url\)/g, join],
  [/\bnew URL\("((?:\.\.\/)+host\/[\w/]+\/)", import\.meta\.url\)/g, join],
  [/\bimport\.meta\.resolve\("(\.[^"]+)"\)/g, join],
  [/\bjoin\(import\.meta\.dirname, "([^"]+\.js)"\)/g, join],
  [/\bjoin\(repoDir((?:, "[^"]+")+)(?=[,)])/g, (_, list) => join(...JSON.parse(`[""${list}]`))],
  [/\$\{repoDir\}\/([\w./-]+)/g, (_, path) => path],
  [/\bpackageUrl\(["']([^"']+)["']\)/g, (_, path) => path],
  [/\bprogramUrl\(["']([^"']+)["']\)/g, (_, path) => `dist/host/${path}`],
  [/\bprogramPath\(/g, () => 'dist/program/'],
  // A package, or the module itself as a program or a module hook.
  [/\bregister\(import\.meta\.url\)/g, () => null],
  [/\bcreateRequire\(import\.meta\.url\)\((?=["'`][\w@])/g, () => null],
  [/(ifProgram\(|fork\(\s*fileURLToPath\(|(script:|===) fileURLToPath\()import\.meta\.url/g,
    () => null],
];

/** The inputs behind a path that is not a compiled module. */
function inputsOfPath(path) {
  if (path.startsWith('dist/program')) return PROGRAMS;
  // The inputs of a single script, or of other build output, are not analysed.
  if (/^(dist|scripts\/|\.+(\/|$))/.test(path)) return [EVERYTHING];
  // An example can import the package by its name, unless it is a shell script.
  if (path.startsWith('examples') && !path.endsWith('.sh')) return [path, ...PROGRAMS];
  return [path];
}

/** Any module of a compiled directory may be read or started, including a new or removed one. */
function addDirectory(module, dir) {
  module.reads.push(dir.slice('dist/'.length));
  if (!existsSync(join(ROOT, dir))) return;

  for (const name of readdirSync(join(ROOT, dir), { recursive: true })) {
    if (name.endsWith('.js')) module.loads.push(join(dir, name));
  }
}

function parseModule(path) {
  const code = (readIfExists(path) ?? '').replace(COMMENT_LINES, '');
  const module = { path, code, imports: [], loads: [], reads: [] };

  let rest = code.replace(STATIC_IMPORT, (_, names = '', specifier) => {
    const target = join(dirname(path), specifier);
    const isLoadedOnly = target === RIG && RIG_UTILITIES.test(names);
    if (specifier.startsWith('.')) module.imports.push({ path: target, isLoadedOnly });
    // A locator that is renamed cannot be followed.
    return names.match(/\w+ as /g)?.join('') ?? '';
  });
  if (DEFINES_LOCATORS.includes(path)) return module;

  for (const [pattern, pathOf] of REFERENCES) {
    rest = rest.replace(pattern, (_, literal) => {
      const target = pathOf(dirname(path), literal);
      if (target === null) return '';
      if (/^dist\/(host|test|bench)\/.*\.js$/.test(target)) module.loads.push(target);
      else if (/^dist\/host\/.*\/$/.test(target)) addDirectory(module, target);
      else module.reads.push(...inputsOfPath(target));
      return '';
    });
  }
  if ([LOCATORS, COMPUTED_IMPORT, RELATIVE_READ].some((pattern) => pattern.test(rest))) {
    module.reads.push(EVERYTHING);
  }
  return module;
}

const parsed = new Map();

function moduleAt(path) {
  if (!parsed.has(path)) parsed.set(path, parseModule(path));
  return parsed.get(path);
}

/** A compiled module, and all modules that it imports or starts, directly or not. */
export function importedModules(path) {
  const modules = new Set([moduleAt(path)]);
  for (const { imports, loads } of modules) {
    for (const entry of imports) modules.add(moduleAt(entry.path));
    for (const other of loads) modules.add(moduleAt(other));
  }
  return [...modules];
}

/** @returns a function that says whether a source path can affect the test file */
export function inputsOf(file) {
  const modules = importedModules(file.path);
  const sources = new Set(modules.map(({ path }) => path.replace(/^dist\/(.*)\.js$/, '$1.ts')));

  const usesRig = modules.some(({ imports, loads }) =>
    loads.includes(RIG) || imports.some((entry) => entry.path === RIG && !entry.isLoadedOnly));
  const reads = modules.filter(({ path }) => path !== RIG || usesRig).flatMap((m) => m.reads);
  const prefixes = [...new Set([...COMMON, ...reads])];

  return (path) => sources.has(path) || prefixes.some((prefix) => path.startsWith(prefix));
}
