/**
 * `scoutfs keygen`: the options and the output of `admin/cluster_key_file.ts`. Only key ids are
 * printed.
 */
import { useKeyFile } from '../../admin/cluster_key_file.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';

const ACTIONS = ['add', 'retire', 'list'] as const;

async function run(args: Args, io: CommandIo): Promise<number> {
  const path = args.positional(0);
  const [action, other] = ACTIONS.filter((name) => args.flag(name));
  if (other !== undefined) throw new UsageError(`--${action} and --${other} exclude each other`);
  if (path === '') throw new UsageError('the file name is empty');

  const keys = await useKeyFile(path, action ?? 'create', io.env.random);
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
