/**
 * The cluster key of the demo. Its leader listens on loopback, which every local user can reach.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { useKeyFile } from '../admin/cluster_key_file.js';
import { hasEnteredUserNamespace } from '../env/os/user_namespace.js';
import { joinElement } from '../mount/options.js';
import type { CommandIo } from './command.js';

/** Creates the key unless it exists. @returns the mount option */
export async function demoKeyOption(io: CommandIo, baseDir: string): Promise<string> {
  // A mount refuses another user's key, and a directory can be used both with and without sudo.
  const path = join(baseDir, hasEnteredUserNamespace() ? 'rootless.key' : 'cluster.key');
  if (!fs.existsSync(path)) await useKeyFile(path, 'create', io.env.random);

  return joinElement('cluster_key', path);
}
