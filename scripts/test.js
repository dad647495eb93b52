/**
 * Runs tests, shows progress, and lists the failures at the end.
 *
 *   node scripts/test.js quick             `npm test`: all tests that need no mount, plus one that
 *                                          installs, mounts and checks the package
 *   node scripts/test.js mounted           the others: real mounts, alone and in clusters
 *   node scripts/test.js long              scripts/nightly: all tests that have a nightly variant
 *   node scripts/test.js quick disk fs/    only the files whose path contains one of the words
 *
 * Each finished file prints a line with its number, its duration, and `failed` if it failed.
 * Failures are repeated at the end, because often only the tail of a long log is kept. The last
 * line is `N passed, N failed`; it counts assertions, excluding skipped and to-do ones.
 *
 * Every file runs in its own process, as when it is run by hand. `tap run` would load its hooks
 * into each process, which costs as much CPU time as most test files. node-tap's own async hooks
 * are disabled (test/lib/no_async_hooks.ts), and its 260 modules are bundled into one, which loads
 * in half the time. The longest files start first, so that none runs alone at the end.
 */
import { spawn } from 'node:child_process';
import { mkdirSync, readFileSync, readdirSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { build } from 'esbuild';
import { Parser } from 'tap-parser';

const ROOT = resolve(import.meta.dirname, '..', 'dist', 'test');
/** Parallel garbage collection costs more than it saves while all cores are busy. */
const NODE_OPTIONS = ['--single-threaded-gc', '--import', join(ROOT, 'lib', 'no_async_hooks.js')];
/** Directories whose tests use real mounts. */
const MOUNTED = /^(mounted|coherence|failover|exercise|fuse\/posix)\//;
/** The one mounted test in the quick suite: an end-to-end test. It needs the npm registry. */
const END_TO_END = 'mounted/package.test.js';
/**
 * Only TLS clients need these certificates, but every Node process reads them at startup, which
 * doubles its startup time.
 */
const { NODE_EXTRA_CA_CERTS: certificates, ...environment } = process.env;
/** Timeout for tests that set none. */
const TIMEOUT_S = 900;
const LONG_TIMEOUT_S = 30_000;
/** Maximum lines of node-tap diagnostics per failure. */
const DETAIL_LINES = 30;
const TOTALS = /^# \{ total: \d+(?:, pass: (\d+))?(?:, fail: (\d+))?.*\}$/gm;

/** `longest` are the files that take longest, the longest first; `env` is given to all. */
const GROUPS = {
  quick: {
    has: (path) => !MOUNTED.test(path) || path === END_TO_END,
    jobs: 3,
    longest: ['cluster/cluster', 'fuzz/volumes', 'power/power', 'cli/offline', 'core/merge',
      'core/btree', 'core/hostile_blocks', 'server/merge', 'fuse/waiting', 'mounted/package'],
  },
  mounted: {
    has: (path) => MOUNTED.test(path) && path !== END_TO_END,
    // Each waits for half of its time, so that four of them keep two cores busy.
    jobs: 4,
    longest: ['failover/namespaces', 'failover/reclaim', 'coherence/srch', 'failover/failover',
      'mounted/enospc', 'coherence/data', 'mounted/mount8', 'failover/storage',
      'coherence/locks', 'mounted/archive', 'mounted/bad_input', 'mounted/demo', 'mounted/cluster',
      'failover/members', 'coherence/names', 'failover/orphans', 'mounted/fixtures'],
  },
  long: {
    // The tests in coherence/ call nightly() through their kit.
    has: (path) => path.startsWith('coherence/') ||
      readFileSync(join(ROOT, path), 'utf8').includes('nightly()'),
    // One cluster alone fills 26 GiB of images.
    jobs: 1,
    longest: [],
    env: { SCOUTFS_NIGHTLY: '1', TAP_TIMEOUT: `${LONG_TIMEOUT_S}` },
  },
};

/**
 * Bundles node-tap into one module, where the tests resolve it first. It goes under `@tapjs`,
 * because node-tap omits such directories from the stack traces of failures.
 */
async function bundleTap() {
  const dir = join(ROOT, 'node_modules');
  await build({
    stdin: { contents: "export * from 'tap'; export { t as default } from 'tap';",
      resolveDir: import.meta.dirname },
    outfile: join(dir, '@tapjs', 'tap.js'),
    bundle: true, format: 'esm', platform: 'node', target: 'node20', logLevel: 'warning',
    banner: { js: 'import { createRequire as requireOf } from "node:module";\n' +
      'const require = requireOf(import.meta.url);' },
  });
  mkdirSync(join(dir, 'tap'), { recursive: true });
  writeFileSync(join(dir, 'tap', 'package.json'),
    JSON.stringify({ name: 'tap', type: 'module', main: '../@tapjs/tap.js' }));
}

/** File names without their extension, the longest-running first. */
function filesOf({ has, longest }, words) {
  const names = readdirSync(ROOT, { recursive: true }).filter((path) => path.endsWith('.test.js'))
    .filter(has).filter((path) => words.length === 0 || words.some((w) => path.includes(w)))
    .map((path) => path.replace(/\.test\.js$/, '')).sort();
  return [...longest.filter((name) => names.includes(name)),
    ...names.filter((name) => !longest.includes(name))];
}

/** Runs a file. @returns its TAP, and how many assertions passed and failed */
function run(name, env) {
  const file = `${name}.test.js`;
  const child = spawn(process.execPath, [...NODE_OPTIONS, join(ROOT, file)], {
    stdio: ['ignore', 'pipe', 'inherit'],
    env: { ...environment, TAP_TIMEOUT: `${TIMEOUT_S}`, ...env,
      ...file === END_TO_END ? { NODE_EXTRA_CA_CERTS: certificates } : {} },
  });
  const text = [];
  child.stdout.on('data', (bytes) => { text.push(bytes); });
  return new Promise((done) => {
    child.on('close', (status, signal) => {
      const tap = Buffer.concat(text).toString();
      const totals = [...tap.matchAll(TOTALS)].pop();
      const [passed, failed] = [Number(totals?.[1] ?? 0), Number(totals?.[2] ?? 0)];
      // A crash outside every assertion shows only in the exit status.
      const died = failed === 0 && (status !== 0 || totals === undefined);
      done({ name, tap, passed, failed: died ? 1 : failed,
        died: died ? `exited with ${signal ?? `status ${status}`} before the last test` : null });
    });
  });
}

/** Runs files, `jobs` at a time. @returns the result of `run` for each */
async function runAll(names, { jobs, env }) {
  const left = [...names];
  const results = [];
  const job = async () => {
    for (let name = left.shift(); name !== undefined; name = left.shift()) {
      const startMs = performance.now();
      const result = await run(name, env);
      results.push(result);
      const seconds = Math.round((performance.now() - startMs) / 1000);
      console.log(`${String(results.length).padStart(4)}/${names.length} ${
        String(seconds).padStart(5)} s  ${name}${result.failed === 0 ? '' : '  failed'}`);
    }
  };
  await Promise.all(Array.from({ length: jobs }, job));
  return results;
}

/** node-tap's diagnostics for a failure, without the source excerpt. */
function detail(diag) {
  const lines = Object.entries(diag ?? {})
    .filter(([key]) => key !== 'source' && key !== 'args')
    .flatMap(([key, value]) => {
      const text = typeof value === 'string' ? value : JSON.stringify(value);
      return text.includes('\n') ? [`${key}:`, ...text.trimEnd().split('\n')] : [`${key}: ${text}`];
    });
  return lines.slice(0, DETAIL_LINES).map((line) => `    ${line}`);
}

/** A line for each failed assertion of a file, followed by its diagnostics. */
function failures({ name, tap, died }) {
  const failed = Parser.parse(tap, { flat: true })
    .filter(([kind, result]) => kind === 'assert' && !result.ok && !result.todo && !result.skip)
    .flatMap(([, result]) => [`failed: ${name}: ${result.fullname}`, ...detail(result.diag)]);
  return died === null ? failed : [...failed, `failed: ${name}: ${died}`];
}

const [group, ...words] = process.argv.slice(2);
const names = group in GROUPS ? filesOf(GROUPS[group], words) : [];
if (names.length === 0) {
  console.error(`usage: node scripts/test.js ${Object.keys(GROUPS).join('|')} [WORD...]: no such test`);
  process.exit(2);
}
await bundleTap();
const results = await runAll(names, GROUPS[group]);
for (const line of results.filter((r) => r.failed > 0).flatMap(failures)) console.log(line);
const sum = (of) => results.reduce((total, r) => total + r[of], 0);
console.log(`\n${sum('passed')} passed, ${sum('failed')} failed`);
process.exitCode = sum('failed') === 0 ? 0 : 1;
