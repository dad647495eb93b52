/**
 * The archive manager's state directory lists as empty and stays private to root. Other directories
 * behave as usual, and so does one that has to be repaired.
 */
import t from 'tap';
import { ACL_GROUP_OBJ, ACL_MASK, ACL_NO_ID, ACL_OTHER, ACL_USER, ACL_USER_OBJ, encodeAcl }
  from '../../host/core/acl.js';
import { ROOT_INO } from '../../host/core/constants.js';
import { OPEN_OFFLINE } from '../../host/env/arch.js';
import type { SetAttr } from '../../host/fs/vfs.js';
import { SET_GID, SET_MODE, SET_MTIME_NOW, SET_UID } from '../../host/fs/vfs.js';
import { newSetAttr } from '../../host/fuse/protocol.js';
import type { Op } from '../../host/mount/op.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import { FakeMount, nameOf, newAttr, newEntry } from '../lib/fakemount.js';

const STATE = '.scoutfs-archive';
const O_DIRECTORY = 0o200000;
const m = new FakeMount({ waitChance: 0.2 });
const root = { ...m.caller, uid: 0, gid: 0 };

type Change = (op: Op, ino: number) => unknown;

const setattr = (valid: number, set: Partial<SetAttr> = {}): Change => (op, ino) =>
  m.fs.setattr(op, root, ino, { ...newSetAttr(), ...set, valid },
    { attr: newAttr(), attrCacheable: true });

/** @param named the permissions of another user, if the ACL is to have one */
const setAcl = (kind: string, other: number, named?: number): Change => (op, ino) => {
  const entry = (tag: number, perm: number, id = ACL_NO_ID) => ({ tag, perm, id });
  const acl = named === undefined ? [entry(ACL_GROUP_OBJ, 0)]
    : [entry(ACL_USER, named, 42), entry(ACL_GROUP_OBJ, 0), entry(ACL_MASK, named)];
  m.fs.setxattr(op, root, ino, nameOf(`system.posix_acl_${kind}`),
    encodeAcl([entry(ACL_USER_OBJ, 7), ...acl, entry(ACL_OTHER, other)]), 0);
};

const REFUSED: Record<string, Change> = {
  owner: setattr(SET_UID, { uid: 5 }),
  group: setattr(SET_GID, { gid: 5 }),
  mode: setattr(SET_MODE, { mode: 0o40755 }),
  setGid: setattr(SET_MODE, { mode: 0o42700 }),
  modeByAcl: setAcl('access', 5),
  accessAcl: setAcl('access', 0, 7),
  defaultAcl: setAcl('default', 0),
  noAcl: (op, ino) => { m.fs.removexattr(op, root, ino, nameOf('system.posix_acl_access')); },
};
const ALLOWED: Record<string, Change> = {
  sameOwner: setattr(SET_UID | SET_GID, { uid: 0, gid: 0 }),
  sameMode: setattr(SET_MODE, { mode: 0o40700 }),
  times: setattr(SET_MTIME_NOW),
};

const attempt = (change: Change, ino: number): Promise<string> =>
  m.run((op) => change(op, ino)).then(() => 'ok', (e: unknown) => asScoutfsError(e).errno);

async function mkdir(parent: number, name: string, mode = 0o700): Promise<number> {
  const out = newEntry();
  await m.run((op) => { m.fs.mkdir(op, root, parent, nameOf(name), mode, 0, out); });
  return out.ino;
}

function list(dir: number, flags = O_DIRECTORY): Promise<string[]> {
  return m.run((op) => {
    const names: string[] = [];
    m.fs.readdir(op, root, dir, flags, 2, { add: (_ino, _pos, _type, bytes, off, len) =>
      names.push(Buffer.from(bytes.subarray(off, off + len)).toString()) > 0 });
    return names;
  });
}

t.test('the state directory', async (t) => {
  const dir = await mkdir(ROOT_INO, STATE, 0o755);
  await mkdir(await mkdir(dir, 'quarantine'), 'file');
  t.strictSame(await list(dir), ['quarantine'], 'with a wrong mode, it can be inspected');
  t.equal(await attempt(setattr(SET_MODE, { mode: 0o40700 }), dir), 'ok', 'and repaired');

  for (const [what, change] of Object.entries(REFUSED)) {
    t.equal(await attempt(change, dir), 'EPERM', what);
  }
  for (const [what, change] of Object.entries(ALLOWED)) {
    t.equal(await attempt(change, dir), 'ok', what);
  }
  t.strictSame(await list(dir), []);
  t.strictSame(await list(dir, 0), ['quarantine'], 'the kernel finds names for file handles');
  t.strictSame(await list(dir, O_DIRECTORY | OPEN_OFFLINE), ['quarantine'], 'the library');
  t.strictSame(await list(ROOT_INO, O_DIRECTORY | OPEN_OFFLINE), []);
});

t.test('other private directories', async (t) => {
  for (const [what, change] of Object.entries(REFUSED)) {
    const beside = await mkdir(ROOT_INO, `${STATE}.${what}`);
    const below = await mkdir(beside, STATE);
    await mkdir(below, 'child');
    t.strictSame([await list(beside), await list(below)], [[STATE], ['child']]);
    t.strictSame([await attempt(change, beside), await attempt(change, below)], ['ok', 'ok'], what);
  }
});
