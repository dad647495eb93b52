/**
 * Runs tests, shows how far it is, and says at the end what failed.
 *
 *   node scripts/test.js quick             what `npm test` runs: all that needs no mount, and the
 *                                          package itself, installed, mounted and checked
 *   node scripts/test.js mounted           the others: real mounts, alone and in clusters
 *   node scripts/test.js long              what scripts/nightly runs: the long forms of all that have one
 *   node scripts/test.js quick disk fs/    of these, files whose path has one of the words
 *
 * A line for each file that has ended has its place, its time, and `failed` if it did. What failed is
 * told again at the end, since of a long log often only the end is kept. The last line is
 * `N passed, N failed`: assertions, without skipped and to-do ones.
 *
 * Every file is a process of its own, as when it is run by hand: `tap run` would load its hooks
 * into each, which costs as much processor time as most files need. Those of node-tap itself are
 * taken away (test/lib/no_async_hooks.ts), and its 260 modules are one here, which loads in half
 * the time. The longest files begin first, so that none is left alone at the end.
 */
import { spawn } from 'node:child_process';
import { mkdirSync, readFileSync, readdirSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { build } from 'esbuild';
import { Parser } from 'tap-parser';

const ROOT = resolve(import.meta.dirname, '..', 'dist', 'test');
/** Threads that collect garbage side by side cost more than they save while all cores are busy. */
const NODE_OPTIONS = ['--single-threaded-gc', '--import', join(ROOT, 'lib', 'no_async_hooks.js')];
/** Folders and files whose tests mount for real. */
const MOUNTED = /^(mounted|coherence|failover|exercise|fuse\/posix)\//;
/** The one of them that is quick and shows a mount from end to end; it asks npm for packages. */
const END_TO_END = 'mounted/package.test.js';
/**
 * Only whoever speaks TLS needs these certificates, but every Node reads them at its start, which
 * takes as long as all else it does there.
 */
const { NODE_EXTRA_CA_CERTS: certificates, ...environment } = process.env;
/** A test without a limit of its own gives up after this. */
const TIMEOUT_S = 900;
const LONG_TIMEOUT_S = 30_000;
/** Lines of what node-tap says of one failure. */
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
    // Those of coherence/ ask through their kit.
    has: (path) => path.startsWith('coherence/') ||
      readFileSync(join(ROOT, path), 'utf8').includes('nightly()'),
    // One cluster alone fills 26 GiB of images.
    jobs: 1,
    longest: [],
    env: { SCOUTFS_NIGHTLY: '1', TAP_TIMEOUT: `${LONG_TIMEOUT_S}` },
  },
};

/**
 * Puts node-tap as one module where the tests find it first. Below `@tapjs`, because node-tap
 * leaves lines of such folders out when it says where something failed.
 */
async function bundleTap() {
  const folder = join(ROOT, 'node_modules');
  await build({
    stdin: { contents: "export * from 'tap'; export { t as default } from 'tap';",
      resolveDir: import.meta.dirname },
    outfile: join(folder, '@tapjs', 'tap.js'),
    bundle: true, format: 'esm', platform: 'node', target: 'node20', logLevel: 'warning',
    banner: { js: 'import { createRequire as requireOf } from "node:module";\n' +
      'const require = requireOf(import.meta.url);' },
  });
  mkdirSync(join(folder, 'tap'), { recursive: true });
  writeFileSync(join(folder, 'tap', 'package.json'),
    JSON.stringify({ name: 'tap', type: 'module', main: '../@tapjs/tap.js' }));
}

/** Names of the files without their ending, the longest first. */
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
      // A crash outside every assertion shows only in how the process ended.
      const died = failed === 0 && (status !== 0 || totals === undefined);
      done({ name, tap, passed, failed: died ? 1 : failed,
        died: died ? `ended with ${signal ?? `status ${status}`}, not all was tried` : null });
    });
  });
}

/** Runs files, `jobs` at a time. @returns what `run` says of each */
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

/** What node-tap says of a failure, but for the source lines around it. */
function detail(diag) {
  const said = Object.entries(diag ?? {})
    .filter(([key]) => key !== 'source' && key !== 'args')
    .flatMap(([key, value]) => {
      const text = typeof value === 'string' ? value : JSON.stringify(value);
      return text.includes('\n') ? [`${key}:`, ...text.trimEnd().split('\n')] : [`${key}: ${text}`];
    });
  return said.slice(0, DETAIL_LINES).map((line) => `    ${line}`);
}

/** A line for each failed assertion of a file, and what is known of it. */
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
