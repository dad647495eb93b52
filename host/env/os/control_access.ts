/**
 * Reads and writes the control files of other mounts without the risk of hanging.
 *
 * A control tree is served by its mount's daemon. If that daemon is stopped or blocked, a reader
 * blocks in the kernel until it gets a fatal signal. The readers (the fence agent, `scoutfs
 * cluster`) are needed most when a daemon is unresponsive. So a small shell process performs each
 * access, and is killed if it takes too long.
 *
 * Source: cli.md 3; docs/decisions/0006-control-tree-is-a-mount.md.
 */
import { runBounded } from './run_with_timeout.js';

/** Time limit for a daemon to respond, per file. */
export const CONTROL_TIMEOUT_MS = 2000;

/**
 * Prints the NUL-terminated name, contents and status of each matching file. It starts only one
 * process per file, because on a busy host each process waits to be scheduled.
 */
const READ = 'cd "$1" || exit 1; shift; for f in $*; do [ -f "$f" ] || continue; ' +
  'printf "%s\\0" "$f"; cat "$f" 2>/dev/null; printf "\\0%s\\0" $?; done';
/** Every control tree has `rid`, so the script fails in a dead one. */
const EXISTS = 'if [ -e "$1/$2" ]; then echo yes; else [ -e "$1/rid" ]; fi';
const WRITE = 'printf %s "$2" > "$1"';

/**
 * Reads the files below `dir` that match shell patterns without spaces. @returns texts by their
 * paths relative to `dir`; null when the tree did not respond in time, or is gone
 */
export async function readControl(dir: string, patterns: readonly string[],
  timeoutMs = CONTROL_TIMEOUT_MS): Promise<Map<string, string> | null> {
  const out = await runBounded(READ, [dir, ...patterns], timeoutMs);
  if (out === null) return null;
  const words = out.toString('utf8').split('\0');
  const files = new Map<string, string>();
  for (let i = 0; i + 2 < words.length; i += 3) {
    const [name = '', text = '', status] = words.slice(i, i + 3);
    // Omit files that disappeared meanwhile.
    if (status === '0') files.set(name, text);
  }
  return files;
}

/** Does not read the file, which can fail. @returns null when the tree did not respond in time */
export async function hasControlFile(dir: string, name: string, timeoutMs: number):
Promise<boolean | null> {
  const out = await runBounded(EXISTS, [dir, name], timeoutMs);
  return out === null ? null : out.length > 0;
}

/** Writes a text to a control file. @returns whether it was accepted in time */
export async function writeControl(path: string, text: string,
  timeoutMs = CONTROL_TIMEOUT_MS): Promise<boolean> {
  return await runBounded(WRITE, [path, text], timeoutMs) !== null;
}
