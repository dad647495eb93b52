/**
 * Two mounts, two agents, and a target that takes 5 s for every request. `cp -a` writes three times
 * the data device, while another user appends to released files and renames them.
 */
import { execFile } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import t from 'tap';
import type { Background } from '../../lib/background.js';
import { ClusterMounts } from '../../lib/clustermounts.js';
import { skipUnlessNightly, skipWithoutFuse } from '../../lib/mounted.js';
import { repoDir } from '../../lib/shared.js';
import { until } from '../../lib/until.js';

const MIB = 1 << 20;
const DEVICE_BYTES = 64 * MIB;
const FILE_BYTES = 4 * MIB;
const REQUEST_SEC = 5;
const USER = { uid: 1234, gid: 1234 };
const USER_FILES = 12;
const TIMEOUT_MS = 3_600_000;
t.setTimeout(TIMEOUT_MS);

const run = (script: string, args: string[], user = {}): Promise<string> =>
  promisify(execFile)('bash', ['-ec', script, 'bash', ...args], { cwd: '/', ...user })
    .then(() => 'ok', String);

/** @returns the policy's path. Each request takes as many seconds as the file `delay` states. */
function makeTarget(dir: string): string {
  fs.mkdirSync(join(dir, 'slow'));
  fs.writeFileSync(join(dir, 'delay'), '0');
  fs.writeFileSync(join(dir, 'target'), `#!/bin/bash
sleep "$(<'${dir}/delay')"
STORE_ROOT='${dir}' exec bash '${repoDir}/examples/command-target.sh' "$@"
`, { mode: 0o755 });
  fs.writeFileSync(join(dir, 'policy'), `targets: {slow: {command: ${dir}/target}}\n`);
  return join(dir, 'policy');
}

void t.test('cp -a of three times the data device, beside a user of released files',
  { skip: skipUnlessNightly() || skipWithoutFuse(), timeout: TIMEOUT_MS }, async (tt) => {
    const cluster = await ClusterMounts.make('archive-slow-target',
      { members: 1, clients: 1, dataBytes: DEVICE_BYTES });
    const [a, b, tree] = [cluster.node(0), cluster.node(1), join(cluster.dir, 'tree')];
    const agents: Background[] = [];
    tt.teardown(async () => {
      for (const { child } of agents) child.kill('SIGKILL');
      await cluster.end();
    });
    for (let nr = 0; nr < 3 * DEVICE_BYTES / FILE_BYTES; nr++) {
      fs.mkdirSync(join(tree, `d${nr % 8}`), { recursive: true });
      fs.writeFileSync(join(tree, `d${nr % 8}`, `f${nr}`), randomBytes(FILE_BYTES));
    }
    // With few inodes in a lock group, the files are in the shares of both agents.
    await a.mount('ino_alloc_per_lock=1');
    await b.mount();
    await cluster.must('archive', 'init', '-p', a.mnt, makeTarget(cluster.dir));
    fs.chmodSync(cluster.dir, 0o755);
    fs.chmodSync(a.mnt, 0o1777);
    const names = Array.from({ length: USER_FILES }, (_, nr) => `${nr % 4 < 2 ? '' : 'home/'}u${nr}`);
    tt.equal(await run('cd "$1"; shift; mkdir home; for f; do echo $f >$f; done',
      [a.mnt, ...names], USER), 'ok');
    for (const verb of ['copy', 'release']) {
      await cluster.must('archive', verb, ...names.map((name) => join(a.mnt, name)));
    }
    agents.push(...cluster.nodes.map((node) => node.start(['archive', 'run', '-p', node.mnt])));
    await until(() => agents.every(({ err }) => err.includes('2 agents')), 'both agents');
    fs.writeFileSync(join(cluster.dir, 'delay'), String(REQUEST_SEC));

    const startMs = Date.now();
    const elapsed = (): string => `after ${Math.round((Date.now() - startMs) / 1000)} s`;
    const copied = run('cp -a "$1" "$2"', [tree, a.mnt]);
    for (const [nr, name] of names.entries()) {
      // The rename comes while the append waits for the target. It adds blocks to the file.
      tt.equal(await run('seq 2000 >>"$1" & sleep 2; mv "$1" "$1.new"; wait $!',
        [join(cluster.node(nr % 2).mnt, name)], USER), 'ok', `${name} ${elapsed()}`);
      await Promise.race([copied, sleep(REQUEST_SEC * 1000)]);
    }
    tt.equal(await copied, 'ok', `cp -a ${elapsed()}`);
    tt.strictSame(await Promise.all([run('diff -r "$1" "$2/tree"', [tree, b.mnt]),
      run('cd "$1"; shift; for f; do [ ! -e $f ]; { echo $f; seq 2000; } | cmp - $f.new; done',
        [a.mnt, ...names], USER)]), ['ok', 'ok'], `diff -r and the user's files ${elapsed()}`);
    tt.notMatch(agents.map(({ err }) => err).join(''), /is void|does not respond/);
    for (const { child } of agents) child.kill('SIGTERM');
    tt.strictSame(await Promise.all(agents.map(({ ended }) => ended)), [0, 0]);
    for (const node of [b, a]) await cluster.must('umount', node.mnt);
    tt.strictSame(await cluster.check(), []);
  });
