/**
 * Requests without a uid and gid, as the kernel sends them with `idmap=1`. With a kernel:
 * mounted/idmap.test.ts.
 */
import t from 'tap';
import { SlotPool } from '../../host/env/fuse/slots.js';
import { NO_ID } from '../../host/env/os/caller_ids.js';
import { OP } from '../../host/fuse/protocol.js';
import { Request } from '../../host/fuse/request.js';
import { STATE_DIR } from '../../host/observe/archive/state_dir.js';
import { ioctl } from '../lib/archive.js';
import { FakeMount, nameOf, newEntry } from '../lib/fakemount.js';

const [RENAME_NOREPLACE, RENAME_WHITEOUT] = [1, 4];
const slots = new SlotPool();

function request(opcode: number, uid: number, gid: number, pid: number, flags = 0): Request {
  const body = Buffer.alloc(64);
  body.writeUInt32LE(flags, 8);

  const r = new Request(slots);
  r.restore(slots.take(),
    { opcode, unique: 1, nodeid: 1, uid, gid, pid, suppGid: -1, signalled: false, body });
  return r;
}

t.test('missing ids come from procfs', async (t) => {
  const idsOf = ({ gid, uid }: Request): number[] => [uid, gid];
  t.strictSame(idsOf(request(OP.OPEN, NO_ID, NO_ID, process.pid)),
    [process.geteuid?.(), process.getegid?.()]);
  t.strictSame(idsOf(request(OP.CREATE, 7, 8, process.pid)), [7, 8]);
  t.strictSame(idsOf(request(OP.OPEN, NO_ID, NO_ID, 0)), [NO_ID, NO_ID]);
});

t.test('no inode gets the ids of a caller that its mount does not map', async (t) => {
  for (const opcode of [OP.CREATE, OP.MKDIR, OP.MKNOD, OP.SYMLINK, OP.TMPFILE, OP.RENAME2]) {
    for (const [uid, gid] of [[NO_ID, 7], [7, NO_ID]] as const) {
      const r = request(opcode, uid, gid, process.pid, RENAME_WHITEOUT);
      t.throws(() => { r.requireOwner(); }, { code: 'EOVERFLOW' });
    }
  }
  for (const opcode of [OP.LINK, OP.RENAME2]) {
    const r = request(opcode, NO_ID, NO_ID, process.pid, RENAME_NOREPLACE);
    t.doesNotThrow(() => { r.requireOwner(); });
  }
});

t.test('an unknown caller gets neither permissions nor a quota report', async (t) => {
  const m = new FakeMount();
  m.admin = false;
  const results = async (uid: number): Promise<unknown[]> => [
    (await ioctl(m, 1, 'LISTXATTR_HIDDEN', { bufBytes: 100 }, { uid })).result,
    (await ioctl(m, 1, 'GET_OWN_QUOTA', {}, { uid })).result,
  ];
  t.strictSame(await results(7), [0, 0]);
  t.strictSame(await results(NO_ID), ['EACCES', 'EPERM']);
});

t.test('the kernel does not cache the name of a new state directory', async (t) => {
  const m = new FakeMount();
  m.callers.mayUseMappedRoot = () => false;

  for (const [name, isCacheable] of [[STATE_DIR, false], ['other', true]] as const) {
    const out = { ...newEntry(), entryCacheable: true };
    await m.run((op) => { m.fs.mkdir(op, m.caller, 1, nameOf(name), 0o700, 0, out); });
    t.equal(out.entryCacheable, isCacheable, name);
  }
});
