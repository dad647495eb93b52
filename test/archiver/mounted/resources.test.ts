/**
 * Staging continues when something that it uses is scarce or on the volume itself: either device,
 * the agent's log, or a target's program.
 */
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import t from 'tap';
import { SafetyRig, TIMEOUT_MS } from '../safety_rig.js';
import { skipWithoutFuse } from '../../lib/mounted.js';
import { until } from '../../lib/until.js';

const MIB = 1 << 20;
const NOBODY = 65534;
const WAIT_MS = 120_000;
const BOUNDED = `timeout -s KILL ${WAIT_MS / 1000}`;
/** Enough for one mount, but not for two. */
const META_BYTES = 5500 * MIB;

function programFor(dir: string): string {
  return `#!/bin/sh
mkdir -p ${dir}/c ${dir}/n; cd ${dir}
[ "$1" != put ] || ! mv ../hang ../hangs 2>/dev/null || sleep 600
case $1 in
put) mkdir -p "$(dirname "$2")"; cat >../put.$$ && mv ../put.$$ "$2";;
get) [ -f "$2" ] || exit 66; tail -c +$((\${3:-0} + 1)) "$2" | head -c "\${4:-1G}";;
list) find . -type f -path "./$2*" -printf '%P %s\\n';;
delete) rm -f "$2";;
esac`;
}

/** @returns the agent's exit status after SIGTERM */
async function withLog(rig: SafetyRig, path: string, work: () => unknown): Promise<unknown> {
  const log = fs.openSync(path, 'a');
  const agent = spawn(process.execPath, [rig.program, 'archive', 'run', '-p', rig.mnt],
    { env: rig.env, stdio: ['ignore', log, log] });
  fs.closeSync(log);
  const exited = once(agent, 'exit');
  try {
    await work();
  } finally {
    agent.kill('SIGTERM');
  }
  return (await exited)[0];
}

t.setTimeout(TIMEOUT_MS);
void t.test('scarce resources', { skip: skipWithoutFuse(), timeout: TIMEOUT_MS }, async (t) => {
  const options = { timeout: TIMEOUT_MS };
  const rig = await SafetyRig.mounted(t, META_BYTES, 32 * MIB);
  fs.writeFileSync(rig.path('program'), programFor(rig.path('store')), { mode: 0o755 });
  fs.writeFileSync(rig.policy, `targets: {far: {command: ${rig.path('program')}}}\nafter: 0s\n`);
  rig.mustArchive('init', rig.policy);
  const archive = (...names: string[]): void => {
    for (const verb of ['copy', 'release']) rig.mustArchive(verb, ...names.map((n) => rig.file(n)));
  };
  const read = (name: string): string => rig.sh(`${BOUNDED} cmp ${name} ../${name}`);

  await t.test('release frees preallocated blocks', options, async (t) => {
    const used = (): string => rig.sh('sync .; df --output=used .');
    const empty = used();
    rig.sh(`seq 1000 >../small; head -c 20M /dev/urandom >../large; cp ../small ../image
      truncate -s 22M ../image; cp ../small image; fallocate -l 22M image; fallocate -nl 24M image
      cp ../small .; fallocate -nl 2M small; fallocate -l 2M blank`);
    archive('image', 'small', 'blank');
    await until(() => used() === empty, 'all is free');
    rig.sh('cp ../large .');
    rig.mustArchive('stage', rig.file('image'));
    t.equal(read('image'), '');
    archive('large');
  });

  await t.test("a user's stage gets room from an agent whose log is full", options, async (t) => {
    rig.sh('chmod 755 .. .; head -c 20M /dev/urandom >recent');
    const stage = (...names: string[]): object =>
      spawnSync(process.execPath, [rig.program, 'archive', 'stage', ...names], { cwd: rig.mnt,
        env: rig.env, uid: NOBODY, encoding: 'utf8', timeout: WAIT_MS });
    t.equal(await withLog(rig, '/dev/full', () => {
      t.match(stage('large'), { status: 0, stdout: /^staged 1 file/ });
      t.strictSame([rig.isOffline('large'), rig.isOffline('recent')], [false, true]);
      t.match(stage('large', 'recent'), { status: 1, stderr: /stage fewer files/ });
    }), 0);
  });

  await t.test('the program of a stored policy moves to the volume', options, async (t) => {
    rig.sh('mv ../program .; ln -s "$PWD/program" ..');
    const warning = /the program .* would be lost with the volume/;
    t.match(rig.archive('policy', rig.policy), { status: 0, err: warning });
    t.match(rig.archive('run', '--once'), { status: 0, err: warning });
    t.match(rig.archive('release', rig.mnt), { status: 1, err: /program': .* a target needs it/ });
    t.strictSame([rig.isOffline('program'), rig.isOffline('large')], [false, true]);
  });

  await t.test('a write to the log waits for the agent itself', options, async (t) => {
    const isLogged = (text: string) => () => rig.sh(`${BOUNDED} cat log`).includes(text);
    t.equal(await withLog(rig, rig.file('log'), async () => {
      await until(isLogged('would be lost'), 'the agent has started', WAIT_MS);
      rig.mustArchive('copy', rig.file('log'));
      const version = rig.must('stat', '-s', 'data_version', rig.file('log')).trim();
      rig.must('release', '--force', '-V', version, rig.file('log'));
      fs.appendFileSync(rig.policy, 'keep: 40d\n');
      rig.mustArchive('policy', rig.policy);
      await until(() => !rig.isOffline('log'), 'the log is staged', WAIT_MS);
      await until(isLogged('the policy has changed'), 'the line is written', WAIT_MS);
    }), 0);
  });

  await t.test('an unmount stops an agent with log and program on the volume', options, async (t) => {
    rig.sh('touch ../hang; echo new >unarchived');
    t.equal(await withLog(rig, rig.file('log2'), async () => {
      await until(() => rig.read('log2').includes('targets far'), 'the agent has started', WAIT_MS);
      await until(() => fs.existsSync(rig.path('hangs')), "the target's program runs", WAIT_MS);
      t.match(rig.scoutfs('umount', rig.mnt), { status: 0, err: /stopped the archive agent/ });
    }), 0);
    rig.mount();
  });

  await t.test("an unmount leaves the log of another volume's agent alone", options, async (t) => {
    const other = await SafetyRig.mounted(t);
    t.equal(await withLog(rig, other.file('log'), async () => {
      await until(() => other.sh('cat log').includes('targets far'), 'the agent has started', WAIT_MS);
      t.match(other.scoutfs('umount', other.mnt), { status: 1, err: /in use/ });
    }), 0);
  });

  await t.test('the metadata device is full', options, async (t) => {
    const second = rig.path('second');
    const mount = ['mount', '-o', `metadev_path=${rig.meta}`, rig.data, second, '--log'];
    fs.mkdirSync(second);
    t.match(rig.scoutfs(...mount, `${second}/log`), { status: 1, err: /below the mount point/ });
    rig.must(...mount, rig.log);
    try {
      t.match(rig.sh('for i in $(seq 50); do touch new$i 2>&1 || break; sync .; done'), /No space/);
      t.match(rig.archive('run', '--once'), { status: 1, err: /metadata device is full.*resize/ });
      rig.mustArchive('stage', rig.file('image'));
      await withLog(rig, rig.path('agent.log'), () => { t.equal(read('small') + read('large'), ''); });
      t.throws(() => { fs.appendFileSync(rig.file('small'), 'x'); }, { code: 'ENOSPC' });
    } finally {
      rig.must('umount', second);
    }
  });
});
