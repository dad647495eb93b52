/**
 * The archive manager on a mount that, like upstream's kernel module, has none of our own ioctls
 * and control files (`upstream_cli.ts`).
 */
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { fileURLToPath } from 'node:url';
import t from 'tap';
import { SafetyRig, TIMEOUT_MS } from '../safety_rig.js';
import { skipWithoutFuse } from '../../lib/mounted.js';
import { until } from '../../lib/until.js';

const CLI = fileURLToPath(new URL('../upstream_cli.js', import.meta.url));
const WAIT_MS = 120_000;

t.setTimeout(TIMEOUT_MS);
void t.test("upstream's module", { skip: skipWithoutFuse(), timeout: TIMEOUT_MS }, async (t) => {
  const rig = await SafetyRig.mounted(t);
  fs.mkdirSync(rig.path('empty'));
  const env = { ...process.env, SCOUTFS_RUN_DIR: rig.path('empty') };
  const command = (...args: string[]): string[] => [CLI, 'archive', ...args, '-p', rig.mnt];
  const archive = (...args: string[]): { status: number | null; stderr: string } =>
    spawnSync(process.execPath, command(...args), { env, encoding: 'utf8', timeout: WAIT_MS });
  const names = ['small', 'large', 'sparse', 'program'];
  rig.sh(`mkdir ../expected; cd ../expected; seq 100 > small; head -c 3M /dev/urandom > large
    echo a > sparse; truncate -s 9M sparse; echo b >> sparse; cp /bin/sleep program
    cp --sparse=always * ${rig.mnt}`);
  t.match(archive('init', rig.policyOf(['near'], 'after: 0s\nquotas: on')), { status: 0 });
  t.match(archive('run', '--once'), { status: 0, stderr: /^(?![^]* (error|warn) )/ });
  t.match(archive('release', ...names), { status: 0 });
  t.strictSame(names.filter((name) => rig.isOffline(name)), names);

  const agent = spawn(process.execPath, command('run'), { env });
  let log = '';
  agent.stderr.on('data', (text: Buffer) => { log += text.toString(); });
  t.teardown(() => { agent.kill('SIGKILL'); });
  // First, because reading the others stages their whole container.
  t.match(rig.sh('timeout -s KILL 120 ./program 0 2>&1 || true'), /Text file busy/,
    'the first execve of a released program fails');
  await until(() => !rig.isOffline('program'), 'the program is staged', WAIT_MS);
  t.equal(rig.sh('./program 0; cmp program ../expected/program'), '', 'the next one succeeds');
  for (const name of ['small', 'large', 'sparse']) {
    t.equal(rig.sh(`timeout -s KILL 120 cmp ${name} ../expected/${name}`), '', `${name} is staged`);
  }

  const running = spawn(rig.file('program'), ['1000']);
  t.match(archive('release', 'program'), { status: 1, stderr: /being executed/ });
  running.kill('SIGKILL');
  t.strictSame(rig.problems(), [], 'no file has a failure mark');
  agent.kill('SIGKILL');
  await once(agent, 'close');
  t.strictSame(log.match(/.* (error|warn) .*/g), null);
});
