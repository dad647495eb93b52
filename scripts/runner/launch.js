/**
 * Starts test processes, each below a supervisor, and collects their output.
 *
 * `tap run` would load its hooks into each process, which costs as much CPU time as most test
 * files. node-tap's own async hooks are disabled (test/lib/no_async_hooks.ts), and its 260 modules
 * are bundled into one, which loads in half the time.
 */
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, renameSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { build } from 'esbuild';
import { ROOT } from './checkout.js';
import { END_TO_END } from './groups.js';
import { watchLeaks } from './leaks.js';

const NODE_OPTIONS = [
  // Parallel garbage collection costs more than it saves while all cores are busy.
  '--single-threaded-gc',
  '--import', join(ROOT, 'dist/test/lib/no_async_hooks.js'),
];
/** Timeout for tests that set none. */
const TIMEOUT_S = 900;
/** How long a process that could not be killed may keep the output pipe open. */
const OUTPUT_TIMEOUT_MS = 2000;
const STDERR_TAIL_CHARS = 2000;
/** `useTest` lets batch_main.js give each file a subtest as its `t`. */
const TAP_ENTRY = `export * from 'tap';
  import { t as root } from 'tap';
  let current = root;
  export { current as default };
  export function useTest(test) { current = test; }`;

/**
 * Only TLS clients need these certificates, but every Node process reads them at startup, which
 * doubles its startup time.
 */
const { NODE_EXTRA_CA_CERTS: certificates, ...environment } = process.env;

/** Atomic, because the tests of another run may be loading the file. */
function installModule(name, contents) {
  const path = join(ROOT, 'dist/test/node_modules', name);
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(`${path}.${process.pid}`, contents);
  renameSync(`${path}.${process.pid}`, path);
}

/**
 * Bundles node-tap into one module, where the tests resolve it first. It goes under `@tapjs`,
 * because node-tap omits such directories from the stack traces of failures.
 */
export async function bundleTap() {
  const { outputFiles } = await build({
    stdin: { contents: TAP_ENTRY, resolveDir: ROOT },
    bundle: true, format: 'esm', platform: 'node', target: 'node26', logLevel: 'warning',
    write: false,
    banner: { js: 'import { createRequire as requireOf } from "node:module";\n' +
      'const require = requireOf(import.meta.url);' },
  });
  installModule('@tapjs/tap.mjs', outputFiles[0].contents);
  installModule('tap/package.json',
    JSON.stringify({ name: 'tap', type: 'module', main: '../@tapjs/tap.mjs' }));
}

const isPrefixAllowed = new Map();

/** The words that run a command in the file's namespaces, or none if the host forbids that. */
function isolationPrefix({ namespaces, hasPrivateShm }) {
  if (namespaces.length === 0) return [];

  const steps = [];
  if (namespaces.includes('net')) steps.push('ip link set lo up');
  if (hasPrivateShm) steps.push('mount -t tmpfs tmpfs /dev/shm');
  steps.push('exec "$@"');
  const args = [...namespaces.map((name) => `--${name}`), 'sh', '-c', steps.join(' && '), 'sh'];

  const key = args.join(' ');
  if (!isPrefixAllowed.has(key)) {
    isPrefixAllowed.set(key, spawnSync('unshare', [...args, 'true']).status === 0);
  }
  return isPrefixAllowed.get(key) ? ['unshare', ...args] : [];
}

/** An AbortController that also aborts when this process is asked to terminate. */
export function abortOnSignals() {
  const controller = new AbortController();
  for (const name of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(name, () => controller.abort());
  return controller;
}

/**
 * Runs Node under the conditions of a test file, until it exits or `signal` aborts.
 * @returns its `tap` output, `exit`, `pid` and `wallS`, and `cpuS` with all its descendants. After
 *   an abort, `tapBeforeStop` is the output up to then. `leaks` names the leaked file handles.
 */
export async function launch(file, signal, args = [join(ROOT, file.path)]) {
  const env = { ...environment, TAP_TIMEOUT: `${TIMEOUT_S}`, ...file.env };
  if (file.name === END_TO_END) env.NODE_EXTRA_CA_CERTS = certificates;
  const takeLeaks = watchLeaks(env);
  const command =
    [...isolationPrefix(file), process.execPath, ...NODE_OPTIONS, ...file.options ?? [], ...args];

  const startMs = performance.now();
  const child = spawn(process.execPath, [join(import.meta.dirname, 'supervisor.js'), ...command],
    { cwd: ROOT, env, stdio: ['ignore', 'pipe', 'pipe', 'ipc'] });

  const chunks = [];
  let tapBeforeStop;
  const stop = () => {
    tapBeforeStop = Buffer.concat(chunks).toString();
    child.kill('SIGTERM');
  };
  signal.addEventListener('abort', stop);
  // node-tap's timeout cannot interrupt a synchronous loop or a blocked system call.
  const watchdog = setTimeout(stop, 2 * Number(env.TAP_TIMEOUT) * 1000);

  let stderrTail = '';
  child.stderr.setEncoding('utf8').on('data', (text) => {
    process.stderr.write(text);
    stderrTail = (stderrTail + text).slice(-STDERR_TAIL_CHARS);
  });
  const closePipes = () => {
    child.stdout.destroy();
    child.stderr.destroy();
  };

  let report = { exit: 'a failure of its supervisor', cpuS: 0 };
  child.stdout.on('data', (bytes) => chunks.push(bytes));
  child.on('message', (message) => { report = message; });
  child.on('exit', () => {
    // The immediate lets a busy runner read what is still in the pipe.
    setTimeout(() => setImmediate(closePipes), OUTPUT_TIMEOUT_MS).unref();
  });
  await once(child, 'close');
  clearTimeout(watchdog);
  signal.removeEventListener('abort', stop);

  const wallS = (performance.now() - startMs) / 1000;
  const leaks = takeLeaks();
  const tap = Buffer.concat(chunks).toString();
  return { ...report, leaks, wallS, tapBeforeStop, tap, stderrTail };
}
