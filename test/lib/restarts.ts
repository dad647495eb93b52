/** Applications and faults for the tests of `scoutfs restart` on real mounts. */
import { spawn } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Background } from './background.js';
import type { ClusterMounts, ClusterNode } from './clustermounts.js';
import { repoDir } from './shared.js';
import { until } from './until.js';

/** Starts a program of restart_users.py. @returns a function that ends it and gives its output */
export async function startUser(...args: string[]): Promise<() => Promise<string>> {
  const script = join(repoDir, 'test/lib/restart_users.py');
  const user = new Background(spawn('python3', ['-B', script, ...args]));
  await until(() => user.out + user.err !== '', `${args.join(' ')} is ready`);

  return async () => {
    user.child.stdin?.end();
    const status = await user.ended;
    return `${user.out.replace('ready\n', '')}${user.err}${status === 0 ? '' : 'failed'}`;
  };
}

/** Repeats `round` in the background. @returns a function that ends it, and gives its error */
export function repeat(round: () => Promise<unknown>): () => Promise<string> {
  const state = { isOver: false };
  const running = (async () => {
    while (!state.isOver) {
      await round();
      await sleep(200);
    }
    return '';
  })().catch(String);

  return () => {
    state.isOver = true;
    return running;
  };
}

/** Restarts the node's daemon. An overloaded test host is refused, so it tries again then. */
export function restart(node: ClusterNode): Promise<void> {
  return until(async () => {
    const { status, err } = await node.scoutfs('restart', node.mnt);
    if (status !== 0 && !err.includes('under less load')) throw new Error(err + node.logTail());
    return status === 0;
  }, `node ${node.nr} has restarted`, 600_000);
}

/** Whether the node's daemon is a program of `buildRelease`. */
export function runsRelease({ pid }: ClusterNode, commit: string): boolean {
  return fs.readFileSync(`/proc/${pid}/cmdline`, 'utf8').includes(`/releases/${commit}/`);
}

/** Call before mounting. @returns a function that arms a fault of restart_faults.cjs */
export function restartFaults(cluster: ClusterMounts): (step: string, action: string) => string {
  const { env } = process;
  const file = join(cluster.dir, 'fault');
  env['SCOUTFS_TEST_RESTART_FAULT'] = file;
  env['NODE_OPTIONS'] =
    `${env['NODE_OPTIONS'] ?? ''} --require "${join(repoDir, 'test/lib/restart_faults.cjs')}"`;

  return (step, action) => {
    fs.writeFileSync(file, `${step} ${action}`);
    return file;
  };
}
