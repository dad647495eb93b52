/**
 * Halves the startup time of programs: each becomes one file, with a V8 code cache next to it.
 *
 *   NAME.js                 the entry point: passes the program's name to start.cjs
 *   start.cjs               runs a program from source and compiled code
 *   old_node.cjs            runs instead of the program if Node is too old
 *   NAME-HASH.cjs           the program, as CommonJS, because V8 accepts no code cache for ES
 *   modules
 *   NAME-HASH.NODE.code     its code cache, for the exact Node version of the build
 *
 * Loading a code cache takes time in proportion to its size. The entry point of a large program can
 * therefore select a subset by its first argument. A subset has no entry point of its own.
 *
 * With another Node version, or with flags that affect compilation, the source is compiled as
 * usual. The hash ties the cache to the source, because V8 compares only the source length. Line
 * numbers are preserved, so that stack traces are readable.
 */
import { createHash } from 'node:crypto';
import { existsSync, readFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { build } from 'esbuild';
import ts from 'typescript';
import { CACHE_SUFFIX, HEAD, TAIL, compile } from './code_cache.js';
import { NODE_MIN } from './node_min.js';

const HASH_DIGITS = 8;
/** Node's exit status for an unsettled top-level await. */
const UNFINISHED_STATUS = 13;
/** esbuild copies the exports of a built-in module for every importer. */
const IMPORT_FS = '__toESM(require("node:fs"), 1)';
const SHARED_FS = `(sharedFs ??= ${IMPORT_FS})`;

/** Node 12 must reach the refusal, and knows neither `??` nor `require('node:fs')`. */
const START = `/** Runs a program of this directory; see scripts/precompile.js of the source. */
'use strict';
const { readFileSync } = require('fs');
const { createRequire } = require('module');
const { Script } = require('vm');

function compiled(path) {
  try {
    return readFileSync(\`\${path}.\${process.version}-\${process.arch}.code\`);
  } catch {
    return undefined;
  }
}

/**
 * V8 rejects a code cache if any flag differs, even the heap limit. The main thread's heap already
 * has its limit, so the flag can be cleared for the duration of the work.
 */
function withoutHeapFlag(work) {
  const flag = process.execArgv.findLast((word) => word.startsWith('--max-old-space-size='));
  if (flag === undefined || !require('node:worker_threads').isMainThread) return work();

  const { setFlagsFromString } = require('node:v8');
  setFlagsFromString('--max-old-space-size=0');
  const result = work();
  setFlagsFromString(flag);
  return result;
}

/** @returns a promise that resolves when the program finishes */
module.exports = (name) => {
  // An older Node would report only a syntax error.
  if (parseInt(process.versions.node, 10) < ${NODE_MIN}) {
    const program = name.slice(0, name.lastIndexOf('-'));
    process.exit(require('./old_node.cjs')(program, ${NODE_MIN}));
  }

  const path = \`\${__dirname}/\${name}\`;
  const filename = \`\${path}.cjs\`;
  const source = ${JSON.stringify(HEAD)} +
    readFileSync(filename, 'latin1') + ${JSON.stringify(TAIL)};
  const program = { exports: {} };
  withoutHeapFlag(() => new Script(source, { filename, cachedData: compiled(path) }))
    .runInThisContext()(program.exports, createRequire(filename), program, filename, __dirname);
  return program.exports.ended;
};

/** As a top-level await, which Node 12 cannot parse: a program that never finishes has failed. */
module.exports.command = async (name) => {
  const fail = () => {
    console.error('scoutfs: internal error: the program has not finished');
    process.exitCode = ${UNFINISHED_STATUS};
  };
  process.once('beforeExit', fail);
  await module.exports(name);
  process.off('beforeExit', fail);
};
`;

/** @param choices pairs of a first argument and the subset that it selects */
function launcher(name, isCommand, choices) {
  const chosen = choices.length === 0 ? ''
    : `new Map(${JSON.stringify(choices)}).get(process.argv[2]) || `;
  const header = "import { createRequire } from 'module';";
  const start = "createRequire(import.meta.url)('./start.cjs')";
  return isCommand ? `#!/usr/bin/env node\n${header}\n${start}.command(${chosen}'${name}');\n`
    : `${header}\nawait ${start}(${chosen}'${name}');\n`;
}

/** start.cjs reads the source as Latin-1, and esbuild does not escape regular expressions. */
function asciiOnly(source) {
  return source.replace(/[\x80-\uffff]/g,
    (char) => `\\u${char.charCodeAt(0).toString(16).padStart(4, '0')}`);
}

/** Whether the node contains an await outside any function. */
function waits(node) {
  if (ts.isFunctionLike(node)) return false;
  return ts.isAwaitExpression(node) || (ts.forEachChild(node, waits) ?? false);
}

/** CommonJS has no top-level await: wraps everything from the first one in an async function. */
function withoutTopLevelAwait(path) {
  const text = readFileSync(path, 'utf8');
  const file = ts.createSourceFile(path, text, ts.ScriptTarget.Latest);
  const start = file.statements.find(waits)?.getStart(file);
  return start === undefined ? text
    : `${text.slice(0, start)}export const ended = (async () => { ${text.slice(start)}\n})();`;
}

/** A program gets only those modules behind host/archiver.ts that it uses. */
const leanArchiver = {
  name: 'lean-archiver',
  setup(builder) {
    builder.onResolve({ filter: /^\.\/archiver\// }, ({ path, resolveDir }) =>
      ({ path: join(resolveDir, path), sideEffects: false }));
  },
};

/**
 * @param entries files that the compiler wrote
 * @param external packages that are not put into the programs
 * @param subsets by program: the entries that are its subsets, with their first arguments
 * @returns file contents by path, and the bundled inputs
 */
export async function precompile(entries, outdir, external, subsets = {}) {
  const { metafile: { inputs }, outputFiles } = await build({
    entryPoints: entries, outdir, entryNames: '[name]', bundle: true, format: 'cjs',
    platform: 'node', target: 'node26', external, logLevel: 'warning',
    metafile: true, write: false,
    define: { 'import.meta.url': 'moduleUrl' },
    banner: {
      js: 'const moduleUrl = require("node:url").pathToFileURL(__filename).href; let sharedFs;' },
    plugins: [leanArchiver, { name: 'top-level await', setup: ({ onLoad }) => {
      onLoad({ filter: /\.js$/ }, ({ path }) => entries.some((entry) => path.endsWith(`/${entry}`))
        ? { contents: withoutTopLevelAwait(path) } : undefined);
    } }],
  });
  const files = new Map([
    [join(outdir, 'old_node.cjs'), readFileSync(join(import.meta.dirname, 'old_node.cjs'))],
    [join(outdir, 'start.cjs'), Buffer.from(START)],
  ]);
  const programs = new Map();
  for (const { path, text } of outputFiles) {
    const isCommand = text.startsWith('#!');
    const source = asciiOnly(isCommand ? `//${text}` : text).replaceAll(IMPORT_FS, SHARED_FS);
    const hash = createHash('sha256').update(HEAD + source).digest('hex').slice(0, HASH_DIGITS);
    const [program, name] = [basename(path, '.js'), `${basename(path, '.js')}-${hash}`];
    const file = join(outdir, name);
    files.set(`${file}.cjs`, Buffer.from(source));
    const code = file + CACHE_SUFFIX;
    files.set(code, existsSync(code) ? readFileSync(code) : compile(source, `${file}.cjs`));
    programs.set(program, { name, isCommand });
  }

  // Written last, because a program may be started during the build.
  for (const [program, { name, isCommand }] of programs) {
    if (Object.values(subsets).some((ofProgram) => program in ofProgram)) continue;
    const choices = Object.entries(subsets[program] ?? {})
      .flatMap(([subset, words]) => words.map((word) => [word, programs.get(subset).name]));
    files.set(join(outdir, `${program}.js`), Buffer.from(launcher(name, isCommand, choices)));
  }
  return { files, inputs };
}
