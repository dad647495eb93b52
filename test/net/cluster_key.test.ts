/**
 * The cluster key below the cluster protocol: key files, connections over real loopback sockets,
 * and datagrams on a recorded wire where the test decides what arrives, and how often.
 */
import { once } from 'node:events';
import * as fs from 'node:fs';
import * as net from 'node:net';
import { join } from 'node:path';
import t from 'tap';
import type { Test } from 'tap';
import { realClock } from '../../host/env/clock.js';
import type { Endpoint, TcpSocket } from '../../host/env/net.js';
import { realNet } from '../../host/env/net.js';
import { realRandom } from '../../host/env/random.js';
import { ClusterKey, readKeys } from '../../host/net/key/cluster_key.js';
import { KeyRing } from '../../host/net/key/key_ring.js';
import { KeyedDatagrams } from '../../host/net/key/keyed_datagrams.js';
import { HANDSHAKES_MAX, requireKey } from '../../host/net/key/keyed_net.js';
import { scoutfs } from '../lib/cli.js';
import { until } from '../lib/until.js';

const REMEDY = 'give all mounts the same cluster_key option';
const FSID = 0x1234n;
const LOOPBACK = 0x7f000001;
const OPTS = { timeoutMs: 30_000, silenceTimeoutMs: 60_000 };
const OLD = new ClusterKey(new Uint8Array(32).fill(1));
const NEW = new ClusterKey(new Uint8Array(32).fill(2));
const ring = (...keys: ClusterKey[]): KeyRing => new KeyRing(keys.map((k) => k.forVolume(FSID)));
const ringOfOtherVolume = (): KeyRing => new KeyRing([OLD.forVolume(FSID + 1n)]);
const ids = async (path: string): Promise<string[]> => (await readKeys(path)).map((k) => k.id);

t.test('ids and secrets are those of the specification', async (t) => {
  t.equal(OLD.id, 'c24f4697f1d8a7a6');
  t.equal(Buffer.from(OLD.forVolume(FSID).tcpSecret).toString('hex'),
    '6e63a9bc91dc05b8de3fff9ad2e3dcf495ff66ce73b2af05d66762cef62c130f');
});

t.test('key files', async (t) => {
  const path = join(t.testdir(), 'key');
  const text = `# clé\n${OLD.line()}\n\n  ${NEW.line().toUpperCase()}  # 2026\n`;
  const windows = text.replaceAll('\n', '\r\n');
  for (const [what, bytes] of Object.entries({
    plain: text, BOM: `\ufeff${text}`, CRLF: windows, CR: text.replaceAll('\n', '\r'),
    'no final newline': text.trimEnd(), 'UTF-16': Buffer.from(`\ufeff${windows}`, 'utf16le'),
    'a repeated key': text + NEW.line(),
  })) {
    fs.writeFileSync(path, bytes, { mode: 0o600 });
    t.strictSame(await ids(path), [OLD.id, NEW.id], what);
  }
  fs.writeFileSync(path, `\n${OLD.line().slice(0, -1)}`);
  await t.rejects(ids(path), { message: /^(?!.*0101).*key: line 2: not a cluster key/ },
    'a truncated key is named by its line and not quoted');
  fs.writeFileSync(path, '# nothing\n');
  await t.rejects(ids(path), { message: /contains no key/ });
  fs.truncateSync(path, 2 ** 30);
  await t.rejects(ids(path), { message: /larger than/ });
  fs.chmodSync(path, 0o640);
  await t.rejects(ids(path), { message: /key: mode 0640 .* chmod 600/ });
  await t.rejects(ids('/dev/zero'), { message: '/dev/zero: not a regular file' });
  await t.rejects(ids(`${path}2`), { message: `${path}2: No such file or directory` });
});

t.test('keygen creates, adds and retires, and never overwrites', async (t) => {
  const dir = t.testdir();
  const path = join(dir, 'etc', 'key');
  const made = await scoutfs(dir, 'keygen', '--json', path);
  const first = await ids(path);
  t.strictSame(JSON.parse(made.stdout), { path, keys: first });
  t.match(await scoutfs(dir, 'keygen', path), { status: 1, stderr: /exists; .* use --add\n$/ });
  t.match(await scoutfs(dir, 'keygen', dir), { status: 1, stderr: /is a directory/ });
  await scoutfs(dir, 'keygen', '--add', path);
  const both = await ids(path);
  t.strictSame([both.length, both[0]], [2, first[0]]);
  await scoutfs(dir, 'keygen', '--retire', path);
  t.strictSame(await ids(path), [both[1]]);
  t.equal(fs.statSync(path).mode & 0o777, 0o600);
  t.strictSame(fs.readdirSync(join(dir, 'etc')), ['key']);
});

/** One end of a connection, with all that has happened to it. */
class End {
  text = '';
  closed: string | null = null;

  constructor(readonly socket: TcpSocket) {
    socket.start({
      data: (bytes) => { this.text += Buffer.from(bytes).toString(); },
      closed: (error) => { this.closed = error?.message ?? ''; },
    });
  }
}

interface Listening {
  at: Endpoint;
  accepted: End[];
  refusals: string[];
}

async function listen(t: Test, keys: KeyRing, clock = realClock): Promise<Listening> {
  const accepted: End[] = [];
  const refusals: string[] = [];
  const listener = await requireKey(realNet, {
    clock, random: realRandom, ring: keys, peers: [], refused: (_, why) => { refusals.push(why); },
  }).listen({ addr: LOOPBACK, port: 0 }, OPTS.silenceTimeoutMs,
    (socket) => { accepted.push(new End(socket)); });
  t.teardown(async () => {
    for (const end of accepted) end.socket.destroy();
    await listener.close();
  });
  return { at: listener.local, accepted, refusals };
}

/** Connects and writes at once, as a client does with its greeting. */
async function connect(at: Endpoint, keys: KeyRing): Promise<End> {
  const socket = await requireKey(realNet, {
    clock: realClock, random: realRandom, ring: keys, peers: [], refused: () => undefined,
  }).connect(at, OPTS);
  socket.write(Buffer.from('greeting'));
  return new End(socket);
}

t.test('any common key connects, and retiring a key closes its connections', async (t) => {
  const keys = ring(OLD, NEW);
  const server = await listen(t, keys);
  const clients: End[] = [];
  for (const theirs of [ring(OLD), ring(NEW), ring(OLD, NEW)]) {
    const nr = clients.push(await connect(server.at, theirs));
    await until(() => server.accepted[nr - 1]?.text === 'greeting', 'the greeting arrives');
  }
  keys.replace(ring(NEW).keys);
  const big = 'x'.repeat(300_000);
  for (const end of server.accepted) {
    end.socket.write(Buffer.from(big));
    end.socket.end();
  }
  await until(() => clients.every((c) => c.closed !== null), 'all are closed');
  t.strictSame(clients.map((c) => c.text.length), [0, big.length, big.length]);
  t.equal(server.accepted[0]?.closed, `cluster key ${OLD.id} was retired`);
  t.strictSame(server.refusals, []);
});

t.test('a key mismatch is reported on both sides, and nothing is accepted', async (t) => {
  const server = await listen(t, ring(OLD));
  const refusedAs = async (keys: KeyRing): Promise<(string | null | undefined)[]> => {
    const client = await connect(server.at, keys);
    await until(() => client.closed !== null && server.refusals.length > 0, 'it is refused');
    return [client.closed, server.refusals.pop()];
  };
  t.strictSame(await refusedAs(ring(NEW)), [
    `cluster key mismatch: the peer has key ${OLD.id}, this mount has ${NEW.id}; ${REMEDY}`,
    `cluster key mismatch: the peer has key ${NEW.id}, this mount has ${OLD.id}; ${REMEDY}`]);
  const otherVolume = /^cluster key mismatch: TLS failed .* another volume/;
  t.match(await refusedAs(ringOfOtherVolume()), [otherVolume, otherVolume]);
  t.strictSame(server.accepted, []);
});

t.test('a connection that is relayed from another port is refused', async (t) => {
  const server = await listen(t, ring(OLD));
  const relay = net.createServer((near) => {
    const far = net.connect(server.at.port, '127.0.0.1');
    near.pipe(far).pipe(near);
    for (const side of [near, far]) side.on('error', () => { near.end(); far.end(); });
  }).listen(0, '127.0.0.1');
  t.teardown(() => { relay.close(); });
  await once(relay, 'listening');
  const { port } = relay.address() as net.AddressInfo;
  const client = await connect({ addr: LOOPBACK, port }, ring(OLD));
  await until(() => server.refusals.length + server.accepted.length > 0, 'the server has decided');
  client.socket.destroy();
  t.strictSame(server.accepted, []);
  t.match(server.refusals, [/^cluster key mismatch: .* the connection is relayed$/]);
});

t.test('unauthenticated connections are bounded in number and time', async (t) => {
  const timeouts: (() => void)[] = [];
  const server = await listen(t, ring(OLD), { ...realClock, after(_, fn) {
    timeouts.push(fn);
    return { cancel: () => { timeouts[timeouts.indexOf(fn)] = () => undefined; } };
  } });
  const idle: End[] = [];
  while (idle.length < HANDSHAKES_MAX + 4) {
    idle.push(new End(await realNet.connect(server.at, OPTS)));
  }
  const client = await connect(server.at, ring(OLD));
  const closed = (): number[] => idle.flatMap((end, i) => end.closed === null ? [] : [i]);
  await until(() => server.accepted[0]?.text === 'greeting' && closed().length >= 5,
    'a node with the key gets through');
  t.strictSame(closed(), [0, 1, 2, 3, 4], 'the oldest made room');
  for (const expire of timeouts) expire();
  await until(() => closed().length === idle.length, 'the others time out');
  t.equal(client.closed, null);
  t.strictSame(new Set(server.refusals), new Set(['too many unauthenticated connections',
    'no cluster key handshake within 10 s']));
});

interface Packet {
  bytes: Uint8Array;
  from: Endpoint;
  to: Endpoint;
}

const slot = (nr: number): Endpoint => ({ addr: LOOPBACK + nr, port: 4000 });

/** Three quorum slots. Packets wait until `flush`. */
class Wire {
  readonly recorded: Packet[] = [];
  readonly delivered: string[] = [];
  readonly refusals: string[] = [];
  private readonly queue: Packet[] = [];
  private readonly sockets = new Map<number, KeyedDatagrams>();

  /** Starts or restarts a slot's socket. */
  bind(nr: number, keys: KeyRing): void {
    this.sockets.set(slot(nr).addr, new KeyedDatagrams({
      local: slot(nr), close: () => Promise.resolve(),
      send: (bytes, to) => { this.queue.push({ bytes, from: slot(nr), to }); },
    }, {
      ring: keys, random: realRandom, peers: [0, 1, 2].map(slot),
      received: (bytes) => { this.delivered.push(`${nr} ${Buffer.from(bytes).toString()}`); },
      refused: (_, why) => { this.refusals.push(`${nr} ${why}`); },
    }));
  }

  /** @returns the packet, which is delivered together with all that follows from it */
  send(from: number, to: number, text: string): Packet {
    this.sockets.get(slot(from).addr)?.send(Buffer.from(text), slot(to));
    const packet = this.queue.at(-1);
    if (packet === undefined) throw new Error('nothing was sent');
    this.flush();
    return packet;
  }

  /** Delivers what is queued, and `injected`. Those and their replies are not recorded. */
  flush(...injected: Packet[]): void {
    let budget = 4 * this.queue.push(...injected);
    for (let p = this.queue.shift(); p !== undefined; p = this.queue.shift()) {
      if (--budget < 0) throw new Error('the hellos do not end');
      if (injected.length === 0) this.recorded.push(p);
      this.sockets.get(p.to.addr)?.receive(p.bytes, p.from);
    }
  }

  lose(): void {
    this.queue.length = 0;
  }
}

function wireOf(...rings: KeyRing[]): Wire {
  const wire = new Wire();
  rings.forEach((keys, nr) => { wire.bind(nr, keys); });
  wire.flush();
  return wire;
}

t.test('a datagram is delivered once, whichever side restarts', async (t) => {
  const wire = wireOf(ring(OLD), ring(OLD));
  const expected: string[] = [];
  for (const [round, restarts] of [[], [0], [1], [0, 1], [1]].entries()) {
    for (const nr of restarts) wire.bind(nr, ring(OLD));
    wire.flush();
    wire.flush(...wire.recorded);
    wire.send(0, 1, `heartbeat ${round}`);
    wire.send(1, 0, `vote ${round}`);
    wire.flush(...wire.recorded.toReversed());
    expected.push(`1 heartbeat ${round}`, `0 vote ${round}`);
    t.strictSame(wire.delivered, expected, `after a restart of [${restarts.join()}]`);
  }
  t.strictSame(new Set(wire.refusals),
    new Set([0, 1].map((nr) => `${nr} a replayed or reordered datagram`)));
  t.notOk(wire.recorded.some((p) => Buffer.from(p.bytes).includes('heartbeat')), 'encrypted');
});

t.test('a restart whose hello is lost costs one datagram', async (t) => {
  const wire = wireOf(ring(OLD), ring(OLD));
  wire.bind(1, ring(OLD));
  wire.lose();
  wire.send(0, 1, 'first');
  wire.send(0, 1, 'second');
  wire.send(1, 0, 'reply');
  t.strictSame([wire.delivered, wire.refusals], [['1 second', '0 reply'], []]);
});

t.test('altered, truncated and redirected datagrams are refused', async (t) => {
  const wire = wireOf(ring(OLD), ring(OLD), ring(OLD));
  const packet = wire.send(0, 1, 'vote');
  const bad: Packet[] = [...packet.bytes.keys()].flatMap((at) => [
    { ...packet, bytes: packet.bytes.map((b, i) => i === at ? b ^ 0x40 : b) },
    { ...packet, bytes: packet.bytes.subarray(0, at) },
  ]);
  bad.push({ ...packet, to: slot(2) }, { ...packet, from: slot(2) }, { ...packet, from: slot(9) },
    { ...packet, from: slot(1), to: slot(0) });
  wire.flush(...bad);
  t.equal(wire.refusals.length, bad.length);
  t.notMatch(wire.refusals.join(), /replayed/, 'none passed authentication');
  wire.send(0, 1, 'next');
  t.strictSame(wire.delivered, ['1 vote', '1 next']);
});

t.test('datagrams need a common key and the same volume', async (t) => {
  const wire = wireOf(ring(OLD), ring(OLD, NEW), ring(NEW));
  for (const [from, to] of [[0, 1], [1, 0], [1, 2], [2, 1], [0, 2], [2, 0]] as const) {
    wire.send(from, to, `from ${from}`);
  }
  t.strictSame(wire.delivered, ['1 from 0', '0 from 1', '2 from 1', '1 from 2']);
  t.strictSame(new Set(wire.refusals), new Set([
    `2 cluster key mismatch: the peer has key ${OLD.id}, this mount has ${NEW.id}; ${REMEDY}`,
    `0 cluster key mismatch: the peer has key ${NEW.id}, this mount has ${OLD.id}; ${REMEDY}`]));
  const volumes = wireOf(ring(OLD), ringOfOtherVolume());
  volumes.send(0, 1, 'vote');
  t.strictSame(volumes.delivered, []);
  t.match(volumes.refusals, [/another volume/, /another volume/, /another volume/]);
});
