/**
 * A mount can stay connected, or connect again, after the server has begun to reclaim it. It then
 * causes no warning, and no other mount waits for it.
 */
import type { Test } from 'tap';
import t from 'tap';
import * as F from '../../host/core/format.js';
import { inodeLockRange } from '../../host/core/keys.js';
import { encode, encodeMessage } from '../../host/net/messages.js';
import { makeLog } from '../../host/observe/log.js';
import { ADDR, connect, makeVolume, partsOf, startServer } from '../lib/server.js';
import { SHORT_WAIT_MS, until } from '../lib/until.js';

const LOCK = {
  key: inodeLockRange(1024).start, writeSeq: 0, oldMode: F.LOCK_NULL, newMode: F.LOCK_WRITE,
};
const LEAVING_RID = 0x51n;
const TERM = 7;
const SLOW_FLUSH_MS = 100;

/** A server with one mount that stays. */
async function serve(test: Test) {
  const volume = await makeVolume();
  const warnings: string[] = [];
  const log = makeLog('warn', (_, text) => { warnings.push(text); });
  const { server, net } = await startServer(volume, { log, term: TERM });

  const staying = connect(net, volume, 0x50n, { quorum: true });
  test.teardown(() => staying.client.stop().then(() => server.stop()));
  await staying.client.getRoots();
  return { volume, server, net, staying, warnings };
}

t.test('a response to an invalidation arrives after the farewell', async (t) => {
  const { volume, server, net, staying, warnings } = await serve(t);
  const leaving = connect(net, volume, LEAVING_RID);
  const responses: (() => void)[] = [];
  leaving.client['d'].handlers.invalidate = (lock, respond) => {
    responses.push(() => { respond(lock); });
  };

  leaving.client.lock(LOCK);
  await until(() => leaving.grants.length === 1, 'the first grant');
  staying.client.lock(LOCK);
  await until(() => responses.length === 1, 'the invalidation');

  await leaving.client.farewell();
  responses[0]?.();
  await until(() => [...server.view('messages')].every((line) => !line.includes('request')),
    'the server has the response');
  await leaving.client.stop();

  t.equal(staying.grants.length, 1);
  t.strictSame(warnings, []);
});

for (const [title, resent] of [['nothing', []], ['a request', [F.NET_CMD_GET_ROOTS]]] as const) {
  t.test(`a mount that has left greets the next server, resends ${title} and exits`, async (t) => {
    const { volume, net, staying, warnings } = await serve(t);
    const socket = await net.connect({ addr: ADDR, port: 4000 });
    let isGreeted = false;
    socket.start({ data: () => { isGreeted = true; }, closed: () => undefined });
    const send = (nr: number, cmd: number, payload: Uint8Array): void => {
      const header = { seq: nr, recvSeq: 0, id: nr, cmd, response: false, error: 0 };
      socket.write(encodeMessage(header, payload));
    };

    send(1, F.NET_CMD_GREETING, encode(F.NetGreeting, { fsid: volume.fsid, fmtVers: 2,
      serverTerm: TERM - 1, rid: LEAVING_RID, flags: BigInt(F.NET_GREETING_FLAG_FAREWELL) }));
    for (const cmd of resent) send(2, cmd, new Uint8Array(0));
    await until(() => isGreeted, 'the greeting response');
    socket.destroy();

    let hasMap = false;
    void staying.client.openInoMap(1).then(() => { hasMap = true; }, () => undefined);
    await t.resolves(until(() => hasMap, 'the open map, which a deletion needs', SHORT_WAIT_MS));
    t.strictSame(warnings, []);
  });
}

t.test('a fenced mount whose greeting overlaps its reclaim keeps no lock', async (t) => {
  const volume = await makeVolume();
  const first = await startServer(volume, { term: TERM - 1 });
  const { net, deps: { env } } = first;
  const fenced = connect(net, volume, LEAVING_RID);
  await fenced.client.getRoots();
  fenced.held.push({ ...LOCK, oldMode: F.LOCK_WRITE });
  await first.server.stop();

  const next = await startServer(volume, { env, term: TERM,
    fenceAgent: { fence: () => Promise.resolve('fenced'), reclaimed: () => undefined } });
  const { context, trees, net: netServer } = partsOf(next);
  t.teardown(() => fenced.client.stop().then(() => next.server.stop()));

  const flush = volume.meta.flush.bind(volume.meta);
  volume.meta.flush = () => env.clock.sleep(SLOW_FLUSH_MS).then(flush);

  // The lookup of its mounted client item waits, as it does for a commit.
  await context.commits.inspect(async () => {
    await until(() => [...netServer['ungreeted']].some((s) => s.framed.greeted), 'the greeting');
    next.fences.create(LEAVING_RID, ADDR, 'client_recovery');
    await until(() => trees.evicted.has(LEAVING_RID), 'the start of the reclaim');
  });

  await until(() => !next.fences.has(LEAVING_RID), 'the end of the reclaim');
  t.strictSame([...next.server.view('server_locks')], []);
});
