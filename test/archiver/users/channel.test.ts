/** The request channel between users and the agent: streaming, errors, limits and identity. */
import { execFile, spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { promisify } from 'node:util';
import t from 'tap';
import { parsePolicy } from '../../../host/archiver/policy/parser.js';
import { Stop } from '../../../host/archiver/stop.js';
import { HOUR_MS, MINUTE_MS } from '../../../host/archiver/tuning.js';
import type { UserHandlers } from '../../../host/archiver/users/call.js';
import { inosOf } from '../../../host/archiver/users/call.js';
import { AgentCall, NO_AGENT } from '../../../host/archiver/users/client.js';
import { realClock } from '../../../host/env/clock.js';
import type { Peer } from '../../../host/env/os/agent_socket.js';
import { connectToAgent, listenAsAgent } from '../../../host/env/os/agent_socket.js';
import { makeDefaultLog } from '../../../host/env/os/log_dir.js';
import { publicError } from '../../../host/observe/errors.js';
import { makeLog } from '../../../host/observe/log.js';
import { tempDir } from '../../lib/shared.js';
import { SimClock } from '../../lib/simclock.js';
import { ALICE, BOB, ROOT, TestServer, socketPair } from './in_process.js';

const ECHO: UserHandlers = { echo: (call) => call.send({ inos: inosOf(call.request) }) };
const REQUEST = { kind: 'echo', inos: [7n] };
const REPLIES = [{ inos: ['7'] }];

class Bench {
  readonly clock = new SimClock();
  readonly logged: string[] = [];
  readonly server: TestServer;

  constructor(level: 'warn' | 'info' = 'warn') {
    const log = makeLog(level, (_, text) => { this.logged.push(text); });
    this.server = new TestServer(this.clock, log);
  }

  attach(handlers: UserHandlers, users = 'on'): Stop {
    const stop = new Stop(this.clock);
    const policy = parsePolicy(Buffer.from(`quotas: on\nusers: ${users}`), 'policy');
    this.server.attach({ policy, stop }, { ...ECHO, ...handlers });
    return stop;
  }

  ask(peer: Peer, request: object = {}): Promise<unknown[]> {
    return this.clock.until(this.server.replies(peer, { ...REQUEST, ...request }));
  }

  wait(ms: number): Promise<void> {
    return this.clock.until(this.clock.sleep(ms), 2 * ms);
  }
}

void t.test('a client that does not read holds back its handler, until a timeout', async (t) => {
  const b = new Bench();
  let [sent, ended] = [0, 0];
  b.attach({ async stream(call) {
    try {
      for (; sent < 1000; sent++) await call.send(Buffer.from([sent]));
    } finally {
      ended++;
    }
  } });
  const call = await b.server.call(ALICE, { kind: 'stream' });
  t.strictSame([await call.next(), await call.next()], [Buffer.of(0), Buffer.of(1)]);
  await b.wait(MINUTE_MS);
  t.strictSame([sent < 10, ended], [true, 0]);
  await b.wait(HOUR_MS);
  t.equal(ended, 1);
  await t.rejects(async () => { while (await call.next() !== null); }, /run the command again/);
});

void t.test('errors', async (t) => {
  const b = new Bench();
  b.attach({ fail: () => Promise.reject(new Error('bob/secret')),
    refuse: () => Promise.reject(publicError('EPERM', 'a drill')) });
  await t.rejects(b.ask(ALICE, { kind: 'refuse' }), { code: 'EPERM', message: 'a drill' });
  await t.rejects(b.ask(ALICE, { kind: 'fail' }), /^the request failed: ask root[^/]*$/);
  t.match(b.logged, [/uid 61001 failed: bob\/secret/]);
  await t.rejects(b.ask(ROOT, { kind: 'fail' }), /bob\/secret/);
  await t.rejects(b.ask(ALICE, { kind: 'toString' }), { code: 'EOPNOTSUPP' });
  for (const inos of [null, [1], ['-1'], ['9'.repeat(20)], Array(1001).fill('2')]) {
    await t.rejects(b.ask(ALICE, { inos }), { code: 'EINVAL' });
  }
  await t.rejects(b.ask(ALICE, { inos: 'x'.repeat(1 << 20) }), { code: 'E2BIG' });
  for (const bytes of ['\0\xff\xff\xff\x7f', 'GET / HTTP/1.0', '\0\x01\0\0\0[']) {
    const connection = b.server.connect(ALICE);
    await connection.write(Buffer.from(bytes, 'latin1'));
    while ((await connection.chunks.next()).done !== true);
  }
  t.strictSame(await b.ask(ALICE), REPLIES);
  const open = (server: Peer): Promise<AgentCall> => b.clock.until(AgentCall.open(
    { clock: b.clock, connect: () => Promise.resolve(socketPair(ALICE, server)[0]) }, REQUEST));
  await t.rejects(open(BOB), /uid 61002, not root/);
  await t.rejects(open(ROOT), { code: NO_AGENT, message: /does not respond/ });
});

void t.test('requests count for their user until the handler ends', async (t) => {
  const b = new Bench();
  const stops: Stop[] = [];
  b.attach({ slow({ stop }) {
    stops.push(stop);
    return b.clock.sleep(1.5 * MINUTE_MS);
  } });
  for (let i = 0; i < 8; i++) {
    const call = await b.server.call(ALICE, { kind: 'slow' });
    await b.wait(1);
    await call[Symbol.asyncDispose]();
  }
  await t.rejects(b.ask(ALICE), /serving 8 of your commands/);
  t.equal(stops.filter(({ stopped }) => stopped).length, 8, 'a disconnect stops the call');
  t.strictSame(await b.ask(BOB), REPLIES);
  t.strictSame(await b.ask(ALICE), REPLIES, 'the client waits for a free slot');
});

void t.test('long requests of many users do not lock out another user', async (t) => {
  const b = new Bench();
  b.attach({ async wait(call) { await call.receive(); } });
  for (let i = 0; i < 256; i++) await b.server.call({ ...BOB, uid: 1 + i % 64 }, { kind: 'wait' });
  await t.rejects(b.ask({ ...BOB, uid: 1 }), /serving 256 commands/);
  t.strictSame(await b.ask(ALICE), REPLIES);
});

void t.test('each request is logged or counted with its uid', async (t) => {
  const b = new Bench('info');
  b.attach({});
  for (let i = 0; i < 100; i++) await b.ask(ALICE);
  await b.ask(BOB);
  await t.rejects(b.ask(ALICE, { kind: 'forged\nline', inos: ['1\n'] }));
  await b.wait(2 * MINUTE_MS);

  t.strictSame(b.logged, [
    ...Array<string>(30).fill('request of uid 61001: echo, 1 file, starting with inode 7'),
    'request of uid 61002: echo, 1 file, starting with inode 7',
    'request of uid 61001: unknown',
    'request of uid 61001: echo, 70 more in the last minute',
  ]);
});

void t.test('a policy change', async (t) => {
  const b = new Bench();
  const context = b.attach({ async wait(call) { await call.receive(); } });
  const running = await b.server.call(ALICE, { kind: 'wait' });
  await b.wait(1);
  context.stop();
  await t.rejects(running.next(), { code: 'EINTR' });
  b.clock.after(1000, () => { b.attach({}, 'off'); });
  await t.rejects(b.ask(ALICE), /users: off/);
  t.strictSame(await b.ask(ROOT), REPLIES);
});

void t.test('real sockets', { skip: process.getuid?.() !== 0 && 'needs root' }, async (t) => {
  const { dir, remove } = tempDir('scoutfs-socket');
  t.teardown(remove);
  fs.chmodSync(dir, 0o755);
  process.umask(0o077);
  const run = process.env['SCOUTFS_RUN_DIR'] = `${dir}/${'long'.repeat(40)}`;
  makeDefaultLog();
  t.equal(fs.statSync(run).mode & 0o777, 0o755, "a mount's umask does not apply");
  // As an earlier release has created it.
  fs.chmodSync(run, 0o700);
  const agent = { clock: realClock, connect: () => connectToAgent('f.1.r.2') };
  await t.rejects(AgentCall.open(agent, REQUEST), { code: NO_AGENT });
  const [server, peers, data] = [new TestServer(realClock), [] as Peer[], Buffer.alloc(2e6, 'abc')];
  server.attach({ policy: parsePolicy(Buffer.from('quotas: on'), ''), stop: new Stop(realClock) },
    { echo: async (call) => call.send(await call.receiveBytes() ?? {}) });
  const close = await listenAsAgent('f.1.r.2', (connection) => {
    peers.push(connection.peer);
    server.accept(connection);
  }, (e) => { t.error(e); });
  t.equal(fs.statSync(run).mode & 0o777, 0o711);
  await using call = await AgentCall.open(agent, REQUEST);
  await call.send(data);
  await realClock.sleep(50);
  t.ok(data.equals(await call.next() as Buffer));
  t.equal(await call.next(), null);

  const groups = Array.from({ length: 300 }, (_, i) => 4_000_000_000 + i);
  await once(spawn('setpriv', ['--reuid=61001', '--regid=5', `--groups=${groups.join()}`,
    process.execPath, '-e', "net.connect(fs.readdirSync('.')[0]).on('data', () => process.exit())",
  ], { cwd: `${run}/.agents`, env: { PATH: process.env['PATH'] }, stdio: 'inherit' }), 'exit');
  t.strictSame(peers[1], { uid: 61001, gid: 5, groups: [5, ...groups] });

  const skip = spawnSync('setpriv', ['--reuid=61001', 'unshare', '-r', 'true']).status !== 0;
  for (const wrapper of skip ? [[]] : [[], ['unshare', '-r']]) {
    const { stdout } = await promisify(execFile)('setpriv', ['--reuid=61001', ...wrapper,
      process.execPath, '-e', `net.connect(fs.readdirSync('.')[0])
        .on('data', (bytes) => { fs.writeSync(1, bytes); process.exit(); })`,
    ], { cwd: `${run}/.agents`, env: { PATH: process.env['PATH'] } });
    t.match(stdout, wrapper.length === 0 ? /"protocol"/ : /rootless container/);
  }
  close();
  t.strictSame(fs.readdirSync(`${run}/.agents`), []);
  fs.chmodSync(`${run}/.agents`, 0o777);
  await t.rejects(listenAsAgent('f.1.r.2', () => undefined, () => undefined), /only root/);
});
