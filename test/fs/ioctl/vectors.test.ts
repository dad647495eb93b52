/**
 * The contents of `ioctl-vectors.json` other than numbers and layouts (those are in
 * `../ioctl.test.ts`): constants, rejected bits, limits, and requests as a kernel sent them. The
 * constants are compared as a whole, so that the test fails if the vectors gain one.
 */
import t from 'tap';
import { PATH_BYTES, SEARCH_INODES } from '../../../host/api/filesystem.js';
import * as K from '../../../host/core/constants.js';
import { CAP_DAC_READ_SEARCH, CAP_SYS_ADMIN } from '../../../host/env/os/caps.js';
import * as W from '../../../host/fs/data_waiters.js';
import * as X from '../../../host/fs/ioctl/attrx.js';
import { MOVE_STAGE } from '../../../host/fs/ioctl/data.js';
import type { IoctlName } from '../../../host/fs/ioctl/table.js';
import * as T from '../../../host/fs/ioctl/table.js';
import { IOCTL_DIR } from '../../../host/fuse/protocol.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import type { Caller } from '../../lib/archive.js';
import { ioctl } from '../../lib/archive.js';
import { FakeMount, nameOf, newEntry, newOpen } from '../../lib/fakemount.js';
import { newOut } from '../../lib/ioctls.js';
import { vectors } from '../../lib/shared.js';

interface Request { ioctl: string; cmd: string; flags: string; in: number; out: number }
const V = vectors('ioctl-vectors.json') as {
  constants: Record<string, string>; quota_enums: Record<string, number>;
  bitfields: Record<string, Record<string, number | string>>; limits: Record<string, number>;
  capability_bits: Record<string, number>; fuse_ioctl_flags: Record<string, number>;
  observed_fuse_requests: Request[];
};

async function file(m: FakeMount, name: string): Promise<number> {
  const out = newEntry();
  await m.run((op) => {
    m.fs.create(op, m.caller, 1, nameOf(name), 0o100644, 0, 0, out, newOpen());
  });
  return out.ino;
}

/** The bits of a field of 64 with which a call ends with EINVAL. */
async function refused(m: FakeMount, ino: number, name: IoctlName, field: string,
  more: Record<string, bigint> = {}, caller?: Caller): Promise<bigint> {
  let bits = 0n;
  for (let bit = 1n; bit < 1n << 64n; bit <<= 1n) {
    const { result } = await ioctl(m, ino, name, { ...more, [field]: bit }, caller);
    if (result === 'EINVAL') bits |= bit;
  }
  return bits;
}

/** The bits of `bits` that put a file under retention, which refuses other changes. */
async function retaining(m: FakeMount, ino: number): Promise<bigint> {
  const set = async (fields: Record<string, bigint>): Promise<number | string> =>
    (await ioctl(m, ino, 'SET_ATTR_X', fields)).result;
  let found = 0n;
  for (let bits = 1n; bits < 1n << 64n; bits <<= 1n) {
    await set({ xMask: X.ATTR_RETENTION, bits });
    if (await set({ xMask: X.ATTR_CTIME }) === 'EPERM') found |= bits;
    await set({ xMask: X.ATTR_RETENTION });
  }
  return found;
}

t.test('constants', async (t) => {
  const m = new FakeMount();
  const [a, b] = [await file(m, 'a'), await file(m, 'b')];
  const walk = async (index: number): Promise<boolean> =>
    (await ioctl(m, 1, 'WALK_INODES', { index })).result === 'EINVAL';
  const unknownIndex = (await Promise.all([0, 1, 2, 3].map(walk))).indexOf(true);
  // Unknown flags come before the capability, and what is known without it is EPERM.
  m.admin = false;
  const setattr = await refused(m, a, 'SETATTR_MORE', 'flags');
  m.admin = true;
  const ours: Record<string, bigint | number> = {
    SCOUTFS_IOCTL_MAGIC: T.IOCTLS.WALK_INODES.cmd >> 8 & 255,
    SCOUTFS_IOC_WALK_INODES_META_SEQ: T.WALK_META_SEQ,
    SCOUTFS_IOC_WALK_INODES_DATA_SEQ: T.WALK_DATA_SEQ,
    SCOUTFS_IOC_WALK_INODES_UNKNOWN: unknownIndex,
    SCOUTFS_IOC_DWO_READ: W.WAIT_READ,
    SCOUTFS_IOC_DWO_WRITE: W.WAIT_WRITE,
    SCOUTFS_IOC_DWO_CHANGE_SIZE: W.WAIT_CHANGE_SIZE,
    SCOUTFS_IOC_DWO_UNKNOWN: await refused(m, a, 'DATA_WAIT_ERR', 'op',
      { ino: 1n << 50n, count: 1n, err: -5n }),
    SCOUTFS_IOC_DATA_WAITING_FLAGS_UNKNOWN: await refused(m, a, 'DATA_WAITING', 'flags'),
    SCOUTFS_IOC_SETATTR_MORE_OFFLINE: ~setattr & (1n << 64n) - 1n,
    SCOUTFS_IOC_SETATTR_MORE_UNKNOWN: setattr,
    SCOUTFS_SEARCH_XATTRS_OFLAG_END: T.SEARCH_END,
    SCOUTFS_IOC_MB_STAGE: MOVE_STAGE,
    SCOUTFS_IOC_MB_UNKNOWN: await refused(m, a, 'MOVE_BLOCKS', 'flags',
      { fromFd: BigInt(b), len: 4096n }),
    SCOUTFS_IOCTL_XATTR_TOTAL_NAME_NR: T.XattrTotal.fields.name[2],
    SCOUTFS_IOCTL_DIRENT_FLAG_LAST: T.DIRENT_LAST,
    SCOUTFS_IOC_IAX_F_SIZE_OFFLINE: X.ATTR_SIZE_OFFLINE,
    SCOUTFS_IOC_IAX_F__UNKNOWN: await refused(m, a, 'GET_ATTR_X', 'xFlags', { xMask: 1n }),
    SCOUTFS_IOC_IAX_B_RETENTION: await retaining(m, b),
    SCOUTFS_IOC_IAX_META_SEQ: X.ATTR_META_SEQ,
    SCOUTFS_IOC_IAX_DATA_SEQ: X.ATTR_DATA_SEQ,
    SCOUTFS_IOC_IAX_DATA_VERSION: X.ATTR_DATA_VERSION,
    SCOUTFS_IOC_IAX_ONLINE_BLOCKS: X.ATTR_ONLINE_BLOCKS,
    SCOUTFS_IOC_IAX_OFFLINE_BLOCKS: X.ATTR_OFFLINE_BLOCKS,
    SCOUTFS_IOC_IAX_CTIME: X.ATTR_CTIME,
    SCOUTFS_IOC_IAX_CRTIME: X.ATTR_CRTIME,
    SCOUTFS_IOC_IAX_SIZE: X.ATTR_SIZE,
    SCOUTFS_IOC_IAX_RETENTION: X.ATTR_RETENTION,
    SCOUTFS_IOC_IAX_PROJECT_ID: X.ATTR_PROJECT_ID,
    SCOUTFS_IOC_IAX__BITS: X.ATTR_RETENTION,
    SCOUTFS_IOC_IAX__UNKNOWN: await refused(m, a, 'GET_ATTR_X', 'xMask'),
  };
  const hex = (n: bigint | number): string => `0x${n.toString(16)}`;
  t.strictSame(Object.fromEntries(Object.entries(ours).map(([k, n]) => [k, hex(n)])), V.constants);
});

t.test('numbers of quotas, pools, capabilities and the kernel; limits', async (t) => {
  const m = new FakeMount();
  const named = async (nameBytes: number): Promise<number | string> =>
    (await ioctl(m, 1, 'SEARCH_XATTRS', { nameBytes })).result;
  const nameMax = V.limits['xattr_name_max'] ?? 0;
  t.strictSame([await named(nameMax), await named(nameMax + 1)], [0, 'EINVAL']);
  t.strictSame(Object.fromEntries(Object.keys(V.quota_enums)
    .map((name) => [name, (K as Record<string, unknown>)[name]])), V.quota_enums);
  t.strictSame(V.bitfields, { scoutfs_ioctl_alloc_detail_entry: {
    byte_offset: T.AllocDetailEntry.fields.flags[0],
    meta: `bit 0 (0x0${T.ALLOC_META})`, avail: `bit 1 (0x0${T.ALLOC_AVAIL})`,
  } });
  t.match(V.capability_bits, { CAP_DAC_READ_SEARCH, CAP_SYS_ADMIN });
  t.equal(V.fuse_ioctl_flags['FUSE_IOCTL_DIR'], IOCTL_DIR);
  t.strictSame(V.limits, { xattr_name_max: nameMax, inode_group_nr: K.LOCK_INODE_GROUP_NR,
    search_pass_limit: SEARCH_INODES, path_max: PATH_BYTES, block_sm: K.BLOCK_SM_SIZE,
    block_lg: K.BLOCK_LG_SIZE }, 'limits; the last of them are the room that our callers offer');
});

t.test('requests as a kernel sent them', async (t) => {
  const m = new FakeMount();
  const ino = await file(m, 'f');
  for (const r of V.observed_fuse_requests) {
    const isDir = (Number(r.flags) & IOCTL_DIR) !== 0;
    const out = newOut();
    const got = await m.run((op) => {
      m.fs.ioctl(op, { ...m.caller, pid: process.pid }, isDir ? 1 : ino, {
        fh: 0, cmd: Number(r.cmd), arg: 0n, input: new Uint8Array(r.in), outMaxBytes: r.out, isDir,
      }, out);
    }).then(() => out.data.length <= r.out ? 'served' : 'too long',
      (e: unknown) => asScoutfsError(e).errno);
    // Where the struct is read at its address there is none.
    const want = r.in === 0 && !/^(STAT_MORE$|FS_IOC)/.test(r.ioctl) ? 'EFAULT' : 'served';
    t.equal(got, want, `${r.ioctl} ${r.flags}`);
  }
});

/** Calls that change something, and what they say before and behind "write access to the mount". */
t.test('read-only mounts', async (t) => {
  const m = new FakeMount({ readOnly: true });
  const [a, b] = [await file(m, 'a'), await file(m, 'b')];
  const ask = async (name: IoctlName, fields: Record<string, bigint | number>, flags = 0):
  Promise<number | string> => (await ioctl(m, a, name, fields, { flags })).result;
  const fromFd = BigInt(b);
  t.equal(await ask('RELEASE', {}), 0);
  t.equal(await ask('RELEASE', { length: 1n }), 'EINVAL', 'alignment is first');
  t.equal(await ask('RELEASE', { length: 4096n }), 'EROFS', 'the descriptor is later');
  t.equal(await ask('STAGE', { offset: 1n }), 'EINVAL');
  t.equal(await ask('STAGE', {}), 0);
  t.equal(await ask('STAGE', { length: 1 }), 'EROFS');
  t.equal(await ask('MOVE_BLOCKS', { fromFd, len: 4096n, flags: 2n }), 'EINVAL');
  t.equal(await ask('MOVE_BLOCKS', { fromFd, len: 1n }), 'EROFS', 'alignment is later');
  t.equal(await ask('PUNCH_OFFLINE', { len: 4096n, flags: 1n }), 'EINVAL');
  t.equal(await ask('PUNCH_OFFLINE', { len: 4096n }), 'EROFS');
  m.admin = false;
  t.equal(await ask('SET_ATTR_X', {}), 'EROFS', 'also for mask 0, before the capability');
  t.equal(await ask('SETATTR_MORE', {}), 'EBADF');
  t.equal(await ask('SETATTR_MORE', { flags: 2n }, 2), 'EINVAL');
  t.equal(await ask('SETATTR_MORE', {}, 2), 'EROFS');
  m.admin = true;
  t.equal(await ask('DATA_WAIT_ERR', { ino: fromFd, count: 1n, op: 1n, err: -5n }), 0,
    'waiters may be failed');
});
