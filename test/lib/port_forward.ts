/**
 * Connects hosts in network namespaces (netns.ts) to a test server on this process's loopback
 * interface. The traffic passes through a Unix socket, so no route leaves a namespace.
 */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { connect, createServer } from 'node:net';
import { join } from 'node:path';
import { pipeline } from 'node:stream';
import type { Test } from 'tap';
import type { Host } from './clustermounts.js';

const RELAY = `const [path, port] = process.argv.slice(1);
net.createServer((c) => stream.pipeline(c, net.connect(path), c, () => {}))
  .listen(port, '127.0.0.1', () => console.log());`;

/**
 * Makes the port reachable on the loopback interface of each host, until the test ends.
 * @param dir gets the socket
 */
export async function forwardPort(t: Test, port: number, hosts: readonly Host[], dir: string):
Promise<void> {
  const path = join(dir, `port${port}`);
  const server = createServer((c) => {
    pipeline(c, connect(port, '127.0.0.1'), c, () => undefined);
  }).listen(path);
  const relays = hosts.map(({ prefix }) => spawn('setpriv',
    ['--pdeathsig', 'KILL', ...prefix, process.execPath, '-e', RELAY, path, String(port)]));

  t.teardown(() => {
    for (const relay of relays) relay.kill();
    server.close();
  });
  await Promise.all(relays.map((relay) => once(relay.stdout, 'data')));
}
