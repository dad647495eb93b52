/**
 * Release and stage on real mounts, with other processes as callers (`test/lib/agent.py`): the
 * normal work of an archive agent.
 *
 * | row of the acceptance catalogue | case |
 * |---|---|
 * | archive-light-cycle, simple-staging | created, released, staged under readers, removed |
 * | stage-multi-part | staged in pieces while others read |
 * | stage-release-race-alloc | released and staged concurrently |
 * | offline-extent-waiting | waiters that are killed or failed; staged or taken by another mount |
 */
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import t from 'tap';
import { ClusterMounts } from '../../lib/clustermounts.js';
import { Rig, nightly, skipWithoutFuse } from '../../lib/mounted.js';
import { repoDir } from '../../lib/shared.js';

const AGENT = join(repoDir, 'test/lib/agent.py');
const TRACES = join(repoDir, 'test/fixtures/ioctl-traces/ioctrace.py');
const GIB = 1024 ** 3;
const LIMIT_MS = nightly() ? 1_800_000 : 120_000;
const size = (quick: number, long: number): string => String(nightly() ? long : quick);

/** Runs a command of the agent. @returns what went wrong, '' for nothing */
function agent(...args: string[]): string {
  const r = spawnSync('python3', [AGENT, ...args],
    { encoding: 'utf8', timeout: LIMIT_MS, killSignal: 'SIGKILL' });
  return r.status === 0 ? '' : `${r.status ?? r.signal}: ${r.stdout}${r.stderr}`;
}

/** Recordings of upstream that are replayed always, and those with calls that wait for seconds. */
const QUICK = ['release_.*', 'stage_checks', 'stage_contents', 'move_blocks_checks', 'move_blocks',
  'punch_offline_checks', 'staging_reserves_space', 'setattr_more', 'set_attr_x_checks',
  'get_attr_x', 'stat_more', 'project_ids', 'retention', 'data_waiting_checks', 'readers_wait'];
const SLOW = ['stage_many_blocks', 'calls_that_do_not_wait', 'data_wait_err', 'move_blocks_.*',
  'punch_offline', 'restore_offline_file', 'truncate_offline',
  'mapped_reader_waits'];
/**
 * Steps that differ: while a write waits the kernel keeps a truncate of the same file, which
 * upstream lists and lets a signal end.
 */
const WRITERS_WAIT = /^DIFF writers_wait: 22 of 26$/m;
/** Ours waits at the step where upstream grows an offline file and changes its data version. */
const FALLOCATE_WAITS = /^DIFF fallocate_offline: 6 of 20$/m;

t.test('results match upstream', { skip: skipWithoutFuse(), timeout: 2 * LIMIT_MS }, async (t) => {
  const rig = new Rig('traces');
  t.teardown(() => { rig.end(); });
  await rig.mkfs();
  rig.mount();
  const replay = (names: readonly string[]): { status: number | null; stdout: string } =>
    spawnSync('python3', [TRACES, 'replay', rig.mnt, '-k', `^(${names.join('|')})$`, '-v'],
      { encoding: 'utf8', timeout: LIMIT_MS, killSignal: 'SIGKILL' });
  const { status, stdout } = replay([...QUICK, ...nightly() ? SLOW : []]);
  t.equal(status, 0, stdout);
  if (nightly()) {
    t.match(replay(['writers_wait']).stdout, WRITERS_WAIT);
    t.match(replay(['fallocate_offline']).stdout, FALLOCATE_WAITS);
  }
  rig.umount();
  t.strictSame(rig.check(), []);
});

t.test('one mount', { skip: skipWithoutFuse(), timeout: 5 * LIMIT_MS }, async (t) => {
  const rig = new Rig('archive');
  t.teardown(() => { rig.end(); });
  await rig.mkfs(undefined, 12 * GIB);
  rig.mount();
  const p = (name: string): string => join(rig.mnt, name);
  t.equal(agent('cycle', p('cycle'), size(1000, 65536), '3'), '', 'created, released, staged');
  t.equal(agent('parts', p('parts'), size(2048, 1 << 20), size(333, 32768)), '',
    'back in pieces, while it is read forward and backward, through old descriptors and mappings');
  t.equal(agent('race', p('race'), size(30, 1000)), '', 'released and staged at once');
  t.equal(agent('killed', p('killed')), '',
    'a reader that is killed or gets an error stops waiting');
  t.equal(agent('mapped_buffer', p('buffer')), '', 'staged from a mapping of the same mount');
  rig.umount();
  t.strictSame(rig.check(), []);
});

t.test('a mount that is killed', { skip: skipWithoutFuse(), timeout: 3 * LIMIT_MS }, async (t) => {
  const rig = new Rig('killed');
  t.teardown(() => { rig.end(); });
  await rig.mkfs();
  for (let i = 0; i < (nightly() ? 20 : 2); i++) {
    rig.mount();
    const file = join(rig.mnt, `f${i}`);
    const racer = spawn('python3', [AGENT, 'race', file, '100000'], { stdio: 'ignore' });
    const ended = once(racer, 'exit');
    while (!existsSync(`${file}.ready`)) await sleep(20);
    await sleep(500 + 300 * i);
    rig.kill();
    await ended;
    rig.mount();
    t.equal(agent('after_race', file), '', 'no block is lost');
    rig.umount();
    t.strictSame(rig.check(), [], 'nor any space');
  }
});

t.test('two mounts', { skip: skipWithoutFuse(), timeout: 3 * LIMIT_MS }, async (t) => {
  const cluster = await ClusterMounts.start('archive', { members: 1, clients: 1 });
  t.teardown(() => cluster.end());
  const [here, there] = [cluster.node(0), cluster.node(1)];
  t.equal(agent('elsewhere', here.p('f'), there.p('f')), '', 'read here, staged there');
  t.equal(agent('elsewhere', there.p('g'), here.p('g')), '', 'and the other way round');
  t.equal(agent('taken', here.p('h'), there.p('h'), size(3, 50)), '', 'no read ends with EINTR');
  await cluster.umountAll();
  t.strictSame(await cluster.check(), []);
});
