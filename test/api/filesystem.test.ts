/**
 * The client library over a fake kernel: continuation of long results, exact 64-bit values, and
 * passing the buffers that an ioctl points to.
 */
import t from 'tap';
import type { Test } from 'tap';
import { Filesystem } from '../../host/api/filesystem.js';
import { afterSeq } from '../../host/api/seq_index.js';
import type { SeqPosition } from '../../host/api/seq_index.js';
import { ArchiveFile } from '../../host/api/file.js';
import {
  DataWaitingEntry, Dirent, InoPathResult, QuotaRule, WalkInodesEntry, XattrIndexEntry, XattrTotal,
} from '../../host/fs/ioctl/table.js';
import { errnoError } from '../../host/observe/errors.js';
import type { FakeAnswers } from '../lib/fake_syscalls.js';
import { fakeSyscalls } from '../lib/fake_syscalls.js';

const MAX = (1n << 64n) - 1n;

async function all<T>(found: AsyncIterable<T>): Promise<T[]> {
  const list: T[] = [];
  for await (const one of found) list.push(one);
  return list;
}

async function filesystem(t: Test, answers: FakeAnswers): Promise<Filesystem> {
  const fs = await Filesystem.open('.', fakeSyscalls(answers));
  t.teardown(() => fs.close());
  return fs;
}

t.test('walks go on after the last entry', async (t) => {
  const some = (nr: number, seq: bigint): SeqPosition[] =>
    Array.from({ length: nr }, (_, i) => ({ seq, minor: 0, ino: BigInt(i + 1) }));
  const index = [...some(5000, 7n), { seq: 8n, minor: 0, ino: MAX }, ...some(3, MAX),
    { seq: MAX, minor: 0xffffffff, ino: MAX }];
  const calls: number[] = [];
  const fs = await filesystem(t, {
    WALK_INODES: ({ arg, at }) => {
      t.equal(arg.index, 1);
      const key = (s: bigint, m: number, i: bigint): bigint =>
        (s << 96n) | (BigInt(m) << 64n) | i;
      const found = index.filter((e) =>
        key(e.seq, e.minor ?? 0, e.ino) >= key(arg.firstMajor, arg.firstMinor, arg.firstIno)
        && key(e.seq, e.minor ?? 0, e.ino) <= key(arg.lastMajor, arg.lastMinor, arg.lastIno))
        .slice(0, arg.nrEntries);
      at(arg.entriesPtr).set(WalkInodesEntry.encodeAll(found.map((e) =>
        ({ major: e.seq, minor: e.minor ?? 0, ino: e.ino }))));
      calls.push(found.length);
      return found.length;
    },
  });
  t.strictSame(await all(fs.inodes('data')), index);
  t.ok(calls.length > 1 && !calls.includes(0), 'nothing follows the greatest position');
  t.strictSame(await all(fs.inodes('data', { seq: 8n, ino: 1n }, { seq: 9n, ino: 0n })),
    [index[5000]]);
  const walk = fs.inodes('data');
  t.strictSame((await walk.next()).value, index[0]);
  t.strictSame(await walk.return(), { value: undefined, done: true }, 'a walk may be left');
  t.strictSame(afterSeq({ seq: 1n, minor: 0xffffffff, ino: MAX }), { seq: 2n, minor: 0, ino: 0n });
});

t.test('search', async (t) => {
  const inos = [3n, 2n ** 60n + 1n, MAX];
  const fs = await filesystem(t, {
    SEARCH_XATTRS: ({ arg, at, reply }) => {
      t.equal(Buffer.from(at(arg.namePtr)).toString(), 'scoutfs.srch.ü');
      t.equal(arg.nameBytes, 15);
      const found = inos.filter((ino) => ino >= arg.nextIno).slice(0, 2);
      new BigUint64Array(at(arg.inodesPtr).buffer).set(found);
      reply({ outputFlags: found.at(-1) === MAX ? 1n : 0n });
      return found.length;
    },
  });
  t.strictSame(await all(fs.search('scoutfs.srch.ü')), inos);
});

t.test('links of an inode', async (t) => {
  const links = [[5n, 1n, 'a/b'], [5n, MAX, 'ü/\n'], [6n, 0n, 'c']] as const;
  const record = (dirIno: bigint, dirPos: bigint, name: string, last: boolean): Uint8Array => {
    const bytes = Buffer.from(name);
    const out = new Uint8Array(Math.ceil((30 + bytes.length) / 16) * 16);
    out.set(Dirent.encode({ dirIno, dirPos, ino: 9n, entryBytes: out.length, flags: Number(last),
      dType: 8, nameLen: bytes.length }));
    out.set(bytes, 29);
    return out;
  };
  const fs = await filesystem(t, {
    INO_PATH: ({ arg, at }) => {
      const found = links.find(([dir, pos]) =>
        dir > arg.dirIno || (dir === arg.dirIno && pos >= arg.dirPos));
      if (found === undefined || arg.ino !== 9n) throw errnoError('ENOENT');
      const path = Buffer.from(`${found[2]}\0`);
      at(arg.resultPtr).set(InoPathResult.encode(
        { dirIno: found[0], dirPos: found[1], pathBytes: path.length }));
      at(arg.resultPtr).set(path, InoPathResult.size);
      return 0;
    },
    GET_REFERRING_ENTRIES: ({ arg, at }) => {
      const left = links.filter(([dir, pos]) =>
        dir > arg.dirIno || (dir === arg.dirIno && pos >= arg.dirPos));
      let to = 0;
      for (const [dir, pos, name] of left.slice(0, 2)) {
        const bytes = record(dir, pos, name, left.length <= 2 && name === left.at(-1)?.[2]);
        at(arg.entriesPtr).set(bytes, to);
        to += bytes.length;
      }
      return Math.min(left.length, 2);
    },
  });
  t.strictSame(await all(fs.paths(9n)), links.map(([, , path]) => path));
  t.strictSame(await all(fs.paths(8n)), [], 'an inode without links');
  t.strictSame((await all(fs.referringEntries(9n))).map((e) => [e.dirIno, e.dirPos,
    e.name.toString()]),
    links);
});

t.test('totals, index, waiters', async (t) => {
  const fs = await filesystem(t, {
    READ_XATTR_TOTALS: ({ arg, at }) => {
      if (arg.posName[0] !== 0n) return 0;
      at(arg.totalsPtr).set(XattrTotal.encode({ name: [1n, 2n, MAX], total: MAX, count: 1n }));
      return 1;
    },
    READ_XATTR_INDEX: ({ arg, at }) => {
      if (arg.firstMinor === 0n) {
        at(arg.entriesPtr).set(XattrIndexEntry.encode({ major: 255, minor: MAX - 1n, ino: MAX }));
        return 1;
      }
      t.match(arg, { firstMajor: 255, firstMinor: MAX, firstIno: 0n });
      return 0;
    },
    DATA_WAITING: ({ arg, at }) => {
      if (arg.afterIno !== 0n) return 0;
      at(arg.entsPtr).set(DataWaitingEntry.encode({ ino: 5n, iblock: 6n, op: 5 }));
      return 1;
    },
    DATA_WAIT_ERR: ({ arg }) => {
      t.match(arg, { ino: 5n, op: 4n, err: -5n });
      return 2;
    },
  });
  t.strictSame(await all(fs.totals()), [{ name: [1n, 2n, MAX], total: -1n, count: 1n }],
    'signed sums');
  t.strictSame(await all(fs.xattrIndex()), [{ major: 255, minor: MAX - 1n, ino: MAX }]);
  t.strictSame(await all(fs.waiters()), [{ ino: 5n, iblock: 6n, ops: ['read', 'change_size'] }]);
  t.equal(await fs.failWaiters({ ino: 5n, op: 'change_size' }), 2);
});

t.test('pools: again with more room', async (t) => {
  const fs = await filesystem(t, {
    ALLOC_DETAIL: ({ arg }) => {
      if (arg.entriesNr < 200n) throw errnoError('EOVERFLOW');
      return 0;
    },
    GET_QUOTA_RULES: ({ arg, at, reply }) => {
      const [hash = 0n] = arg.iterator;
      if (hash === MAX) return 0;
      at(arg.rulesPtr).set(QuotaRule.encode({ prio: 9, limit: MAX }));
      reply({ iterator: [MAX, 1n] });
      return 1;
    },
  });
  t.strictSame(await fs.freePools(), []);
  t.match(await all(fs.quotaRules()), [{ priority: 9, limit: MAX, operation: 'inode' }]);
});

t.test('files', async (t) => {
  const staged: [bigint, number][] = [];
  let contents = '';
  const sys = fakeSyscalls({
    STAGE: ({ arg, at }) => {
      if (arg.dataVersion !== 3n) throw errnoError('ESTALE');
      staged.push([arg.offset, arg.length]);
      contents += Buffer.from(at(arg.bufPtr)).toString('latin1');
      return arg.length;
    },
    GET_ATTR_X: ({ arg, reply }) => {
      if ((arg.xMask & 0x300n) !== 0n) throw errnoError('EOPNOTSUPP');
      reply({ size: MAX, ctimeSec: MAX });
      return 0;
    },
    SET_ATTR_X: ({ arg }) => {
      t.match(arg, { xMask: 0x84n, xFlags: 1n, size: 5n, dataVersion: 3n });
      return 0;
    },
    LISTXATTR_HIDDEN: ({ arg, at, reply }) => {
      if (arg.idPos === 2n) return 0;
      const names = Buffer.from('scoutfs.hide.a\0scoutfs.hide.b\0');
      at(arg.bufPtr).set(names);
      reply({ idPos: 2n, hashPos: 1 });
      return names.length;
    },
  });
  const file = new ArchiveFile(sys, 0, 'standard input');
  const mib = 1 << 20;
  const pieces = [Buffer.alloc(mib - 1, 'a'), Buffer.alloc(2 * mib, 'b'), Buffer.from('c')];
  t.equal(await file.stage(pieces, { dataVersion: 3n, offset: 4096 }), BigInt(3 * mib));
  t.strictSame(staged, [[4096n, mib], [BigInt(4096 + mib), mib], [BigInt(4096 + 2 * mib), mib]],
    'whole blocks, however the source cuts them');
  t.equal(contents, Buffer.concat(pieces).toString('latin1'));
  await t.rejects(file.stage(Buffer.from('x'), { dataVersion: 4n }),
    { code: 'ESTALE', message: /^STAGE: / });
  await t.rejects(file.release({ dataVersion: 1n, length: 4096 }), { code: 'ENOTTY' });
  t.match(await file.attributes(), { size: MAX, ctime: { sec: -1n } }, 'a volume of version 1');
  await t.rejects(file.attributes('size', 'retention'), { code: 'EOPNOTSUPP' });
  await file.setAttributes({ size: 5n, dataVersion: 3n, offline: true });
  t.strictSame((await all(file.hiddenXattrs())).map(String), ['scoutfs.hide.a', 'scoutfs.hide.b']);
});

t.test('what is closed or not there', async (t) => {
  const fs = await Filesystem.open('.', fakeSyscalls({}));
  await t.rejects(fs.stat(), { code: 'ENOTTY' }, 'another file system');
  await fs.close();
  await fs.close();
  await t.rejects(fs.stat(), { code: 'EBADF', message: /closed/ });
  await t.rejects(Filesystem.open('/nonexistent'),
    { code: 'ENOENT', message: /^failed to open '\/nonexistent': No such file/ });
});
