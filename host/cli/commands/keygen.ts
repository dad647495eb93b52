/**
 * `scoutfs keygen`: creates a cluster key file, and adds and retires keys for rotation.
 *
 * A file is replaced atomically and durably, because mounts reread it while they run and fencing
 * cuts the power. Creating never overwrites a file. Only key ids are printed.
 */
import * as fs from 'node:fs';
import { readSecretFile } from '../../env/os/secret_file.js';
import { createFile, replaceFile } from '../../env/os/whole_file.js';
import { ClusterKey, KEYS_MAX, KEY_BYTES, parseKeys } from '../../net/key/cluster_key.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerror } from '../../observe/strerror.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';

const HEAD = '# The cluster key of scoutfs (mount option cluster_key). Keep this file secret.\n';
const ACTIONS = ['add', 'retire', 'list'] as const;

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

async function run(args: Args, io: CommandIo): Promise<number> {
  const path = args.positional(0);
  const [action, other] = ACTIONS.filter((name) => args.flag(name));
  if (other !== undefined) throw new UsageError(`--${action} and --${other} exclude each other`);
  if (path === '') throw new UsageError('the file name is empty');
  if (fs.existsSync(`${path}/.`)) {
    throw errnoError('EISDIR', `${path}: is a directory: name a file in it, such as cluster.key`);
  }
  const fresh = new ClusterKey(io.env.random.bytes(KEY_BYTES));
  let text = action === undefined ? `${HEAD}${fresh.line()}\n` : await readSecretFile(path);
  if (action === 'add' || action === 'retire') text = edited(path, text, action, fresh);
  const keys = parseKeys(path, text).map((key) => key.id);
  if (action !== 'list') save(path, text, action === undefined ? 'create' : 'replace');
  for (const id of keys) io.out(`key ${id}`);
  if (action !== 'list') io.out(`Copy ${path} to every host, with owner root and mode 0600.`);
  io.result({ path, keys });
  return 0;
}

export const keygenCommand: CommandSpec = {
  name: 'keygen',
  group: 'Cluster key and fencing',
  args: ['FILE'],
  description: 'Create or rotate the key file of the mount option cluster_key',
  options: [
    { long: 'add', description: 'Add a new key to the file: the first step of a rotation' },
    { long: 'retire', description: 'Remove all keys but the newest, once every host has that one' },
    { long: 'list', description: 'Print the ids of the keys, the newest last' },
  ],
  json: true,
  usageStatus: 2,
  run,
};
