/** The bounds on the workers that read the archive for users. */
import { PassThrough } from 'node:stream';
import t from 'tap';
import { HistoryService } from '../../../host/archiver/commands/user_history.js';
import { parsePolicy } from '../../../host/archiver/policy/parser.js';
import type { TreeFile } from '../../../host/archiver/restore/tree.js';
import { caller, serveCalls } from '../../../host/archiver/restore/user/calls.js';
import { remoteFileSystem } from '../../../host/archiver/restore/user/remote_tree.js';
import { Stop } from '../../../host/archiver/stop.js';
import { collect } from '../../../host/archiver/targets/target.js';
import { Frames } from '../../../host/archiver/users/frames.js';
import type { Peer } from '../../../host/env/os/agent_socket.js';
import { limitedScratch } from '../../../host/env/scratch.js';
import { silentLog as log } from '../../../host/observe/log.js';
import { SimClock } from '../../lib/simclock.js';
import { memoryScratch } from '../catalogue/oracle.js';
import { ALICE, BOB, ROOT, TestServer, socketPair } from './in_process.js';

const HISTORY = { kind: 'history', command: 'ls' };

class Site {
  readonly clock = new SimClock();
  readonly server = new TestServer(this.clock);
  readonly workers = new Set<{ uid: number; exit(): void }>();
  freeBytes = 2 ** 36;

  constructor(rest = '', ending = 'SIGKILL', target = '{folder: /near}') {
    const { clock, workers } = this;
    const policy = parsePolicy(Buffer.from(`targets: {near: ${target}}\n${rest}`), 'policy');
    const service = new HistoryService({ path: '/mnt', ident: 'ident' }, () => {
      const [agent, child] = socketPair(ROOT);
      const worker = { uid: -1, exit: () => { child.close(); } };
      workers.add(worker);
      void new Frames(child, Infinity).read().then((frame) => {
        worker.uid = (JSON.parse(String(frame?.payload)) as { peer: Peer }).peer.uid;
      });
      return { ...agent, end() {
        worker.exit();
        workers.delete(worker);
        return Promise.resolve(ending);
      } };
    }, () => this.freeBytes);
    this.server.attach({ policy, stop: new Stop(clock) },
      { history: (call) => service.serve({ clock, log, policy }, call) });
  }

  call(uid: number, command = 'restore'): ReturnType<TestServer['call']> {
    return this.server.call({ ...BOB, uid }, { ...HISTORY, command, peer: ROOT });
  }

  async running(): Promise<number[]> {
    await this.clock.advance(1000);
    return [...this.workers].map(({ uid }) => uid);
  }
}

t.test('long restores leave room for other users and for listings', async (t) => {
  const site = new Site();
  const first = await site.call(1);
  for (const uid of [1, 1, 2, 2, 3, 3, 4, 4, 5]) await site.call(uid);
  t.strictSame(await site.running(), [1, 1, 2, 2, 3, 4, 5], "with the socket's identity");
  for (let uid = 6; uid <= 30; uid++) await site.call(uid);
  t.equal((await site.running()).length, 24);
  await first[Symbol.asyncDispose]();
  t.strictSame((await site.running()).slice(23), [23], 'a user without a worker goes first');
  for (const uid of [2, 3, 40]) await site.call(uid, 'ls');
  t.strictSame((await site.running()).slice(24), [3, 40], 'a user has at most two');
  for (let uid = 41; uid <= 50; uid++) await site.call(uid, 'versions');
  t.equal((await site.running()).length, 32);
});

t.test('a host that is short of memory runs fewer workers', async (t) => {
  const site = new Site();
  site.freeBytes = 2 ** 30;
  for (let uid = 1; uid <= 20; uid++) await site.call(uid, uid <= 10 ? 'restore' : 'ls');
  t.strictSame(await site.running(), [1, 2, 3, 4, 5, 6, 11, 12]);
});

t.test('a suspended restore frees a tape drive after a minute', async (t) => {
  const site = new Site('', 'SIGKILL', '{command: /tape, sequential: true}');
  const alive = await site.call(1);
  await site.call(2);
  await site.call(3, 'ls');
  for (let i = 0; i < 7; i++) {
    await site.clock.advance(10_000);
    await alive.send(Buffer.alloc(0));
  }
  t.strictSame(await site.running(), [1, 3]);
});

t.test('a command that waits for a tape keeps sending heartbeats', async (t) => {
  const clock = new SimClock();
  const [calls, replies] = [new PassThrough({ objectMode: true }), new PassThrough()];
  let beats = 0;
  const served = serveCalls({ received: calls, send: async (frame) => {
    if (frame.length === 0) beats++;
    else replies.write(frame);
  } }, clock, { sync: () => 0 });
  await caller<{ sync(): void }>({ received: replies, send: async (f) => { calls.write(f); } },
    clock, () => 0)('sync');
  await clock.advance(59_000);
  calls.end();
  await served;
  await clock.advance(60_000);
  t.equal(beats, 12);
});

t.test('a connection that breaks after the last call is no failure', async (t) => {
  const serve = async (method: 'sync' | 'exit'): Promise<void> => {
    const clock = new SimClock();
    const calls = new PassThrough({ objectMode: true });
    const replies = new PassThrough();
    const methods = { sync: () => 0, exit: () => 0 };
    const served = serveCalls({ received: calls, send: async (f) => { replies.write(f); } },
      clock, methods, 'exit');
    await caller<typeof methods>({ received: replies, send: async (f) => { calls.write(f); } },
      clock, () => 0)(method);
    calls.destroy(new Error('reset'));
    await served;
  };
  await t.resolves(serve('exit'));
  await t.rejects(serve('sync'), /reset/);
});

t.test('a reply of the wrong type or size is refused', async (t) => {
  const fileWith = async (reply: unknown): Promise<TreeFile> => {
    const replies = [0, reply];
    const call = (): Promise<unknown> => Promise.resolve(replies.shift() ?? []);
    return (await remoteFileSystem(call as never, 1).open('.')).file;
  };
  const malformed = /malformed reply/;
  const extent = { offset: 0, length: 1, state: 'online' };
  await t.rejects((await fileWith({ length: 9 })).getXattr('user.a'), malformed);
  await t.rejects((await fileWith({ mode: '1' })).inode(), malformed);
  await t.rejects((await fileWith([{ ...extent, state: Buffer.alloc(1) }])).listExtents(), malformed);
  await t.rejects(collect((await fileWith(Buffer.alloc(9))).read(0, 8)), malformed);
  t.strictSame(await (await fileWith([{ ...extent, more: Buffer.alloc(1) }])).listExtents(),
    [extent], 'and nothing else is kept');
});

t.test('the policy turns it off', async (t) => {
  const site = new Site('users: {restore: off}');
  await t.rejects(site.server.replies(ALICE, HISTORY), /needs root.*restore: off/);
});

t.test('a worker that dies fails its request', async (t) => {
  for (const [ending, message] of [['SIGKILL', /ask root/],
    ['SIGABRT JavaScript heap out of memory', /smaller directory/]] as const) {
    const site = new Site('', ending);
    const call = await site.server.call(ALICE, HISTORY);
    await site.running();
    for (const worker of site.workers) worker.exit();
    await t.rejects(call.next(), message);
  }
});

t.test('a stopped client loses its worker after 15 minutes', async (t) => {
  const clock = new SimClock();
  let losses = 0;
  const received = { [Symbol.asyncIterator]: () => ({ next: () => new Promise<never>(() => 0) }) };
  const call =
    caller<{ sync(): void }>({ send: () => Promise.resolve(), received }, clock, () => losses++);
  const failed = t.rejects(call('sync'), /did not respond/);
  await clock.advance(14 * 60_000);
  t.equal(losses, 0);
  await clock.advance(61_000);
  await failed;
  t.equal(losses, 1);
});

t.test('temporary space is limited over all open files', async (t) => {
  let limit = 10;
  const scratch = limitedScratch(memoryScratch, () => Promise.resolve(limit), new Error('too much'));
  const [a, b] = [await scratch.create(), await scratch.create()];
  await a.append(Buffer.alloc(6));
  await t.rejects(b.append(Buffer.alloc(6)), /too much/);
  await a.close();
  await t.resolves(b.append(Buffer.alloc(8)));
  limit = 8;
  await t.rejects(b.append(Buffer.alloc(1)), /too much/, 'by the space that is free now');
});
