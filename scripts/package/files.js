/** Runs tools, and writes and lists the files of a staged tree. */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { dirname } from 'node:path';

export function run(command, args, env = {}) {
  const r = spawnSync(command, args, { encoding: 'utf8', env: { ...env, ...process.env } });
  if (r.status !== 0) throw new Error(`${command}: ${r.error?.message ?? r.stderr.trim()}`);
  return r.stdout;
}

export function write(path, text, mode = 0o644) {
  fs.mkdirSync(dirname(path), { recursive: true });
  fs.writeFileSync(path, text, { mode });
}

/** All paths below the staged root, as they are installed. */
export function pathsIn(root, ...tests) {
  return run('find', [root, '-mindepth', '1', ...tests, '-printf', '/%P\\n']).trimEnd().split('\n')
    .sort();
}
