/**
 * The fence agent's configuration: upstream's file format, a bash fragment.
 *
 * As upstream does, we have bash source it, because nothing simpler can read every such file. A
 * child bash with a time limit sources the file and writes the result to descriptor 3 as
 * NUL-terminated words:
 *
 *   v NAME VALUE   each variable with upstream's prefix; these are logged
 *   e NAME VALUE   each exported variable, for the fence program's environment
 *   end
 *
 * A file that writes to standard error (an unknown command, a syntax error) is rejected with that
 * line rather than partly applied. So is a file that exits the shell. A byte-order mark is
 * removed and line endings become LF before bash reads the file. The file is trusted like the
 * program that it names: both run with our privileges. Spec: cli.md 4, recovery.md 3.3.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { parseTimeMs } from '../../util/duration.js';
import { decodeSavedText, isSpoiledScript } from '../../env/os/saved_text.js';
import { SERVICE_PATH } from '../../env/os/systemd.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerror } from '../../observe/strerror.js';

export const FENCED_CONFIG_VARIABLE = 'SCOUTFS_FENCED_CONFIG_FILE';
export const FENCED_CONFIG_DEFAULT = '/etc/scoutfs/scoutfs-fenced.conf';
const PREFIX = 'SCOUTFS_FENCED_';

/** The configuration variables. The manual page and the example are generated from this list. */
export const FENCED_VARIABLES = [
  { name: `${PREFIX}DELAY`, example: '2',
    description: 'Seconds between polls for fence requests, 0.1 to 3600; default 2' },
  { name: `${PREFIX}AGENTS`, example: '/etc/scoutfs/fence-agents.conf',
    description: 'The table of fence devices, which power hosts off through the fence_* agents' },
  { name: `${PREFIX}RUN`, example: '',
    description: 'A fence program of your own. If the table is also set, the program runs first' },
  { name: `${PREFIX}RUN_ARGS`, example: '',
    description: 'Arguments for the fence program, separated by spaces' },
  { name: `${PREFIX}TIMEOUT`, example: '60',
    description: 'Time limit in seconds for the program and each agent, 1 to 3600; default 60' },
  { name: `${PREFIX}PARALLEL`, example: '32',
    description: 'Number of requests that are handled at the same time, 1 to 1024; default 32' },
] as const;

const DURATIONS = {
  DELAY: { defaultSec: 2, minSec: 0.1, maxSec: 3600 },
  TIMEOUT: { defaultSec: 60, minSec: 1, maxSec: 3600 },
};
const PARALLEL_DEFAULT = 32;
const PARALLEL_MAX = 1024;
const FILE_BYTES_MAX = 1024 * 1024;
/** Default time limit and output limit for sourcing the file. */
const SOURCE_TIMEOUT_MS = 10_000;
const SOURCE_BYTES_MAX = 1024 * 1024;
const MESSAGE_CHARS_MAX = 300;

export interface FencedConfig {
  delayMs: number;
  /** Time limit of the program, and of each action of an agent. */
  timeoutMs: number;
  /** Requests that are handled at the same time. */
  parallelMax: number;
  /** The table of fence devices; '' for none. */
  agentsPath: string;
  /** The fence program; '' for none. */
  run: string;
  runArgs: readonly string[];
  /** All variables with upstream's prefix, sorted by name; they are logged. */
  variables: ReadonlyMap<string, string>;
  /** The environment of the fence program and the agents. */
  exported: Readonly<Record<string, string>>;
}

function durationMs(file: string, variables: ReadonlyMap<string, string>,
  name: keyof typeof DURATIONS): number {
  const { defaultSec, minSec, maxSec } = DURATIONS[name];
  const text = variables.get(PREFIX + name) ?? '';
  if (text === '') return defaultSec * 1000;
  const sec = /^\d{1,5}(\.\d{1,9})?$/.test(text) ? Number(text)
    : (parseTimeMs(text) ?? NaN) / 1000;
  if (!(sec >= minSec && sec <= maxSec)) {
    throw errnoError('EINVAL', `${file}: ${PREFIX}${name} '${text.slice(0, 60)}' must be a ` +
      `number of seconds from ${minSec} to ${maxSec}`);
  }
  return Math.round(sec * 1000);
}

function parallelOf(file: string, variables: ReadonlyMap<string, string>): number {
  const text = variables.get(`${PREFIX}PARALLEL`) ?? '';
  if (text === '') return PARALLEL_DEFAULT;
  if (!/^[1-9]\d*$/.test(text) || Number(text) > PARALLEL_MAX) {
    throw errnoError('EINVAL', `${file}: ${PREFIX}PARALLEL '${text.slice(0, 60)}' must be a ` +
      `whole number from 1 to ${PARALLEL_MAX}`);
  }
  return Number(text);
}

/**
 * `$1` is the file, or empty if its text is on standard input. `builtin` is used because the file
 * may redefine commands.
 */
const SOURCE_SCRIPT = `if [ -n "$1" ]; then . "$1"; else . <(cat); fi
builtin set +eu; builtin unset IFS
for name in \${!${PREFIX}@}; do builtin printf 'v\\0%s\\0%s\\0' "$name" "\${!name}" >&3; done
for name in $(builtin compgen -e); do builtin printf 'e\\0%s\\0%s\\0' "$name" "\${!name}" >&3; done
builtin printf 'end\\0' >&3`;

interface Sourced {
  variables: Map<string, string>;
  exported: Record<string, string>;
}

/** Reads in a child with limits, because the path may name a device or a pipe that never ends. */
function readBounded(path: string, limitMs: number): Buffer {
  const head = spawnSync('bash', ['--noprofile', '--norc', '-c', 'exec head -c "$1" < "$2"', 'bash',
    String(FILE_BYTES_MAX + 1), path],
  { timeout: limitMs, killSignal: 'SIGKILL', maxBuffer: 2 * FILE_BYTES_MAX });
  if (head.error !== undefined) throw notSourced(path, asScoutfsError(head.error).errno, limitMs);
  if (head.status !== 0) {
    throw errnoError('EIO', `${path}: cannot read the configuration: ${
      head.stderr.toString().trim().split(': ').pop() ?? ''}`);
  }
  if (head.stdout.length > FILE_BYTES_MAX) {
    throw errnoError('EFBIG', `${path}: larger than ${FILE_BYTES_MAX} bytes: name a ` +
      `configuration file such as ${FENCED_CONFIG_DEFAULT}`);
  }
  return head.stdout;
}

/** What bash has to read instead of the file; null for a regular file that needs no change. */
function cleanInput(path: string, limitMs: number): Buffer | null {
  const bytes = readBounded(path, limitMs);
  const text = decodeSavedText(bytes);
  if (text !== bytes.toString()) return Buffer.from(text);
  return fs.statSync(path).isFile() ? null : bytes;
}

/** @throws a one-line error if the file is unreadable or bash rejects it */
function source(path: string, limitMs: number): Sourced {
  const clean = cleanInput(path, limitMs);
  const file = clean !== null ? '' : path.includes('/') ? path : `./${path}`;
  const bash = spawnSync('bash', ['--noprofile', '--norc', '-c', SOURCE_SCRIPT, 'bash', file], {
    ...(clean === null ? {} : { input: clean }),
    stdio: [clean === null ? 'ignore' : 'pipe', 'ignore', 'pipe', 'pipe'], encoding: 'utf8',
    timeout: limitMs, killSignal: 'SIGKILL', maxBuffer: SOURCE_BYTES_MAX,
  });
  if (bash.error !== undefined) throw notSourced(path, asScoutfsError(bash.error).errno, limitMs);
  const message = bash.stderr.split('\n', 1)[0]?.slice(0, MESSAGE_CHARS_MAX) ?? '';
  if (message !== '') {
    const named = clean === null ? message : message.replace(/^\/dev\/fd\/\d+: /, `${path}: `);
    const isNamed = named.startsWith(`${clean === null ? file : path}: `);
    throw errnoError('EINVAL', isNamed ? named : `${path}: ${named}`);
  }
  const words = (bash.output[3] ?? '').split('\0');
  if (words.at(-2) !== 'end') {
    const how = bash.signal ?? `exit status ${bash.status}`;
    throw errnoError('EINVAL', `${path}: exited the shell that read it (${how})`);
  }
  const found: Sourced = { variables: new Map(), exported: {} };
  for (let i = 0; i + 2 < words.length; i += 3) {
    const [kind, name, value] = [words[i], words[i + 1] ?? '', words[i + 2] ?? ''];
    if (kind === 'v') found.variables.set(name, value);
    else found.exported[name] = value;
  }
  return found;
}

function notSourced(path: string, errno: string, limitMs: number): Error {
  switch (errno) {
    case 'ENOENT': return errnoError('ENOENT', `${path}: bash is required but not installed`);
    case 'ETIMEDOUT': return errnoError('ETIMEDOUT',
      `${path}: bash did not finish reading it within ${limitMs / 1000} s`);
    case 'ENOBUFS': return errnoError('EINVAL',
      `${path}: more than ${SOURCE_BYTES_MAX} bytes of variables or output`);
    default: return errnoError('EIO', `${path}: bash cannot be run: ${errno}`);
  }
}

/** @throws a one-line error if the file is unreadable */
function checkReadable(path: string): void {
  try {
    if (fs.statSync(path).isDirectory()) throw errnoError('EISDIR', 'a directory');
    fs.accessSync(path, fs.constants.R_OK);
  } catch (e) {
    const { errno } = asScoutfsError(e);
    throw errnoError(errno, `${path}: cannot read the configuration: ${strerror(errno)}`);
  }
}

function checkProgram(path: string, run: string): void {
  const refuse = (errno: 'ENOENT' | 'EACCES', why: string): never => {
    throw errnoError(errno, `${path}: ${PREFIX}RUN ${run}: ${why}`);
  };
  if (!run.startsWith('/')) refuse('ENOENT', 'not an absolute path');
  const st = fs.statSync(run, { throwIfNoEntry: false });
  if (st === undefined) refuse('ENOENT', 'no such file');
  else if (!st.isFile()) refuse('EACCES', 'not a file');
  else if ((st.mode & 0o111) === 0) refuse('EACCES', 'not executable');
  else if (isSpoiledScript(run)) {
    refuse('EACCES', 'a script with CRLF line endings or a byte-order mark cannot be run: ' +
      'convert it to plain Unix text');
  }
}

/**
 * Reads a configuration.
 * @throws a one-line error if the file is unreadable, bash rejects it, a variable is invalid, or
 *   the program cannot be run
 */
export function loadFencedConfig(path: string, limitMs = SOURCE_TIMEOUT_MS): FencedConfig {
  checkReadable(path);
  const { variables, exported } = source(path, limitMs);
  const run = variables.get(`${PREFIX}RUN`) ?? '';
  const agentsPath = variables.get(`${PREFIX}AGENTS`) ?? '';
  if (run === '' && agentsPath === '') {
    throw errnoError('EINVAL', `${path}: ${PREFIX}RUN is not set, nor is ${PREFIX}AGENTS: name a ` +
      'fence program or a table of fence devices');
  }
  if (run !== '') checkProgram(path, run);
  if (agentsPath !== '' && !agentsPath.startsWith('/')) {
    throw errnoError('EINVAL', `${path}: ${PREFIX}AGENTS ${agentsPath}: not an absolute path`);
  }
  return {
    agentsPath, run, delayMs: durationMs(path, variables, 'DELAY'),
    timeoutMs: durationMs(path, variables, 'TIMEOUT'), parallelMax: parallelOf(path, variables),
    runArgs: (variables.get(`${PREFIX}RUN_ARGS`) ?? '').split(/\s+/).filter((w) => w !== ''),
    variables, exported,
  };
}

/** What an empty file would configure. */
export function defaultFencedConfig(): FencedConfig {
  return {
    agentsPath: '', run: '', runArgs: [], delayMs: DURATIONS.DELAY.defaultSec * 1000,
    timeoutMs: DURATIONS.TIMEOUT.defaultSec * 1000, parallelMax: PARALLEL_DEFAULT,
    variables: new Map(), exported: { PATH: SERVICE_PATH },
  };
}

/** The packaged example. */
export function fencedConfigExample(): string {
  const variables = FENCED_VARIABLES.map((v) => `\n# ${v.description}.\n${v.name}=${v.example}\n`);
  return `# Example configuration of scoutfs-fenced; see scoutfs-fenced(8).
#
# Sourced by bash. Exported variables are passed to the agents and the program.
${variables.join('')}`;
}
