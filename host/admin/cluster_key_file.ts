/**
 * Creates a cluster key file, and adds and retires keys for rotation.
 *
 * Invariants
 *   - a file is replaced atomically and durably, because mounts reread it while they run and
 *     fencing cuts the power
 *   - creating never overwrites a file
 */
import * as fs from 'node:fs';
import { readSecretFile } from '../env/os/secret_file.js';
import { createFile, replaceFile } from '../env/os/whole_file.js';
import type { Random } from '../env/random.js';
import { ClusterKey, KEYS_MAX, KEY_BYTES, parseKeys } from '../net/key/cluster_key.js';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import { strerror } from '../observe/strerror.js';

const HEAD = '# The cluster key of scoutfs (mount option cluster_key). Keep this file secret.\n';

function save(path: string, text: string, how: 'create' | 'replace'): void {
  const target = how === 'replace' ? fs.realpathSync(path) : path;
  const partial = `${target}.${process.pid}.new`;
  try {
    if (how === 'create') createFile(target, text, { partial });
    else replaceFile(target, text, { partial });
  } catch (e) {
    const { errno } = asScoutfsError(e);
    throw errnoError(errno, errno === 'EEXIST' && fs.existsSync(path)
      ? `${path}: exists; to rotate its key, use --add` : `${path}: ${strerror(errno)}`);
  }
}

/** The text of a key file after an action. Comment lines are kept. */
function edited(path: string, text: string, action: 'add' | 'retire', fresh: ClusterKey): string {
  const keys = parseKeys(path, text);
  if (action === 'retire') {
    const old = keys.slice(0, -1).map((key) => key.line());
    return text.split('\n')
      .filter((line) => !old.some((key) => line.toLowerCase().includes(key))).join('\n');
  }
  if (keys.length >= KEYS_MAX) {
    throw errnoError('EINVAL', `${path}: has ${KEYS_MAX} keys, the maximum: finish the rotation ` +
      'with --retire first');
  }
  return `${text.trimEnd()}\n${fresh.line()}\n`;
}

/** @returns the ids of the file's keys afterwards, the newest last */
export async function useKeyFile(path: string, action: 'create' | 'add' | 'retire' | 'list',
  random: Random): Promise<string[]> {
  if (fs.existsSync(`${path}/.`)) {
    throw errnoError('EISDIR', `${path}: is a directory: name a file in it, such as cluster.key`);
  }

  const fresh = new ClusterKey(random.bytes(KEY_BYTES));
  let text = action === 'create' ? `${HEAD}${fresh.line()}\n` : await readSecretFile(path);
  if (action === 'add' || action === 'retire') text = edited(path, text, action, fresh);

  const ids = parseKeys(path, text).map((key) => key.id);
  if (action !== 'list') save(path, text, action === 'create' ? 'create' : 'replace');
  return ids;
}
