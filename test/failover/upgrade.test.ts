/**
 * A cluster of the oldest supported release is upgraded host by host, under writers, without an
 * error (docs/install.md, "Upgrade").
 *
 * Three members with agents and a client start on that release. Each member restarts its daemon in
 * place, or nightly also remounts; the client remounts. A follower goes first and the client last,
 * so an old leader serves a new mount and a new leader an old one. One member replaces its agent
 * before its daemon, and the others afterwards. Both releases change the policy in between.
 *
 * Every mount creates and syncs files throughout, which the agents copy. Every member keeps
 * releasing files and reading them back. The members also take turns to write a new file, copy it,
 * release it and read it back.
 */
import { execFile } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import { mkdir, readFile, writeFile } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import type { Test } from 'tap';
import t from 'tap';
import type { Background } from '../lib/background.js';
import type { ClusterNode, Host } from '../lib/clustermounts.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { skipUnlessNightly, skipWithoutFuse } from '../lib/mounted.js';
import { repeat, restart, runsRelease } from '../lib/restarts.js';
import { programPath, tempDir } from '../lib/shared.js';
import { until } from '../lib/until.js';
import { OLDEST_RELEASE, buildRelease, skipWithoutCommit } from '../release/build.js';
import { Load, Promised } from './load.js';

const MEMBERS = 3;
const COLD_FILES = 8;
const COLD_BYTES = 100_000;
/** Keeps the applications from starving the daemons and agents on two cores. */
const PAUSE_MS = 700;
const WAIT_MS = 180_000;
const HOW = { skip: skipWithoutFuse() || skipWithoutCommit(OLDEST_RELEASE), timeout: 1_200_000 };

/** The agent of a member, and a reader that depends on it. */
class ArchiveHost {
  /** The contents of its files, by their names below the mount point. */
  readonly files = new Map<string, Buffer>();
  readonly agents: Background[] = [];
  private endReads: (() => Promise<string>) | null = null;
  private error: Error | null = null;
  private reads = 0;

  constructor(readonly node: ClusterNode) {}

  /** Without `program`, the agent is that of the host's installation. */
  startAgent(program?: string): void {
    const { node } = this;
    this.agents.push(
      node.start(['archive', 'run', '-p', node.mnt], program === undefined ? {} : { program }));
  }

  async stopAgent(t: Test): Promise<void> {
    const agent = this.agents.at(-1);
    t.ok(agent?.child.kill('SIGTERM'), `node ${this.node.nr}: the agent was still running`);
    t.equal(await agent?.ended, 0, `node ${this.node.nr}: the agent ends cleanly`);
  }

  /** The output of all its agents so far. */
  agentLog(): string {
    return this.agents.map(({ out, err }) => out + err).join('');
  }

  /** Writes a file below `cold`. @returns its name */
  async write(kind: 'old' | 'new'): Promise<string> {
    const { node, files } = this;
    const [name, data] = [`cold/${kind}${node.nr}/${files.size}`, randomBytes(COLD_BYTES)];
    await mkdir(dirname(node.p(name)), { recursive: true });
    await writeFile(node.p(name), data, { flush: true });
    files.set(name, data);
    return name;
  }

  async archiveNewFile(): Promise<void> {
    const name = await this.write('new');
    await this.archive('copy', name);
    await this.archive('release', name);
    await this.compare(name);
  }

  /** Reads the first files in a cycle, and releases them before each pass. */
  startReads(): void {
    const names = [...this.files.keys()].slice(0, COLD_FILES);
    const read = async (): Promise<void> => {
      const nr = this.reads % COLD_FILES;
      const name = names[nr] ?? '';
      if (nr === 0) await this.archive('release', dirname(name));
      await this.compare(name);
      this.reads++;
      await sleep(PAUSE_MS);
    };

    this.endReads = repeat(() => read().catch((e: unknown) => {
      this.error = e as Error;
      throw e;
    }));
  }

  async stopReads(t: Test): Promise<void> {
    t.equal(await this.endReads?.(), '', `node ${this.node.nr}: no read failed`);
  }

  async nextRead(): Promise<void> {
    const { reads } = this;
    await until(() => {
      if (this.error !== null) throw this.error;
      return this.reads > reads;
    }, `node ${this.node.nr} has read a released file`, WAIT_MS);
  }

  /** Reads one of its files through the mount of `reader`. @throws if the contents differ */
  async compare(name: string, reader = this.node): Promise<void> {
    const data = await readFile(reader.p(name));
    if (this.files.get(name)?.equals(data) !== true) throw new Error(`${name}: other contents`);
  }

  /** A change of policy ends a running command, which then asks to be run again. */
  private async archive(command: string, name: string): Promise<void> {
    const { node } = this;
    await until(async () => {
      const { status, err } = await node.scoutfs('archive', command, node.p(name));
      if (status !== 0 && !err.includes('the policy has changed')) throw new Error(err);
      return status === 0;
    }, `node ${node.nr}: archive ${command} ${name}`, WAIT_MS);
  }
}

/** All mounts append to one file under flock(1), and each must see every line. */
async function appendUnderLock(t: Test, nodes: ClusterNode[], lines: string[], step: string):
Promise<void> {
  await Promise.all(nodes.map(async (n) => {
    const line = `${step}: node ${n.nr}`;
    await promisify(execFile)('flock',
      [n.p('shared'), 'sh', '-c', 'echo "$0" >>"$1" && sync "$1"', line, n.p('shared')]);
    lines.push(line);
  }));

  for (const n of nodes) {
    t.strictSame(fs.readFileSync(n.p('shared'), 'utf8').trimEnd().split('\n').sort(),
      lines.toSorted(), `${step}: node ${n.nr} sees all appends`);
  }
}

/** Runs `archive init` or `archive policy`. The files below `cold` are copied only to `near`. */
async function setPolicy(node: ClusterNode, command: string, targets: string[], keep: string):
Promise<void> {
  const { dir } = node.cluster;
  for (const name of targets) fs.mkdirSync(join(dir, name), { recursive: true });

  const folders = targets.map((name) => `${name}: {folder: ${join(dir, name)}}`);
  const file = join(dir, 'policy');
  fs.writeFileSync(file, `targets: {${folders.join(', ')}}\nafter: 1s\nkeep: ${keep}\n`
    + `rules: [{match: "cold/**", copies: [near]}, {copies: [${targets.join(', ')}]}]\n`);
  await node.must('archive', command, '-p', node.mnt, file);
}

/** @returns the lines of `archive ls` for the files that lack a copy that the last policy wants */
async function lackingCopies(node: ClusterNode): Promise<string[]> {
  const lines = (await node.must('archive', 'ls', '--json', node.mnt)).trimEnd().split('\n');
  return lines.filter((line) => !line.includes('"copied"') ||
    !(line.includes('cold/') ? /"near"/ : /"near".*"far"/).test(line));
}

async function upgrade(t: Test, membersRemount: boolean): Promise<void> {
  const program = await buildRelease(OLDEST_RELEASE);
  const { dir, remove } = tempDir('scoutfs-upgrade-run');
  const hosts = Array.from({ length: MEMBERS + 1 }, (_, nr): Host =>
    ({ prefix: [], addr: `127.0.0.${nr + 1}`, runDir: join(dir, String(nr)), program }));
  const cluster = await ClusterMounts.start('upgrade',
    { members: MEMBERS, clients: 1, hosts, usesStoredKey: true });
  const { nodes } = cluster;
  const client = cluster.node(MEMBERS);
  const leader = await cluster.newLeader();
  const members = [1, 0, 2].map((offset) =>
    new ArchiveHost(cluster.node((leader.nr + offset) % MEMBERS)));
  const [first, second, third] = members as [ArchiveHost, ArchiveHost, ArchiveHost];

  const promised = new Promised();
  const startLoad = (n: ClusterNode): Load => new Load(n.mnt, promised, PAUSE_MS);
  const loads: Load[] = [];
  t.teardown(async () => {
    for (const agent of members.flatMap((m) => m.agents)) agent.child.kill('SIGKILL');
    await Promise.all([cluster.end(), ...loads.map((load) => load.kill())]);
    remove();
  });

  const stopLoad = async (n: ClusterNode): Promise<void> => {
    await loads[n.nr]?.stop();
    t.equal(loads[n.nr]?.error, null, `node ${n.nr}: no write failed`);
  };
  let turn = 0;
  const startNewFiles = () => repeat(async () => members[turn++ % MEMBERS]?.archiveNewFile());
  let endNewFiles = () => Promise.resolve('');
  const stopNewFiles = async (): Promise<void> => {
    t.equal(await endNewFiles(), '', 'new files were copied, released and read back');
  };
  const lines: string[] = [];
  /** Also proves that every writer and reader makes progress. */
  const verify = async (step: string): Promise<void> => {
    const sinceMs = Date.now();
    await Promise.all([appendUnderLock(t, nodes, lines, step),
      ...loads.map((load) => load.first(sinceMs)), ...members.map((m) => m.nextRead())]);
  };
  const remount = async (n: ClusterNode): Promise<void> => {
    await stopLoad(n);
    await n.remount();
    loads[n.nr] = startLoad(n);
  };
  const upgradeDaemon = async (n: ClusterNode): Promise<void> => {
    t.ok(runsRelease(n, OLDEST_RELEASE), `node ${n.nr} runs the release`);
    delete n.host.program;

    const member = members.find((m) => m.node === n);
    if (member === undefined) {
      await remount(n);
    } else if (membersRemount) {
      await Promise.all([member.stopReads(t), stopNewFiles()]);
      await member.stopAgent(t);
      await remount(n);
      member.startAgent();
      member.startReads();
      endNewFiles = startNewFiles();
    } else {
      await restart(n);
    }

    t.notOk(runsRelease(n, OLDEST_RELEASE), `node ${n.nr} is upgraded`);
    t.match(await n.must('cluster', n.mnt), /leader/, 'the new tools can show the mixed cluster');
    await verify(`after the daemon of node ${n.nr}`);
  };
  const upgradeAgent = async (member: ArchiveHost): Promise<void> => {
    await member.stopAgent(t);
    member.startAgent(programPath('scoutfs'));
    await verify(`after the agent of node ${member.node.nr}`);
  };

  await setPolicy(leader, 'init', ['near'], '30d');
  for (const m of members) {
    for (let i = 0; i < COLD_FILES; i++) await m.write('old');
  }
  await leader.must('archive', 'copy', leader.p('cold'));

  loads.push(...nodes.map(startLoad));
  for (const m of members) m.startAgent();
  for (const m of members) m.startReads();
  endNewFiles = startNewFiles();
  await verify('before');

  await upgradeDaemon(first.node);
  t.ok(leader.isLeader, 'an old leader serves a new mount');
  await upgradeAgent(first);
  await setPolicy(first.node, 'policy', ['near', 'far'], '30d');

  await upgradeAgent(third);
  await setPolicy(third.node, 'policy', ['near', 'far'], '60d');

  await upgradeDaemon(second.node);
  await until(() => second.agentLog().includes('targets near, far'),
    'the old agent follows the new policy', WAIT_MS);
  await upgradeAgent(second);
  await upgradeDaemon(third.node);
  await upgradeDaemon(client);

  await Promise.all([...nodes.map(stopLoad), ...members.map((m) => m.stopReads(t)),
    stopNewFiles()]);
  t.ok(promised.synced.size >= nodes.length, `${promised.synced.size} synced files, ${turn} new`);
  for (const n of nodes) t.strictSame(promised.broken(n.mnt), [], `node ${n.nr} reads them all`);

  let lacking: string[] = [];
  await until(async () => (lacking = await lackingCopies(leader)).length === 0,
    'every file has its copies', WAIT_MS).catch((e: unknown) => t.fail(String(e), { lacking }));
  t.match(await leader.must('archive', 'policy', '-p', leader.mnt), 'keep: 60d');
  t.match(await leader.scoutfs('archive', 'verify', '-p', leader.mnt), { status: 0 });

  await leader.must('archive', 'release', leader.mnt);
  t.strictSame(promised.broken(first.node.mnt), [], 'the copies have the synced data');
  for (const m of members) {
    for (const name of m.files.keys()) await m.compare(name, third.node);
  }

  await Promise.all(members.map((m) => m.stopAgent(t)));
  await cluster.umountAll();
  const agentLogs = members.map((m) => m.agentLog()).join('');
  t.strictSame(agentLogs.match(/^.*\b(error|fatal)\b.*$/gm), null, 'no agent has logged an error');
  t.strictSame(cluster.loggedErrors(), [], 'no daemon has logged an error');
  t.strictSame(nodes.flatMap((n) => n.logText().match(/^.*\bfenc.*$/gm) ?? []), [], 'no fencing');
  t.strictSame(await cluster.check(), [], 'the volume is consistent');
}

t.test('the members restart in place', HOW, (t) => upgrade(t, false));

t.test('the members remount', { ...HOW, skip: skipUnlessNightly() || HOW.skip },
  (t) => upgrade(t, true));
