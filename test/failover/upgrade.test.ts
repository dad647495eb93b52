/**
 * A rolling upgrade from an earlier release, under writes, loses nothing and fences no mount.
 *
 * Three members and a client start on the earlier release, and are remounted one at a time with
 * today's program. A follower goes first and the client last, so an old leader serves a new mount
 * and a new leader an old one. Every mount creates and syncs files throughout. After each step all
 * mounts also append to one file under flock(1), and each must see every line.
 */
import { execFile } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import t from 'tap';
import type { ClusterNode, Host } from '../lib/clustermounts.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { skipWithoutFuse } from '../lib/mounted.js';
import { runsRelease } from '../lib/restarts.js';
import { tempDir } from '../lib/shared.js';
import { buildRelease, skipWithoutCommit } from '../release/build.js';
import { Load, Promised } from './load.js';

const RELEASE = 'c3a9274';
const MEMBERS = 3;

const skip = skipWithoutFuse() || skipWithoutCommit(RELEASE);

t.test(`upgrade from ${RELEASE}`, { skip }, async (t) => {
  const program = await buildRelease(RELEASE);
  const { dir, remove } = tempDir('scoutfs-upgrade-run');
  const hosts = Array.from({ length: MEMBERS + 1 }, (_, nr): Host =>
    ({ prefix: [], addr: `127.0.0.${nr + 1}`, runDir: join(dir, String(nr)), program }));
  const cluster = await ClusterMounts.start('upgrade', { members: MEMBERS, clients: 1, hosts });
  const { nodes } = cluster;
  const promised = new Promised();
  const loads = nodes.map((n) => new Load(n.mnt, promised));
  t.teardown(async () => {
    await Promise.all(loads.map((load) => load.kill()));
    await cluster.end();
    remove();
  });
  const isOld = (n: ClusterNode): boolean => runsRelease(n, RELEASE);
  const stopLoad = async (n: ClusterNode): Promise<void> => {
    await loads[n.nr]?.stop();
    t.equal(loads[n.nr]?.error, null, `node ${n.nr}: no write failed`);
  };
  const lines: string[] = [];
  // On the old release, concurrent creates of one name fail with EEXIST.
  for (const n of nodes) fs.writeFileSync(n.p('shared'), '');
  /** Also proves that every writer makes progress. */
  const verify = async (step: string): Promise<void> => {
    const sinceMs = Date.now();
    await Promise.all([...loads.map((load) => load.first(sinceMs)), ...nodes.map(async (n) => {
      const line = `${step}: node ${n.nr}`;
      await promisify(execFile)('flock',
        [n.p('shared'), 'sh', '-c', 'echo "$0" >>"$1" && sync "$1"', line, n.p('shared')]);
      lines.push(line);
    })]);
    for (const n of nodes) {
      t.strictSame(fs.readFileSync(n.p('shared'), 'utf8').trimEnd().split('\n').sort(),
        lines.sort(), `${step}: node ${n.nr} sees all appends`);
    }
  };

  t.ok(nodes.every(isOld), 'all mounts run the earlier release');
  await verify('before');
  const leader = await cluster.newLeader();
  const followers = nodes.filter((n) => n !== leader && n.slot !== null);
  for (const n of [...followers.slice(0, 1), leader, ...followers.slice(1), cluster.node(MEMBERS)]) {
    await stopLoad(n);
    await n.umount();
    delete n.host.program;
    await n.mount();
    t.notOk(isOld(n), `node ${n.nr} is upgraded`);
    loads[n.nr] = new Load(n.mnt, promised);
    await verify(`after node ${n.nr}`);
    t.match(await n.must('cluster', n.mnt), /leader/, 'the new tools can show the mixed cluster');
    if (n === followers[0]) t.ok(leader.isLeader, 'an old leader serves a new mount');
  }

  for (const n of nodes) await stopLoad(n);
  t.ok(promised.synced.size >= lines.length, `${promised.synced.size} synced files`);
  for (const n of nodes) t.strictSame(promised.broken(n.mnt), [], `node ${n.nr} reads them all`);
  await cluster.umountAll();
  t.strictSame(cluster.loggedErrors(), [], 'no errors in the logs');
  t.strictSame(nodes.flatMap((n) => n.logText().match(/^.*\bfenc.*$/gm) ?? []), [], 'no fencing');
  t.strictSame(await cluster.check(), [], 'the volume is consistent');
});
