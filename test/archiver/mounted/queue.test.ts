/**
 * Two unprivileged users on two mounts see why they wait, cancel their requests, and learn nothing
 * about each other. The target is a program whose transfers wait while the file `hold` exists.
 */
import { spawn } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import type { Peer } from '../../../host/env/os/agent_socket.js';
import { Background } from '../../lib/background.js';
import { Browser, skipWithoutBrowser } from '../../lib/browser.js';
import type { ClusterNode } from '../../lib/clustermounts.js';
import { ClusterMounts } from '../../lib/clustermounts.js';
import { skipWithoutFuse } from '../../lib/mounted.js';
import { programPath, repoDir } from '../../lib/shared.js';
import { until } from '../../lib/until.js';
import { TIMEOUT_MS, numbers } from '../safety_rig.js';
import { ALICE, BOB, ROOT } from '../users/in_process.js';

t.setTimeout(TIMEOUT_MS);
const HOW = { skip: skipWithoutFuse(), timeout: TIMEOUT_MS };
const ODD_NAME = 'alice/<b>\x1b[31m.v';
const MMAP = 'import mmap; f = open("alice/mapped"); mmap.mmap(f.fileno(), 0, prot=1)[0]';

type Entry = Record<'kind' | 'path' | 'reason' | 'command' | 'detail', string | null> &
  Record<'uid' | 'pid', number>;

let [cluster, a, b] = [] as unknown as [ClusterMounts, ClusterNode, ClusterNode];
const started: Background[] = [];
const beside = (name: string): string => join(cluster.dir, name);
/** The pids of the program's reads of containers. */
const gets = (): string[] => fs.readFileSync(beside('gets'), 'utf8').match(/\d+/g) ?? [];

function start({ uid, gid }: Peer, node: ClusterNode, program: string, ...args: string[]): Background {
  const job = new Background(spawn(program, args, { uid, gid, cwd: node.mnt,
    env: { ...process.env, SCOUTFS_RUN_DIR: node.host.runDir } }));
  started.push(job);
  return job;
}

const archive = (user: Peer, node: ClusterNode, ...args: string[]): Background =>
  start(user, node, process.execPath, programPath('scoutfs'), 'archive', ...args);

async function outputOf(job: Background): Promise<string> {
  if (await job.ended !== 0) throw new Error(`${job.child.spawnargs.join(' ')}: ${job.err}`);
  return job.out;
}

async function queue(user: Peer): Promise<Entry[]> {
  return (JSON.parse(await outputOf(archive(user, a, 'queue', '--json'))) as
    { entries: Entry[] }).entries;
}

async function queueWith(user: Peer, ...reasons: string[]): Promise<Entry[]> {
  let entries: Entry[] = [];
  await until(async () => (entries = await queue(user)).map((e) => e.reason).sort().join() ===
    reasons.join(), reasons.join()).catch((e: unknown) => {
    throw new Error(`${String(e)}: ${JSON.stringify(entries)}`);
  });
  return entries;
}

async function refused(tt: Test, job: Background, message: RegExp): Promise<void> {
  tt.not(await job.ended, 0);
  tt.match(job.err, message);
}

function hold(): void {
  for (const name of ['hold', 'gets']) fs.writeFileSync(beside(name), '');
}

t.teardown(async () => {
  for (const { child } of started) child.kill('SIGKILL');
  if (skipWithoutFuse() === false) await cluster.end();
});

void t.test('without an agent', { ...HOW }, async (tt) => {
  cluster = await ClusterMounts.make('queue', { members: 1, clients: 1, dataBytes: 64 << 20 });
  [a, b] = [cluster.node(0), cluster.node(1)];
  fs.chmodSync(cluster.dir, 0o755);
  fs.mkdirSync(beside('tape'));
  fs.writeFileSync(beside('program'), `#!/bin/bash
cd '${cluster.dir}'
[ $1 != features ] || exec echo queue 8
[[ "$1 $2" != 'get c/'* ]] || echo $$ >>gets
while [[ "$1 $2" == ??t\\ c/* && -e hold ]]; do sleep 0.2; done
STORE_ROOT=$PWD exec bash '${repoDir}/examples/command-target.sh' "$@"\n`, { mode: 0o755 });
  fs.writeFileSync(beside('policy'), `targets:
  tape: {command: ${beside('program')}, sequential: true}
  vault: {folder: ${beside('vault')}}
rules: [{match: "**/*.v", copies: [vault]}, {copies: [tape]}]\n`);
  await a.mount();
  await outputOf(archive(ROOT, a, 'init', beside('policy')));
  await outputOf(start(ROOT, a, 'bash', '-ec', `mkdir -m 700 alice bob
    for f in alice/mapped "$0" bob/secret.v public public.v; do seq 30000 >"$f"; done
    chown -R ${ALICE.uid} alice; chown -R ${BOB.uid} bob`, ODD_NAME));
  for (const verb of ['copy', 'release']) await outputOf(archive(ROOT, a, verb, '.'));
  await b.mount();
  const { child } = start(ALICE, a, 'cat', 'public');
  tt.match(await queueWith(ROOT, 'no_agent'), [{ pid: child.pid, path: a.p('public') }]);
  await refused(tt, archive(ALICE, a, 'queue'), /no archive agent/);
  child.kill();
  await queueWith(ROOT);
  const agents = [a, b].map((node) => archive(ROOT, node, 'run'));
  await until(() => agents.every(({ err }) => err.includes('targets')), 'both agents');
});

void t.test('the recall of a killed reader stops, also with mmap', { ...HOW }, async (tt) => {
  hold();
  const { child } = start(ALICE, a, '/usr/bin/python3', '-c', MMAP);
  await until(() => gets().length === 1, 'the request');
  child.kill('SIGKILL');
  await until(() => !fs.existsSync(`/proc/${gets().join()}`), 'the end of the program');
  tt.strictSame([await queue(ROOT), gets().length], [[], 1]);
});

void t.test('two mounts fetch a file once', { ...HOW }, async (tt) => {
  hold();
  const readers = [start(ALICE, a, 'cat', 'public'), start(BOB, b, 'cat', 'public')];
  await queueWith(ROOT, 'elsewhere', 'tape');
  const own = async (user: Peer) => (await queue(user)).map((e) => [e.uid, e.pid, e.command, e.path]);
  tt.strictSame(await own(BOB), [[BOB.uid, readers[1]?.child.pid, 'cat', a.p('public')]]);
  await outputOf(start(ROOT, a, 'bash', '-ec',
    `mkdir hidden; setfacl -m u:${ALICE.uid}:- hidden; mv public hidden/moved`));
  tt.strictSame((await Promise.all([ALICE, BOB].map(queue))).flat().map((e) => e.path),
    [null, a.p('hidden/moved')]);
  fs.rmSync(beside('hold'));
  for (const reader of readers) tt.ok(await outputOf(reader) === numbers(30_000));
  await queueWith(ROOT);
  tt.equal(gets().length, 1);
});

void t.test('a target is down', { ...HOW }, async (tt) => {
  fs.renameSync(beside('vault'), beside('away'));
  const stage = archive(BOB, a, 'stage', 'bob');
  await outputOf(archive(ALICE, a, 'stage', '--no-wait', 'alice', 'public.v'));
  await outputOf(archive(BOB, b, 'stage', '--no-wait', 'public.v'));
  await until(() => stage.err !== '', 'the hint');
  tt.match(stage.err, /still waiting.*target vault is unavailable\n$/);
  await queueWith(ALICE, 'target_down', 'target_down');
  const [own, all] = await Promise.all([ALICE, ROOT].map((u) => outputOf(archive(u, b, 'queue'))));
  tt.comment(all);
  tt.match(own, /request +target vault is unavailable +\S+alice\/<b>\?\[31m.v\n/);
  tt.notMatch(own, new RegExp(`secret|${BOB.uid}|does not exist`));
  tt.match(all, /bob\/secret.v.*does not exist/s);

  await tt.test('the dashboard', { ...HOW, skip: skipWithoutBrowser() }, async (ttt) => {
    const command = a.start(['dashboard', a.mnt]);
    ttt.teardown(() => command.child.kill('SIGKILL'));
    await until(() => /http:\S+/.test(command.out), 'the address');
    const page = await Browser.start();
    ttt.teardown(() => page.end());
    await page.open(/http:\S+/.exec(command.out)?.[0] ?? '');
    const text = 'document.querySelector("[aria-label=Queue]")?.textContent';
    await page.until(`${text} !== undefined`);
    ttt.match(await page.value(text), /bob\/secret.v.*vault is unavailable.*alice\/<b>/);
    ttt.strictSame(page.errors, []);
  });

  await refused(tt, archive(ALICE, a, 'queue', '--user', `${BOB.uid}`), /only root/);
  await refused(tt, archive(BOB, a, 'cancel', '--all', '--all-users'), /only root/);
  await refused(tt, archive(BOB, a, 'cancel', ODD_NAME), /Permission denied/);
  tt.match(await outputOf(archive(ALICE, b, 'cancel', 'alice')), /for 1 file\n/);
  tt.match(await outputOf(archive(ALICE, a, 'cancel', '--all')), /for 1 file\n/);
  tt.strictSame((await queue(ROOT)).map((e) => [e.kind, e.uid]),
    [['read', BOB.uid], ['request', BOB.uid]]);
  fs.renameSync(beside('away'), beside('vault'));
  await outputOf(stage);
  await queueWith(ROOT);
  tt.strictSame((await outputOf(archive(ALICE, a, 'ls', ODD_NAME, 'public.v'))).match(/^o\w+line/gm),
    ['offline', 'online']);
});

void t.test("a user's stage sends no request to tape that it abandons", { ...HOW }, async (tt) => {
  const names = ['1', '2', '3', '4', '5'].map((name) => `alice/${name}`);
  for (const name of names) fs.writeFileSync(a.p(name), name);
  // The first container occupies all the readers of the command.
  for (const some of [names.slice(0, -1), names.slice(-1)]) {
    await outputOf(archive(ROOT, a, 'copy', ...some));
  }
  await outputOf(archive(ROOT, a, 'release', ...names));
  hold();
  const stage = archive(ALICE, a, 'stage', ...names);
  await until(() => stage.err.includes('still waiting') && gets().length > 0, 'the hint');
  tt.equal(gets().length, 1);
  fs.rmSync(beside('hold'));
  tt.match(await outputOf(stage), /^staged 5 files/);
  tt.equal(gets().length, 2);
});

void t.test('a writer waits for space', { ...HOW }, async (tt) => {
  hold();
  const { child } = start(BOB, b, 'split', '-b', '4M', '/dev/zero', 'bob/part');
  tt.match(await queueWith(BOB, 'data_full'),
    [{ kind: 'space', pid: child.pid, command: 'split', path: /bob\/part/ }]);
});
