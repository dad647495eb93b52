/**
 * Each of the 25 ioctls while another node changes the objects that it reads or modifies.
 *
 * Two mounts of one simulated cluster: `a` is the leader and issues the ioctls, and `b` makes
 * changes. There is no background work, so a seed always gives the same order of events. Long
 * results are read a few records at a time, with changes between the calls.
 */
import type { Test } from 'tap';
import t from 'tap';
import { ROOT_INO } from '../../../host/core/constants.js';
import { checkVolume } from '../../../host/tools/check.js';
import { ATTR_PROJECT_ID, ATTR_RETENTION } from '../../../host/fs/ioctl/attrx.js';
import type { IoctlName } from '../../../host/fs/ioctl/table.js';
import * as T from '../../../host/fs/ioctl/table.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import { SimArchive } from '../../lib/simarchive.js';
import { SimMount, simVolume } from '../../lib/simmount.js';
import type { SimVolume } from '../../lib/simmount.js';
import { SimWorld } from '../../lib/simworld.js';

t.setTimeout(240_000);

const O_RDWR = 2;
const BLOCK = 4096;
const U64_MAX = (1n << 64n) - 1n;
/** Weakly consistent answers are at most this old. */
const WEAK_MS = 5001;
const EMPTY = new Uint8Array(0);

type Fields = Record<string, unknown>;
type Got = { result: number | string; room: Uint8Array; arg: Uint8Array; data: Uint8Array };

/** Where the struct has the pointer to what is answered. */
const POINTER: Partial<Record<IoctlName, string>> = {
  WALK_INODES: 'entriesPtr', INO_PATH: 'resultPtr', DATA_WAITING: 'entsPtr',
  LISTXATTR_HIDDEN: 'bufPtr', SEARCH_XATTRS: 'inodesPtr', ALLOC_DETAIL: 'entriesPtr',
  READ_XATTR_TOTALS: 'totalsPtr', GET_ALLOCATED_INOS: 'inosPtr',
  GET_REFERRING_ENTRIES: 'entriesPtr', GET_QUOTA_RULES: 'rulesPtr', READ_XATTR_INDEX: 'entriesPtr',
};

/** One system call. @returns its result or errno, and the caller's memory behind it */
async function ask(m: SimMount, name: IoctlName, fields: Fields, ino = ROOT_INO,
  roomBytes = 0): Promise<Got> {
  const { cmd, arg } = T.IOCTLS[name] as T.Ioctl;
  const { callers } = m.process;
  const room = new Uint8Array(Math.max(roomBytes, 1));
  return callers.lend(room, (addr) => {
    const struct = arg.encode({ [POINTER[name] ?? '']: addr, ...fields } as never);
    return callers.lend(struct, (at) => m.kernel.ioctl(ino, cmd, struct, arg.size, O_RDWR, at)
      .then(({ result, data }) => ({ result, room, arg: struct, data }),
        (e: unknown) => ({ result: asScoutfsError(e).errno, room, arg: struct, data: EMPTY })));
  });
}

/** A call whose result is a count. @throws when it failed */
async function answer(...args: Parameters<typeof ask>): Promise<Got & { nr: number }> {
  const got = await ask(...args);
  if (typeof got.result === 'string') throw new Error(`${args[1]}: ${got.result}`);
  return { ...got, nr: got.result };
}

/** Results of a call that resumes after its last record; `between` runs after each. */
async function all<R>(next: (last: R | null) => Promise<R[]>, between?: () => Promise<unknown>):
Promise<R[]> {
  const found: R[] = [];
  for (;;) {
    const got = await next(found.at(-1) ?? null);
    if (got.length === 0) return found;
    found.push(...got);
    await between?.();
  }
}

interface Rig {
  w: SimWorld;
  v: SimVolume;
  a: SimMount;
  b: SimMount;
  /** Both commit, so that everything done before is stable. */
  commit: () => Promise<void>;
}

/** Runs a case on two mounts; at the end the volume has no fault. */
function nodes(name: string, run: (t: Test, r: Rig) => Promise<void>): void {
  t.test(name, async (t) => {
    const w = new SimWorld(name.length);
    const v = await simVolume(w);
    const start = (nr: number, o = {}): Promise<SimMount> =>
      w.run(SimMount.start(w.host(nr), v, { background: false, ...o }));
    const [a, b] = [await start(1), await start(2, { slotNr: null })];
    const commit = async (): Promise<void> => {
      // The seq that is stable follows the mount that is furthest behind.
      for (const m of [b, a, b, a]) {
        await m.kernel.writeFile(ROOT_INO, `c${w.clock.monotonicMs()}.${w.below(1e9)}`, EMPTY);
        await m.client.trans.sync();
      }
    };
    await w.run(run(t, { w, v, a, b, commit }));
    await w.run(b.unmount());
    await w.run(a.unmount());
    t.strictSame((await checkVolume(v.meta, v.data)).findings, []);
  });
}

const make = (m: SimMount, names: string[]): Promise<number[]> => names.reduce(
  async (made, name) => [...await made, await m.kernel.writeFile(ROOT_INO, name, EMPTY)],
  Promise.resolve<number[]>([]));
const named = (prefix: string, nr: number): string[] =>
  Array.from({ length: nr }, (_, i) => `${prefix}${i}`);

nodes('WALK_INODES', async (t, { a, b, commit }) => {
  const inos = await make(b, named('f', 40));
  await commit();
  const walk = (index: number, between?: () => Promise<unknown>):
  Promise<ReturnType<typeof T.WalkInodesEntry.decode>[]> => all(async (last) => {
    const { nr, room } = await answer(a, 'WALK_INODES', {
      firstMajor: last?.major ?? 0n, firstIno: (last?.ino ?? -1n) + 1n, lastMajor: U64_MAX,
      lastIno: U64_MAX, nrEntries: 7, index,
    }, ROOT_INO, 7 * 24);
    return T.WalkInodesEntry.decodeAll(room, nr);
  }, between);
  let n = 0;
  const found = await walk(T.WALK_META_SEQ, async () => {
    // what was listed and what will be, changed and committed meanwhile
    n += 1;
    for (const ino of [inos[n], inos[39 - n]]) await b.kernel.write(ino ?? 0, 0, Buffer.from('x'));
    if (n < 3) await commit();
  });
  const seen = new Set(found.map((e) => Number(e.ino)));
  t.strictSame(inos.filter((ino) => !seen.has(ino)), [], 'no inode escapes by moving on');
  t.ok(found.every((e, i) => i === 0 || e.major > (found[i - 1]?.major ?? 0n)
    || e.ino > (found[i - 1]?.ino ?? 0n)), 'in order');
  await commit();
  const data = await walk(T.WALK_DATA_SEQ);
  t.equal(new Set(data.map((e) => e.ino)).size, data.length, 'when idle, each is listed once');
});

nodes('INO_PATH and GET_REFERRING_ENTRIES', async (t, { a, b }) => {
  const { ino: dir } = await b.kernel.mkdir(ROOT_INO, 'dir');
  const [ino = 0] = await make(b, ['f']);
  const links = named('link', 30);
  for (const name of links) await b.kernel.link(ino, dir, name);
  let renamed = 0;
  const names = await all<ReturnType<typeof T.Dirent.decode> & { text: string }>(async (last) => {
    const { nr, room } = await answer(a, 'GET_REFERRING_ENTRIES', {
      ino: BigInt(ino), dirIno: last?.dirIno ?? 0n, dirPos: (last?.dirPos ?? -1n) + 1n,
      entriesBytes: 200n,
    }, ROOT_INO, 200);
    const got = [];
    for (let i = 0, at = 0; i < nr; i++) {
      const e = T.Dirent.read(new DataView(room.buffer), at);
      got.push({ ...e, text: Buffer.from(room.subarray(at + 29, at + 29 + e.nameLen)).toString() });
      at += e.entryBytes;
    }
    return got;
  }, async () => {
    if (renamed < 5) await b.kernel.unlink(dir, `link${29 - renamed++}`);
  });
  t.strictSame(names.map((e) => e.text), ['f', ...links.slice(0, 25)], 'those that stay, once');

  const path = async (of: number): Promise<string> => {
    const { result, room } = await ask(a, 'INO_PATH', { ino: BigInt(of), resultBytes: 4120 },
      ROOT_INO, 4120);
    if (result !== 0) return String(result);
    return Buffer.from(room.subarray(24, 23 + T.InoPathResult.decode(room).pathBytes)).toString();
  };
  const { ino: deep } = await b.kernel.create(dir, 'deep');
  const moving = (async () => {
    for (let i = 0; i < 10; i++) {
      await b.kernel.rename(ROOT_INO, i % 2 === 0 ? 'dir' : 'other', ROOT_INO,
        i % 2 === 0 ? 'other' : 'dir');
    }
  })();
  const paths = new Set<string>();
  for (let i = 0; i < 20; i++) paths.add(await path(deep));
  await moving;
  t.strictSame([...paths].filter((p) => !['dir/deep', 'other/deep'].includes(p)), []);
  await b.kernel.unlink(dir, 'deep');
  t.equal(await path(deep), 'ENOENT', 'removed elsewhere');
});

nodes('STAT_MORE, RELEASE, STAGE, PUNCH_OFFLINE and MOVE_BLOCKS', async (t, { a, b }) => {
  const [here, there] = [new SimArchive(a), new SimArchive(b)];
  const errno = (p: Promise<unknown>): Promise<string> =>
    p.then(() => 'ok', (e: unknown) => asScoutfsError(e).errno);
  const bytes = Buffer.alloc(8 * BLOCK, 'contents ');
  const ino = await b.kernel.writeFile(ROOT_INO, 'f', bytes);
  const old = (await here.stat(ino)).dataVersion;
  await b.kernel.write(ino, 0, bytes.subarray(0, 10));
  const { dataVersion, onlineBlocks } = await here.stat(ino);
  t.ok(dataVersion > old && onlineBlocks === 8n, 'not committed, and known');
  t.equal(await errno(here.release(ino, 0, 8, old)), 'ESTALE', 'changed elsewhere');
  await there.release(ino, 0, 8, dataVersion);
  t.equal((await here.stat(ino)).offlineBlocks, 8n);
  t.equal(await errno(here.stage(ino, 0, bytes, old)), 'ESTALE');
  // both halves at once, from either side
  t.strictSame(await Promise.all([here.stage(ino, 0, bytes.subarray(0, 4 * BLOCK), dataVersion),
    there.stage(ino, 4, bytes.subarray(4 * BLOCK), dataVersion)]), [4 * BLOCK, 4 * BLOCK]);
  t.ok(bytes.equals(await a.kernel.read(ino, 0, bytes.length)));
  await Promise.all([here.release(ino, 0, 6, dataVersion), there.release(ino, 2, 6, dataVersion)]);
  t.match(await there.stat(ino), { onlineBlocks: 0n, offlineBlocks: 8n }, 'each block once');
  t.strictSame((await Promise.all([errno(here.punch(ino, 0, 8, dataVersion)),
    errno(there.stage(ino, 0, bytes, dataVersion))])).includes('ok'), true);
  const { onlineBlocks: on, offlineBlocks: off } = await here.stat(ino);
  t.ok(off === 0n && on <= 8n, 'what is punched is not staged, what is staged not punched');

  const from = await b.kernel.writeFile(ROOT_INO, 'from', bytes);
  const [to = 0, too = 0] = await make(a, ['to', 'too']);
  const move = { fromBlock: 0, toBlock: 0, lenBlocks: 8 };
  t.strictSame(await Promise.all([errno(here.move(from, to, move)),
    errno(there.move(from, too, move))]), ['ok', 'ok']);
  const blocks = await Promise.all([from, to, too].map(async (i) =>
    Number((await here.stat(i)).onlineBlocks)));
  t.strictSame([blocks[0], (blocks[1] ?? 0) + (blocks[2] ?? 0)], [0, 8], 'moved once');
});

nodes('DATA_WAITING and DATA_WAIT_ERR', async (t, { a, b }) => {
  const [here, there] = [new SimArchive(a), new SimArchive(b)];
  const ino = await b.kernel.writeFile(ROOT_INO, 'f', Buffer.alloc(2 * BLOCK, 1));
  await a.kernel.lookup(ROOT_INO, 'f');
  await b.kernel.lookup(ROOT_INO, 'f');
  const { dataVersion } = await here.stat(ino);
  await there.release(ino, 0, 2, dataVersion);
  const read = (m: SimMount, block: number): Promise<string> => m.kernel.read(ino, block * BLOCK, 1)
    .then((got) => `read ${got[0]}`, (e: unknown) => asScoutfsError(e).errno);
  const [ofA, ofB] = [read(a, 0), read(b, 1)];
  while ((await here.waiting(ROOT_INO)).length + (await there.waiting(ROOT_INO)).length < 2) {
    await a.process.env.clock.sleep(1);
  }
  t.strictSame([await here.waiting(ROOT_INO), await there.waiting(ROOT_INO)],
    [[{ ino, block: 0 }], [{ ino, block: 1 }]], 'each mount lists its own waiters');
  const fail = { ino: BigInt(ino), count: BigInt(2 * BLOCK), op: 1n, err: -5n };
  t.equal((await ask(a, 'DATA_WAIT_ERR', fail)).result, 1, 'and fails its own');
  t.equal(await ofA, 'EIO');
  await here.stage(ino, 0, Buffer.alloc(2 * BLOCK, 7), dataVersion);
  t.equal(await ofB, 'read 7', 'a waiter on another mount continues after staging');
});

nodes('SETATTR_MORE, SET_ATTR_X and GET_ATTR_X', async (t, { a, b }) => {
  const [ino = 0] = await make(b, ['f']);
  const restore = (m: SimMount, dataVersion: bigint): Promise<Got> => ask(m, 'SETATTR_MORE',
    { dataVersion, iSize: dataVersion * 4096n, flags: 1n, crtimeSec: 5n }, ino);
  const ends = await Promise.all([restore(a, 3n), restore(b, 4n)]);
  t.strictSame(ends.map((e) => e.result).sort(), [0, 'EINVAL'], 'one of two restores it');
  const get = async (m: SimMount): Promise<unknown> =>
    T.InodeAttrX.decode((await ask(m, 'GET_ATTR_X', { xMask: 0x3ffn }, ino)).arg);
  const version = ends[0].result === 0 ? 3n : 4n;
  t.match(await get(a), { dataVersion: version, offlineBlocks: version, size: version * 4096n });
  t.equal((await ask(b, 'SET_ATTR_X',
    { xMask: ATTR_PROJECT_ID | ATTR_RETENTION, projectId: 9n, bits: 1n }, ino)).result, 0);
  t.match(await get(a), { projectId: 9n, bits: 1n });
  t.strictSame(await get(a), await get(b));
  t.equal((await ask(a, 'SET_ATTR_X', { xMask: ATTR_PROJECT_ID, projectId: 8n }, ino)).result,
    'EPERM', 'retained by the other node');
});

nodes('LISTXATTR_HIDDEN and SEARCH_XATTRS', async (t, { a, b, commit }) => {
  const inos = await make(b, named('f', 20));
  const [ino = 0] = inos;
  const hidden = named('scoutfs.hide.', 30);
  for (const name of hidden) await b.kernel.setxattr(ino, name, EMPTY);
  let n = 0;
  let at = { idPos: 0n, hashPos: 0 };
  const names = await all<string>(async () => {
    const { nr, room, data } = await answer(a, 'LISTXATTR_HIDDEN',
      { ...at, bufBytes: 60 }, ino, 60);
    if (nr > 0) {
      const { idPos, hashPos } = T.ListxattrHidden.decode(data);
      at = { idPos, hashPos };
    }
    return Buffer.from(room.subarray(0, nr)).toString().split('\0').slice(0, -1);
  }, async () => {
    await b.kernel.setxattr(ino, `scoutfs.hide.new${n++}`, EMPTY);
  });
  t.strictSame(names.filter((name) => hidden.includes(name)).sort(), [...hidden].sort(),
    'names that stay are listed once, whatever comes');

  const name = Buffer.from('scoutfs.srch.x');
  const search = (between?: () => Promise<unknown>): Promise<bigint[]> => all(async (last) => {
    const { nr, room } = await a.process.callers.lend(name, (namePtr) =>
      answer(a, 'SEARCH_XATTRS', { nextIno: (last ?? -1n) + 1n, lastIno: U64_MAX, namePtr,
        nameBytes: name.length, nrInodes: 3n }, ROOT_INO, 24));
    return [...new BigUint64Array(room.buffer, 0, nr)];
  }, between);
  for (const i of inos.slice(0, 10)) await b.kernel.setxattr(i, 'scoutfs.srch.x', EMPTY);
  await commit();
  const next = inos.slice(10);
  const found = await search(async () => {
    const i = next.shift();
    if (i !== undefined) await b.kernel.setxattr(i, 'scoutfs.srch.x', EMPTY);
    await b.client.trans.sync();
  });
  t.strictSame(found.slice(0, 10), inos.slice(0, 10).map(BigInt));
  t.equal(new Set(found).size, found.length, 'ascending, each once');
  await b.kernel.removexattr(ino, 'scoutfs.srch.x');
  await commit();
  t.notOk((await search()).includes(BigInt(ino)), 'removed elsewhere');
});

nodes('STATFS_MORE, ALLOC_DETAIL and RESIZE_DEVICES', async (t, { a, b }) => {
  const statfs = async (m: SimMount): Promise<T.ArgOf<'STATFS_MORE'>> =>
    T.StatfsMore.decode((await ask(m, 'STATFS_MORE', {})).data);
  const [ofA, ofB] = [await statfs(a), await statfs(b)];
  t.equal(ofA.fsid, ofB.fsid);
  t.strictSame([ofA.rid, ofB.rid], [a.rid, b.rid]);
  t.ok(ofA.reservedMetaBlocks > ofB.reservedMetaBlocks, 'the leader reserves for its clients');
  const pools = async (): Promise<Set<bigint>> => {
    const { nr, room } = await answer(a, 'ALLOC_DETAIL', { entriesNr: 100n }, ROOT_INO, 2400);
    return new Set(T.AllocDetailEntry.decodeAll(room, nr).map((e) => e.id));
  };
  const ends = await Promise.all([pools(), make(b, named('f', 50)), b.client.trans.sync(), pools()]);
  for (const ids of [ends[0], ends[3]]) t.ok(ids.has(a.rid) && ids.has(b.rid), 'pools of both');
  t.ok((await statfs(a)).committedSeq >= ofA.committedSeq);
  const resize = async (m: SimMount, newTotalMetaBlocks: bigint): Promise<number | string> =>
    (await ask(m, 'RESIZE_DEVICES', { newTotalMetaBlocks })).result;
  const { totalMetaBlocks } = ofA;
  t.strictSame(await Promise.all([resize(a, totalMetaBlocks), resize(b, totalMetaBlocks - 1n),
    resize(b, totalMetaBlocks * 2n), resize(b, 0n)]), [0, 'EINVAL', 'EINVAL', 0]);
  t.equal((await statfs(b)).totalMetaBlocks, totalMetaBlocks);
});

nodes('READ_XATTR_TOTALS, INJECT_TOTL_DELTA and READ_XATTR_INDEX', async (t, r) => {
  const { a, b, commit } = r;
  const inos = await make(b, named('f', 12));
  for (const [i, ino] of inos.entries()) {
    await b.kernel.setxattr(ino, `scoutfs.totl.t.1.2.${i % 6}`, Buffer.from('5'));
    await b.kernel.setxattr(ino, `scoutfs.indx.i.3.${i}`, EMPTY);
  }
  const inject = (m: SimMount, total: bigint): Promise<Got> =>
    ask(m, 'INJECT_TOTL_DELTA', { name: [1n, 2n, 0n], total, count: total });
  t.strictSame((await Promise.all([inject(a, 7n), inject(b, 8n), inject(a, -3n)]))
    .map((g) => g.result), [0, 0, 0]);
  await commit();
  await a.process.env.clock.sleep(WEAK_MS);
  const totals = (): Promise<string[]> => all<ReturnType<typeof T.XattrTotal.decode>>(
    async (last) => {
      const [x = 0n, y = 0n, z = -1n] = last?.name ?? [];
      const { nr, room } = await answer(a, 'READ_XATTR_TOTALS',
        { posName: [x, y, z + 1n], totalsBytes: 80n }, ROOT_INO, 80);
      return T.XattrTotal.decodeAll(room, nr);
    }).then((found) => found.map((e) => `${e.name.join('.')} ${e.total} ${e.count}`));
  const plain = [1, 2, 3, 4, 5].map((i) => `1.2.${i} 10 2`);
  t.strictSame(await totals(), ['1.2.0 22 14', ...plain], 'deltas of both nodes add up');
  const index = (): Promise<number[]> => all<ReturnType<typeof T.XattrIndexEntry.decode>>(
    async (last) => {
      const { nr, room } = await answer(a, 'READ_XATTR_INDEX', {
        firstMajor: last?.major ?? 0, firstMinor: last?.minor ?? 0n,
        firstIno: (last?.ino ?? -1n) + 1n, lastMajor: 255, lastMinor: U64_MAX, lastIno: U64_MAX,
        entriesNr: 5n,
      }, ROOT_INO, 5 * 24);
      return T.XattrIndexEntry.decodeAll(room, nr);
    }).then((found) => found.map((e) => Number(e.ino)));
  t.strictSame(await index(), inos);
  await b.kernel.unlink(ROOT_INO, 'f11');
  await inject(b, -12n);
  await commit();
  await a.process.env.clock.sleep(WEAK_MS);
  t.strictSame(await totals(), ['1.2.0 10 2', ...plain.slice(0, 4), '1.2.5 5 1']);
  t.strictSame(await index(), inos.slice(0, 11));
});

nodes('GET_ALLOCATED_INOS', async (t, { a, b }) => {
  const inos = await make(b, named('f', 20));
  const get = async (start: number): Promise<number[]> => {
    const { nr, room } = await answer(a, 'GET_ALLOCATED_INOS',
      { startIno: BigInt(start), inosBytes: 40n }, ROOT_INO, 40);
    return [...new BigUint64Array(room.buffer, 0, nr)].map(Number);
  };
  let n = 0;
  const found = await all<number>((last) => get((last ?? (inos[0] ?? 0) - 1) + 1), async () => {
    if (n < 3) await b.kernel.unlink(ROOT_INO, `f${19 - n++}`);
  });
  t.strictSame(found, inos.slice(0, 17), 'without what was removed meanwhile');
});

nodes('quota rules', async (t, { a, b }) => {
  const rule = (nr: number): Fields =>
    ({ nameVal: [BigInt(nr), 0n, 0n], limit: 1n << 40n, prio: nr });
  const results = (name: IoctlName, nr: number): Promise<(number | string)[]> =>
    Promise.all([a, b].map(async (m) => (await ask(m, name, rule(nr))).result));
  t.strictSame((await results('ADD_QUOTA_RULE', 1)).sort(), [0, 'EEXIST'], 'one of two adds it');
  for (let i = 2; i < 12; i++) await ask(b, 'ADD_QUOTA_RULE', rule(i));
  let iterator = [0n, 0n];
  let n = 20;
  const found = await all<number>(async () => {
    const { nr, room, data } = await answer(a, 'GET_QUOTA_RULES', { iterator, rulesNr: 4n },
      ROOT_INO, 4 * 48);
    const v = new DataView(data.buffer, data.byteOffset);
    iterator = [v.getBigUint64(0, true), v.getBigUint64(8, true)];
    return T.QuotaRule.decodeAll(room, nr).map((e) => e.prio);
  }, async () => {
    if (n < 23) await ask(b, 'ADD_QUOTA_RULE', rule(n++));
  });
  t.strictSame(found.filter((prio) => prio < 20).sort((x, y) => x - y),
    Array.from({ length: 11 }, (_, i) => i + 1), 'rules that stay, once');
  t.strictSame((await results('DEL_QUOTA_RULE', 1)).sort(), [0, 'ENOENT'], 'one of two deletes it');
});
