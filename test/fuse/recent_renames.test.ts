/**
 * After a rename, only the revalidation of the moved dentry still finds the old name. A session
 * without the dentry cache never sends INC_EPOCH.
 */
import t from 'tap';
import type { LookupCall } from '../../host/env/os/lookup_call.js';
import { RENAME_EXCHANGE } from '../../host/fs/vfs.js';
import { NOTIFY, OP, getNodeId } from '../../host/fuse/protocol.js';
import { ROOT, simSession } from './simsession.js';

const [RENAMER, WALKER, POLLER] = [100, 200, 300];

/** `f` has become `g`. @param calls what the next inspections of the walker find */
async function renamed(...calls: LookupCall[]) {
  const sim = await simSession({ probe: () => Promise.resolve(null) }, false,
    { nameCaching: false, lookupCallOf: () => calls.shift() ?? 'revalidates' });
  sim.send(RENAMER, OP.RENAME, ROOT, 1n, 'f', 'g');

  const findsOldName = async (tid = WALKER) =>
    (await sim.send(tid, OP.LOOKUP, ROOT, 'f')(20))?.error === 0;
  return { findsOldName, ...sim };
}

t.test('only revalidations find the old name', async (t) => {
  const { findsOldName, clock } = await renamed('running', 'other', 'running', 'unknown');
  t.notOk(await findsOldName(POLLER), 'a new lookup');
  t.notOk(await findsOldName(POLLER), 'the stack of its thread is not read again');
  t.ok(await findsOldName(), 'a revalidation');
  t.ok(await findsOldName(), 'a second one');

  await clock.advance(5000);
  t.notOk(await findsOldName(), 'the record expires');
});

t.test('stacks that never show the lookup delay it only briefly', async (t) => {
  const { send } = await renamed(...Array<LookupCall>(100).fill('unknown'));
  t.ok((await send(WALKER, OP.LOOKUP, ROOT, 'f')(20))?.error);
});

t.test('a name that has returned can be removed again', async (t) => {
  for (const opcode of [OP.RENAME, OP.LINK]) {
    const { findsOldName, send, ino } = await renamed();
    const nodeId = BigInt(ino) << 32n;
    send(RENAMER, OP.LINK, ROOT, nodeId, 'spare');

    send(RENAMER, opcode, ROOT, ...opcode === OP.LINK ? [nodeId] : [1n, 'g'], 'f');
    t.equal((await send(RENAMER, OP.UNLINK, ROOT, 'f')(0))?.error, 0);
    t.notOk(await findsOldName());
  }
});

t.test('revalidations find the renamed inode behind a whiteout', async (t) => {
  const { send, ino } = await renamed('other');
  const inoOf = async (tid: number) => {
    const { body = Buffer.alloc(8) } = await send(tid, OP.LOOKUP, ROOT, 'g')(20) ?? {};
    return getNodeId(new DataView(body.buffer, body.byteOffset), 0);
  };
  send(RENAMER, OP.MKNOD, ROOT, 0o020000, 0, 0, 0, 'whiteout');
  send(RENAMER, OP.RENAME2, ROOT, 1n, RENAME_EXCHANGE, 0, 'g', 'whiteout');

  t.notOk([0, ino].includes(await inoOf(POLLER)), 'a new lookup finds the whiteout');
  t.equal(await inoOf(WALKER), ino);
});

t.test('a whiteout that the kernel does not get is evicted', async (t) => {
  const { send, vfs } = await renamed();
  const { body = Buffer.alloc(8) } =
    await send(RENAMER, OP.MKNOD, ROOT, 0o020000, 0, 0, 0, 'whiteout')(0) ?? {};
  const whiteout = getNodeId(new DataView(body.buffer, body.byteOffset), 0);
  send(RENAMER, OP.RENAME2, ROOT, 1n, RENAME_EXCHANGE, 0, 'g', 'whiteout');
  send(RENAMER, OP.FORGET, whiteout, 1n);

  // The lookup sets its bit in the open map, which keeps every mount from deleting it.
  const evicted: number[] = [];
  vfs.evict = (ino) => { evicted.push(ino); };
  await send(WALKER, OP.LOOKUP, ROOT, 'g')(20);
  t.strictSame(evicted, [whiteout]);
});

t.test('neither the probe nor a drain sends INC_EPOCH', async (t) => {
  const { device, session, loseLock } = await renamed();
  await loseLock();

  t.notOk(device.notifications.some(({ code }) => code === NOTIFY.INC_EPOCH));
  t.strictSame(session.fallBacks(), [], 'the log reports no missing feature');
});
