/**
 * Reading and writing files of other mounts' control trees without getting stuck in them.
 *
 * A control tree is served by its mount's daemon. When that is stopped, or waits for
 * something itself, whoever reads the tree waits too, in the kernel, where nothing but
 * a signal that kills gets it out. Those who ask (the fencing daemon, `scoutfs cluster`)
 * are needed most when a daemon does not answer, so a small shell process does each access
 * in their place, and is killed when it takes too long.
 *
 * Source: cli.md 3; docs/decisions/0006-control-tree-is-a-mount.md.
 */
import { runBounded } from './run_with_timeout.js';

/** How long a daemon may take to answer; of many files, for each. */
export const CONTROL_TIMEOUT_MS = 2000;

/**
 * Prints name, text and status of each file that matches, each ended by NUL. One process for a
 * file and no more: on a busy host each waits for its turn.
 */
const READ = 'cd "$1" || exit 1; shift; for f in $*; do [ -f "$f" ] || continue; ' +
  'printf "%s\\0" "$f"; cat "$f" 2>/dev/null; printf "\\0%s\\0" $?; done';
const WRITE = 'printf %s "$2" > "$1"';

/**
 * Reads the files below `dir` that match shell patterns without blanks. @returns texts by
 * their paths relative to `dir`; null when the tree did not answer in time, or is gone
 */
export async function readControl(dir: string, patterns: readonly string[],
  timeoutMs = CONTROL_TIMEOUT_MS): Promise<Map<string, string> | null> {
  const out = await runBounded(READ, [dir, ...patterns], timeoutMs);
  if (out === null) return null;
  const words = out.toString('utf8').split('\0');
  const files = new Map<string, string>();
  for (let i = 0; i + 2 < words.length; i += 3) {
    const [name = '', text = '', status] = words.slice(i, i + 3);
    // What has vanished meanwhile is left out.
    if (status === '0') files.set(name, text);
  }
  return files;
}

/** Writes a text to a control file. @returns whether it was taken in time */
export async function writeControl(path: string, text: string,
  timeoutMs = CONTROL_TIMEOUT_MS): Promise<boolean> {
  return await runBounded(WRITE, [path, text], timeoutMs) !== null;
}
