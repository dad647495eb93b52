/**
 * A real mount that the other mounts take for one of upstream's module. They recognize the module
 * by its unmarked rid, and use none of our protocol extensions while it is the leader.
 */
import { join } from 'node:path';
import type { ClusterNode } from './clustermounts.js';
import { repoDir } from './shared.js';

/** Call before mounting. Other nodes' commands do not find the mount's control files. */
export function standInForModule({ cluster, host, nr }: ClusterNode): void {
  const preload = `--require "${join(repoDir, 'test/lib/unmarked_rid.cjs')}"`;
  host.prefix = ['env', `NODE_OPTIONS=${process.env['NODE_OPTIONS'] ?? ''} ${preload}`];
  host.program = join(repoDir, 'dist/host/cli/scoutfs.js');
  host.runDir = join(cluster.dir, `run${nr}`);
}
