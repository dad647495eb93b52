/**
 * Runs tests, shows progress, and lists the failures at the end.
 *
 *   node scripts/test.js quick             `npm test`: fast tests that need no mount, and one that
 *                                          installs, mounts and checks the package
 *   node scripts/test.js slow              `*.slow.test.ts`: simulators, fuzzers, property tests
 *   node scripts/test.js mounted           tests on real mounts
 *   node scripts/test.js sync-log          most of those, on volumes with the sync log
 *   node scripts/test.js long              scripts/nightly: all tests that have a nightly variant
 *   node scripts/test.js coverage          scripts/coverage.js: `quick` and `slow`
 *   node scripts/test.js quick disk fs/    only the files whose path contains one of the words
 *   node scripts/test.js quick --strict-skips
 *                                          as in CI: a skip that test/expected-skips.txt does not
 *                                          list is a failure
 *   node scripts/test.js long --shard=2/8  every eighth file, starting with the second
 *
 * Each finished file prints a line with its number, its duration, and `failed` if it failed.
 * Skips, by reason, and failures are listed at the end, because often only the tail of a long log
 * is kept. The last line is `N passed, N failed, N skipped`. It counts assertions; a skipped
 * subtest counts once. The exit status is 0 only if nothing failed and something passed. A file
 * that neither runs nor skips a test fails.
 *
 * Every file runs in its own process, as when it is run by hand. `tap run` would load its hooks
 * into each process, which costs as much CPU time as most test files. node-tap's own async hooks
 * are disabled (test/lib/no_async_hooks.ts), and its 260 modules are bundled into one, which loads
 * in half the time. The longest files start first, so that none runs alone at the end.
 */
import { spawn, spawnSync } from 'node:child_process';
import { existsSync, mkdirSync, readFileSync, readdirSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { build } from 'esbuild';
import { Parser } from 'tap-parser';

const ROOT = resolve(import.meta.dirname, '..', 'dist', 'test');
const EXPECTED_SKIPS = 'test/expected-skips.txt';
const STRICT_SKIPS = '--strict-skips';
const SHARD = /^--shard=(\d+)\/(\d+)$/;
/** Parallel garbage collection costs more than it saves while all cores are busy. */
const NODE_OPTIONS = ['--single-threaded-gc', '--import', join(ROOT, 'lib', 'no_async_hooks.js')];
/**
 * Runs a command in mount and network namespaces of its own. Tests that run at the same time then
 * cannot take each other's ports, and a namespace that one creates cannot hold another's mounts.
 */
const ISOLATE = ['unshare', '--mount', '--net', 'sh', '-c', 'ip link set lo up && exec "$@"', 'sh'];
/** Directories whose tests use real mounts. */
const MOUNTED = /^(mounted|coherence|failover|exercise|fuse\/posix|archiver\/mounted)\//;
/** The one mounted test in the quick suite: an end-to-end test. It needs the npm registry. */
const END_TO_END = 'mounted/package.test.js';
/** Such a file mounts nothing, but would take `npm test` beyond five minutes. */
const SLOW = '.slow.test.js';
const SUFFIX = /(\.slow)?\.test\.js$/;
const groupOf = (path) => (path.endsWith(SLOW) ? 'slow'
  : MOUNTED.test(path) && path !== END_TO_END ? 'mounted' : 'quick');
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
/** Maximum file names in the line of one skip reason. */
const SKIP_FILES_MAX = 5;
const TOTALS = /^# \{ total: \d+(?:, pass: (\d+))?(?:, fail: (\d+))?.*\}$/gm;

/** `longest` are the slowest files, the slowest first. All get `env`, and Node's `options`. */
const GROUPS = {
  quick: {
    has: (path) => groupOf(path) === 'quick',
    jobs: 3,
    longest: ['mounted/package', 'release/compatibility', 'fuse/waiting'],
  },
  slow: {
    has: (path) => groupOf(path) === 'slow',
    jobs: 2,
    isolated: true,
    longest: ['archiver/mutations', 'archiver/sim', 'cluster/cluster', 'fuzz/volumes',
      'power/power', 'repair/property'],
  },
  mounted: {
    has: (path) => groupOf(path) === 'mounted',
    // Each waits for half of its time, so that four of them keep two cores busy.
    jobs: 4,
    isolated: true,
    longest: ['mounted/examples', 'mounted/json_keys', 'mounted/lts', 'failover/setup',
      'archiver/mounted/user_restore', 'archiver/mounted/queue', 'archiver/mounted/user_files',
      'failover/namespaces', 'failover/reclaim', 'failover/deployment',
      'mounted/older_kernel', 'coherence/srch', 'archiver/mounted/never_full',
      'archiver/mounted/space', 'archiver/mounted/operation', 'archiver/mounted/overflow',
      'archiver/mounted/commands', 'failover/failover', 'mounted/offline_waits',
      'archiver/mounted/safety_copies', 'archiver/mounted/disaster',
      'archiver/mounted/safety_policy', 'archiver/mounted/rebuild',
      'mounted/enospc', 'coherence/file_locks', 'coherence/data', 'mounted/mount8',
      'mounted/drains', 'failover/sync_log', 'mounted/sync_log', 'mounted/setup',
      'failover/storage', 'archiver/mounted/example_agent_cluster',
      'archiver/mounted/example_agent', 'failover/no_carrier', 'coherence/locks',
      'archiver/mounted/release_stage', 'archiver/mounted/restore', 'mounted/bad_input',
      'mounted/demo', 'mounted/cluster', 'mounted/doctor', 'mounted/dashboard', 'failover/members',
      'coherence/names', 'failover/orphans', 'mounted/fixtures'],
  },
  coverage: {
    has: (path) => !MOUNTED.test(path),
    jobs: 2,
    longest: ['archiver/sim', 'cluster/cluster'],
    // The programs that a test starts would each write coverage data that cannot be used.
    options: ['--import', 'data:text/javascript,delete process.env.NODE_V8_COVERAGE'],
  },
  long: {
    // The tests in coherence/ call nightly() through their kit.
    has: (path) => path.startsWith('coherence/') ||
      /[nN]ightly\(\)/.test(readFileSync(join(ROOT, path), 'utf8')),
    // One cluster alone fills 26 GiB of images.
    jobs: 1,
    longest: [],
    env: { SCOUTFS_NIGHTLY: '1', TAP_TIMEOUT: `${LONG_TIMEOUT_S}` },
  },
};
GROUPS['sync-log'] = {
  ...GROUPS.mounted,
  // Many tests in mounted/ examine commits or the stored format, and earlier releases have no log.
  // Neither has the generator of large volumes.
  has: (path) => groupOf(path) === 'mounted' &&
    !/^(mounted\/|failover\/upgrade|archiver\/mounted\/large\.)/.test(path),
  env: { SCOUTFS_TEST_SYNC_LOG: '1' },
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
    .map((path) => path.replace(SUFFIX, '')).sort();
  return [...longest.filter((name) => names.includes(name)),
    ...names.filter((name) => !longest.includes(name))];
}

/** The entries of the list of expected skips. */
function readExpectedSkips() {
  const text = readFileSync(resolve(import.meta.dirname, '..', EXPECTED_SKIPS), 'utf8');
  return text.split('\n').flatMap((line, i) => {
    if (/^\s*(#|$)/.test(line)) return [];
    const fields = line.split('|').map((field) => field.trim());
    if (fields.length !== 3 || fields.includes('')) {
      console.error(`${EXPECTED_SKIPS}:${i + 1}: expected FILE | REASON | WHY CI ACCEPTS IT`);
      process.exit(2);
    }
    return [{ file: fields[0], reason: fields[1] }];
  });
}

/** The assertions in TAP text; a skipped subtest is one assertion. */
function assertionsOf(tap) {
  return Parser.parse(tap, { flat: true }).filter(([kind]) => kind === 'assert')
    .map(([, result]) => result);
}

/** The skips of a file. `expected` lists the allowed ones; null allows all. */
function skipsOf(name, tap, expected) {
  // Parsing is slow, and most files skip nothing.
  if (!/# SKIP/i.test(tap)) return [];
  return assertionsOf(tap).filter((result) => result.skip).map((result) => {
    const reason = result.skip === true ? 'no reason given' : result.skip;
    const allowed = expected?.some((entry) =>
      (entry.file === '*' || entry.file === name) && reason.startsWith(entry.reason)) ?? true;
    return { file: name, test: result.fullname, reason, allowed };
  });
}

/** Counts a finished file. `problems` are its failures other than failed assertions. */
function resultOf(name, tap, exit, expected) {
  const totals = [...tap.matchAll(TOTALS)].pop();
  const [passed, failed] = [Number(totals?.[1] ?? 0), Number(totals?.[2] ?? 0)];
  const skips = skipsOf(name, tap, expected);
  const problems = skips.filter((skip) => !skip.allowed).map((skip) =>
    `${skip.test}: skipped (${skip.reason}), but ${EXPECTED_SKIPS} does not list that`);
  if (failed === 0 && exit !== 'status 0') {
    // A crash outside every assertion shows only in the exit status.
    problems.push(`exited with ${exit} before the last test`);
  } else if (failed === 0 && totals === undefined && skips.length > 0) {
    problems.push('exited before the last test');
  } else if (passed + failed + skips.length === 0) {
    problems.push('neither ran nor skipped a test');
  }
  return { name, tap, passed, failed: failed + problems.length, problems,
    skips: skips.filter((skip) => skip.allowed) };
}

/** Runs a file. @returns its TAP, and how it exited */
function run(name, { env, options = [] }, prefix) {
  const file = name + (existsSync(join(ROOT, name + SLOW)) ? SLOW : '.test.js');
  const [program, ...args] =
    [...prefix, process.execPath, ...NODE_OPTIONS, ...options, join(ROOT, file)];
  const child = spawn(program, args, {
    stdio: ['ignore', 'pipe', 'inherit'],
    env: { ...environment, TAP_TIMEOUT: `${TIMEOUT_S}`, ...env,
      ...file === END_TO_END ? { NODE_EXTRA_CA_CERTS: certificates } : {} },
  });
  const text = [];
  child.stdout.on('data', (bytes) => { text.push(bytes); });
  return new Promise((done) => {
    child.on('close', (status, signal) => {
      done({ tap: Buffer.concat(text).toString(), exit: signal ?? `status ${status}` });
    });
  });
}

/** Runs files, `jobs` at a time. @returns `resultOf` each */
async function runAll(names, group, expected) {
  const { jobs, isolated } = group;
  const canIsolate = () => spawnSync(ISOLATE[0], [...ISOLATE.slice(1), 'true']).status === 0;
  const prefix = isolated && canIsolate() ? ISOLATE : [];
  const left = [...names];
  const results = [];
  const job = async () => {
    for (let name = left.shift(); name !== undefined; name = left.shift()) {
      const startMs = performance.now();
      const { tap, exit } = await run(name, group, prefix);
      const result = resultOf(name, tap, exit, expected);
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
function failures({ name, tap, problems }) {
  const failed = assertionsOf(tap).filter((result) => !result.ok && !result.todo && !result.skip)
    .flatMap((result) => [`failed: ${name}: ${result.fullname}`, ...detail(result.diag)]);
  return [...failed, ...problems.map((problem) => `failed: ${name}: ${problem}`)];
}

/** A line for each reason, with the number of skips and their files. */
function skipLines(skips) {
  return [...new Set(skips.map((skip) => skip.reason))].sort().map((reason) => {
    const same = skips.filter((skip) => skip.reason === reason);
    const files = [...new Set(same.map((skip) => skip.file))].sort();
    const more = files.length - SKIP_FILES_MAX;
    return `skipped: ${reason}: ${same.length} in ${files.slice(0, SKIP_FILES_MAX).join(', ')}${
      more > 0 ? ` and ${more} more` : ''}`;
  });
}

const args = process.argv.slice(2);
const [group, ...words] = args.filter((arg) => arg !== STRICT_SKIPS && !SHARD.test(arg));
const [, shard = 1, shards = 1] = SHARD.exec(args.find((arg) => SHARD.test(arg)) ?? '') ?? [];
const names = (group in GROUPS ? filesOf(GROUPS[group], words) : [])
  .filter((_, i) => i % shards === shard - 1);
if (names.length === 0) {
  console.error(`usage: node scripts/test.js ${Object.keys(GROUPS).join('|')} [${
    STRICT_SKIPS}] [--shard=I/N] [WORD...]: no such test`);
  process.exit(2);
}
if (process.env.SCOUTFS_TEST_SYNC_LOG === '1' && !names.some((name) => MOUNTED.test(name))) {
  console.error('SCOUTFS_TEST_SYNC_LOG affects only tests on real mounts, and none is selected');
  process.exit(2);
}
const expected = args.includes(STRICT_SKIPS) ? readExpectedSkips() : null;
await bundleTap();
const results = await runAll(names, GROUPS[group], expected);
const skips = results.flatMap((r) => r.skips);
const [passed, failed] = ['passed', 'failed'].map((of) => results.reduce((n, r) => n + r[of], 0));
for (const line of skipLines(skips)) console.log(line);
for (const line of results.filter((r) => r.failed > 0).flatMap(failures)) console.log(line);
if (passed + failed === 0) console.log('failed: every test was skipped');
console.log(`\n${passed} passed, ${failed} failed, ${skips.length} skipped`);
process.exitCode = failed === 0 && passed > 0 ? 0 : 1;
