/**
 * With default options, the leader admits only processes that can read the metadata device. A
 * cluster of the oldest supported release has no key, and gets one only after it has stopped.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import type { Test } from 'tap';
import t from 'tap';
import { BLOCK_SM_SIZE } from '../../host/core/format.js';
import { STORED_KEY_BLKNO } from '../../host/disk/stored_key.js';
import type { ClusterNode } from '../lib/clustermounts.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { skipUnlessNightly, skipWithout, skipWithoutFuse } from '../lib/mounted.js';
import { restart } from '../lib/restarts.js';
import { until } from '../lib/until.js';
import { OLDEST_RELEASE, buildRelease, skipWithoutCommit } from '../release/build.js';

const HOW = { skip: skipWithoutFuse() || skipWithout('python3'), timeout: 600_000 };

/** Sends the greeting of a mount (net.md) as an unprivileged user. */
const GREET = `
import os, socket, struct, sys
os.setgid(4001); os.setuid(4001)
s = socket.create_connection((b'127.0.0.1', int(sys.argv[1])), 60)
s.sendall(struct.pack('<3QH3B3x5Q', 1, 0, 1, 40, 0, 0, 0, int(sys.argv[2], 16), 2, 0, 0x1234, 0))
reply = s.recv(72, socket.MSG_WAITALL)
print('admitted' if len(reply) == 72 and reply[26:29] == bytes([0, 1, 0]) else 'refused')`;

function greet(leader: ClusterNode): string {
  const { stdout, stderr } = spawnSync('python3',
    ['-c', GREET, String(leader.port), leader.show('fsid').trim()], { encoding: 'utf8' });
  return (stdout + stderr).trim();
}

async function setUp(t: Test): Promise<[leader: ClusterNode, client: ClusterNode]> {
  const cluster =
    await ClusterMounts.make('stored-key', { members: 1, clients: 1, usesStoredKey: true });
  t.teardown(() => cluster.end());
  return [cluster.node(0), cluster.node(1)];
}

function overwriteKeyBlock({ cluster }: ClusterNode, offset: number, bytes: Buffer): void {
  const fd = fs.openSync(cluster.meta, 'r+');
  fs.writeSync(fd, bytes, 0, bytes.length, STORED_KEY_BLKNO * BLOCK_SM_SIZE + offset);
  fs.fdatasyncSync(fd);
  fs.closeSync(fd);
}

async function isRefused(t: Test, node: ClusterNode, why: RegExp): Promise<void> {
  t.match(await node.scoutfs(...node.mountArgs()), { status: 1, err: why });
}

t.test('the leader admits no unprivileged process', HOW, async (t) => {
  const [leader, client] = await setUp(t);
  await leader.mount();
  t.equal(greet(leader), 'refused');
  await until(() => /refused from .*upstream's module.*cluster_key=none/.test(leader.logText()),
    'the log names the way to admit a node without a key');

  await restart(leader);
  t.equal(greet(leader), 'refused', 'also after a restart');

  overwriteKeyBlock(leader, 64, Buffer.from('corrupt'));
  await isRefused(t, client, /stored cluster key .* is corrupt; to get a new key, unmount/);
  t.match(await leader.scoutfs('restart', leader.mnt), { status: 1, err: /is corrupt/ });
  await until(async () => /no further mount can join: .* is corrupt/
    .test((await leader.scoutfs('doctor', leader.mnt)).out), 'doctor reports the block');
  fs.writeFileSync(leader.p('file'), 'text', { flush: true });

  await leader.remount();
  await client.mount('ro');
  t.equal(fs.readFileSync(client.p('file'), 'utf8'), 'text', 'a new key has replaced it');
  await client.umount();

  await leader.remount('cluster_key=none');
  await isRefused(t, client, /cluster key mismatch: .* mount with cluster_key=none/);
  t.equal(greet(leader), 'admitted', 'the greeting is valid');
});

t.test('a cluster of the oldest release gets a key at its next start',
  { ...HOW, skip: HOW.skip || skipWithoutCommit(OLDEST_RELEASE) }, async (t) => {
    const [leader, client] = await setUp(t);
    const program = await buildRelease(OLDEST_RELEASE);
    overwriteKeyBlock(leader, 0, Buffer.alloc(BLOCK_SM_SIZE));

    leader.host.program = program;
    await leader.mount();
    await client.mount();
    t.match(client.logText(), /warn .*cluster traffic is not authenticated/, 'a new mount joins');
    await client.umount();
    await leader.umount();

    delete leader.host.program;
    await leader.mount();
    t.equal(greet(leader), 'refused', 'the first mount has stored a key');
    client.host.program = program;
    await isRefused(t, client, /cluster key mismatch/);

    // That release would continue without the key.
    leader.host.program = program;
    t.match(await leader.scoutfs('restart', leader.mnt), { status: 1, err: /needs an unmount/ });
  });

t.test('mounts that start together on a volume without a key agree on one',
  { ...HOW, skip: HOW.skip || skipUnlessNightly() }, async (t) => {
    const cluster =
      await ClusterMounts.make('stored-key', { members: 3, clients: 1, usesStoredKey: true });
    t.teardown(() => cluster.end());
    overwriteKeyBlock(cluster.node(0), 0, Buffer.alloc(BLOCK_SM_SIZE));

    await cluster.mountAll();
    for (const node of cluster.nodes) t.match(node.show('cluster_key'), /^key \w+\n$/);
    await cluster.umountAll();
    t.strictSame(cluster.loggedErrors(), []);
  });
