/**
 * The ioctls for links, inode numbers, hidden xattrs and quota rules: the order of checks, results
 * that span several calls, and unprivileged callers.
 */
import { constants as O } from 'node:fs';
import koffi from 'koffi';
import t from 'tap';
import { FS_ZONE, LINK_BACKREF_TYPE } from '../../../host/core/constants.js';
import { CAP_DAC_READ_SEARCH, CAP_SYS_ADMIN } from '../../../host/env/os/caps.js';
import type { IoctlName } from '../../../host/fs/ioctl/table.js';
import { Dirent, IOCTLS, InoPathResult, QuotaRule } from '../../../host/fs/ioctl/table.js';
import type { Call } from '../../../host/fs/vfs.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import { keyString } from '../../lib/fakeitems.js';
import type { FakeOptions } from '../../lib/fakemount.js';
import { FakeMount, nameOf, newEntry, newOpen } from '../../lib/fakemount.js';
import { newOut, requestOf } from '../../lib/ioctls.js';
import { ruleOf } from '../../lib/quota_text.js';

const ROOT = 1;
const U64_MAX = 2n ** 64n - 1n;

class Fixture {
  readonly m: FakeMount;
  readonly buffer = new Uint8Array(256 * 1024);
  readonly ptr = koffi.address(this.buffer);
  /** Capabilities of the caller. */
  caps: number[] = [CAP_SYS_ADMIN, CAP_DAC_READ_SEARCH];
  groups: number[] = [];

  constructor(o: FakeOptions = {}) {
    this.m = new FakeMount({ waitChance: 0.3, ...o });
    this.m.callers.capable = (_, capability) => this.caps.includes(capability);
    this.m.callers.groups = () => this.groups;
  }

  async make(dir: number, name: string, mode = 0o600, isDir = false): Promise<number> {
    const out = newEntry();
    await this.m.run((op) => {
      if (isDir) this.m.fs.mkdir(op, this.m.caller, dir, nameOf(name), mode, 0, out);
      else this.m.fs.create(op, this.m.caller, dir, nameOf(name), mode, 0, 0, out, newOpen());
    });
    return out.ino;
  }

  async link(ino: number, dir: number, name: string): Promise<void> {
    await this.m.run((op) => {
      this.m.fs.link(op, this.m.caller, ino, dir, nameOf(name), newEntry());
    });
  }

  async setXattr(ino: number, name: string, value = ''): Promise<void> {
    await this.m.run((op) => {
      this.m.fs.setxattr(op, this.m.caller, ino, nameOf(name), Buffer.from(value), 0, false);
    });
  }

  /** @returns the result, or the errno's name */
  async ask(name: IoctlName, arg: object, o: { ino?: number; openFlags?: number; uid?: number;
    out?: ReturnType<typeof newOut> } = {}): Promise<number | string> {
    const encoded = (IOCTLS[name].arg as { encode(values: object): Uint8Array }).encode(arg);
    const req = requestOf(name, {
      input: encoded, arg: koffi.address(encoded), openFlags: o.openFlags ?? 0,
    });
    const call: Call = { ...this.m.caller, pid: process.pid, uid: o.uid ?? this.m.caller.uid };
    const out = o.out ?? newOut();
    try {
      await this.m.run((op) => { this.m.fs.ioctl(op, call, o.ino ?? ROOT, req, out); });
      return out.result;
    } catch (e) {
      return asScoutfsError(e).errno;
    }
  }

  /** The records of links in the buffer, as "directory/name type", and whether the last is LAST. */
  refs(nr: number): { names: string[]; dirIno: bigint; dirPos: bigint; isLast: boolean } {
    const names: string[] = [];
    let last = Dirent.decode(this.buffer);
    for (let i = 0, at = 0; i < nr; i++) {
      last = Dirent.read(new DataView(this.buffer.buffer), at);
      const name = Buffer.from(this.buffer.subarray(at + 29, at + 29 + last.nameLen)).toString();
      names.push(`${last.dirIno}/${name} ${last.dType}`);
      at += last.entryBytes;
    }
    return { names, dirIno: last.dirIno, dirPos: last.dirPos, isLast: last.flags === 1 };
  }
}

t.test('GET_REFERRING_ENTRIES', async (t) => {
  const x = new Fixture();
  const dir = await x.make(ROOT, 'dir', 0o755, true);
  const ino = await x.make(ROOT, 'first');
  const names = Array.from({ length: 500 }, (_, i) => `link ${i} ${'x'.repeat(i % 200)}`);
  for (const name of names) await x.link(ino, dir, name);
  const arg = { ino: BigInt(ino), entriesPtr: x.ptr, entriesBytes: BigInt(x.buffer.length) };
  const refs = (o: object): Promise<number | string> =>
    x.ask('GET_REFERRING_ENTRIES', { ...arg, ...o });

  const all = ['1/first 8', ...names.map((n) => `${dir}/${n} 8`)];
  const found: string[] = [];
  for (let pos = { dirIno: 0n, dirPos: 0n }, isLast = false; !isLast;) {
    const nr = await refs({ ...pos, entriesBytes: 3000n });
    const r = x.refs(Number(nr));
    found.push(...r.names);
    pos = { dirIno: r.dirIno, dirPos: r.dirPos + 1n };
    ({ isLast } = r);
  }
  t.strictSame(found, all, 'a few at a time');
  t.equal(await refs({ entriesBytes: U64_MAX }), 501, 'more than one batch');
  t.strictSame(x.refs(501).names, all);
  t.ok(x.refs(501).isLast && !x.refs(500).isLast, 'only the last is marked');

  t.equal(await refs({ entriesBytes: 31n }), 'EINVAL', 'not even one fits');
  t.equal(await refs({ ino: 77n, entriesBytes: 0n }), 0, 'no entries: nothing has to fit');
  t.equal(await refs({ ino: U64_MAX }), 0);
  t.equal(await refs({ entriesPtr: 8n }), 'EFAULT');
  x.caps = [CAP_SYS_ADMIN];
  t.equal(await refs({ entriesBytes: 0n }), 'EPERM', 'the capability is first');
});

t.test('INO_PATH', async (t) => {
  const x = new Fixture();
  const dir = await x.make(ROOT, 'dir', 0o755, true);
  const deep = await x.make(dir, 'deep', 0o755, true);
  const ino = await x.make(deep, 'file');
  await x.link(ino, dir, 'other');
  const arg = { ino: BigInt(ino), resultPtr: x.ptr, resultBytes: 4120 };
  const path = async (o: object): Promise<string> => {
    x.buffer.fill(0xee);
    const r = await x.ask('INO_PATH', { ...arg, ...o });
    if (r !== 0) return String(r);
    const { pathBytes } = InoPathResult.decode(x.buffer);
    t.ok(x.buffer.subarray(18, 24).every((b) => b === 0xee), 'the padding stays');
    t.equal(x.buffer[24 + pathBytes], 0xee, 'nothing after the NUL');
    return Buffer.from(x.buffer.subarray(24, 24 + pathBytes)).toString();
  };
  const paths: string[] = [];
  for (let pos = { dirIno: 0n, dirPos: 0n }; ;) {
    const p = await path(pos);
    paths.push(p);
    if (p === 'ENOENT') break;
    const { dirIno, dirPos } = InoPathResult.decode(x.buffer);
    pos = { dirIno, dirPos: dirPos + 1n };
  }
  t.strictSame(paths.sort(), ['ENOENT', 'dir/deep/file\0', 'dir/other\0']);
  t.equal(await path({ ino: BigInt(dir) }), 'dir\0');
  t.equal(await path({ ino: 1n }), 'ENOENT', 'the root has no link');
  t.equal(await path({ ino: U64_MAX }), 'ENOENT');
  t.equal(await path({ ino: BigInt(dir), resultBytes: 28 }), 'dir\0', 'fits exactly');
  t.equal(await path({ ino: BigInt(dir), resultBytes: 27 }), 'ENAMETOOLONG');
  t.equal(await path({ resultPtr: 8n }), 'EFAULT');
  // a directory on the way whose link is gone each time
  const up = x.m.items.keys.find((key) => key.startsWith(
    keyString(FS_ZONE, dir, LINK_BACKREF_TYPE, ROOT, 0, 0).slice(0, 36)));
  x.m.unplant(up ?? '');
  t.equal(await path({}), 'ELOOP');
  x.caps = [CAP_SYS_ADMIN];
  t.equal(await path({ ino: 0n, resultBytes: 0 }), 'EPERM', 'the capability is first');
});

t.test('GET_ALLOCATED_INOS', async (t) => {
  const x = new Fixture();
  const inos: number[] = [];
  for (let i = 0; i < 5; i++) inos.push(await x.make(ROOT, `f${i}`));
  const [first = 0, , third = 0] = inos;
  const get = (start: number, bytes: number, o: object = {}, openFlags = 0):
  Promise<number | string> => x.ask('GET_ALLOCATED_INOS', { startIno: BigInt(start),
    inosPtr: x.ptr, inosBytes: BigInt(bytes), ...o }, { openFlags });
  const got = (nr: number): number[] =>
    Array.from(new BigUint64Array(x.buffer.buffer, 0, nr), Number);
  t.equal(await get(first, 8192), 5);
  t.strictSame(got(5), inos);
  t.equal(await get(third, 23), 2, 'room for two');
  t.strictSame(got(2), inos.slice(2, 4));
  t.equal(await get(0, 8192), 1, 'not beyond the group');
  t.equal(await get(2 ** 40, 8), 0);
  t.equal(await get(0, 8, { startIno: U64_MAX }), 0);
  t.equal(await get(first, 8, { inosBytes: U64_MAX }), 5, 'more room than there is memory');
  t.equal(await get(first, 8, { inosPtr: 8n }), 'EFAULT');
  t.equal(await get(first, 7), 'EINVAL');
  t.equal(await get(first, 8, { inosPtr: x.ptr + 1n }), 'EINVAL');
  x.caps = [CAP_DAC_READ_SEARCH];
  t.equal(await get(first, 7), 'EPERM');
  t.equal(await get(first, 7, {}, O.O_WRONLY), 'EBADF');
});

t.test('LISTXATTR_HIDDEN', async (t) => {
  const x = new Fixture();
  const ino = await x.make(ROOT, 'f', 0o640);
  const names = Array.from({ length: 40 }, (_, i) => `scoutfs.hide.${'n'.repeat(i)}.${i}`);
  for (const name of [...names, 'user.shown', 'scoutfs.srch.shown']) await x.setXattr(ino, name);
  const arg = { bufPtr: x.ptr, bufBytes: 300, idPos: 0n, hashPos: 0 };
  const found: string[] = [];
  for (let at = arg, nr = 1; nr > 0;) {
    const out = newOut();
    nr = Number(await x.ask('LISTXATTR_HIDDEN', at, { ino, out }));
    found.push(...Buffer.from(x.buffer.subarray(0, nr)).toString().split('\0').slice(0, -1));
    if (nr > 0) at = { ...at, ...IOCTLS.LISTXATTR_HIDDEN.arg.decode(out.data) };
    t.equal(at.bufPtr, x.ptr, 'the pointer comes back as it was');
  }
  t.strictSame(found.sort(), names.sort(), 'each once, in several calls');
  t.equal(await x.ask('LISTXATTR_HIDDEN', { ...arg, bufBytes: 10 }, { ino }), 0, 'none fits');
  t.equal(await x.ask('LISTXATTR_HIDDEN', { ...arg, bufPtr: 8n }, { ino }), 'EFAULT');
  t.equal(await x.ask('LISTXATTR_HIDDEN', { ...arg, idPos: U64_MAX, hashPos: 2 ** 32 - 1 },
    { ino }), 0);
  x.caps = [];
  const as = (uid: number): Promise<number | string> =>
    x.ask('LISTXATTR_HIDDEN', { ...arg, bufBytes: 10 }, { ino, uid });
  t.equal(await as(x.m.caller.uid), 0, 'the owner');
  t.equal(await as(77), 0, 'of the group');
  await x.m.run((op) => {
    x.m.fs.setxattr(op, x.m.caller, ino, nameOf('system.posix_acl_access'), Buffer.from(
      // owner rw, user 77 none, group r, mask r, others r
      '020000000100060000000000020000004d00000004000400ffffffff10000400ffffffff20000400ffffffff'
        .replace('0100060000000000', '01000600ffffffff'), 'hex'), 0, false);
  });
  t.equal(await as(77), 'EACCES', 'a named user entry decides');
  t.equal(await as(78), 0);
});

t.test('quota rules', async (t) => {
  const x = new Fixture();
  const encoded = (text: string): object => {
    const r = ruleOf(text);
    return { ...r, nameSource: [...r.nameSource], nameFlags: [...r.nameFlags] };
  };
  const rules = Array.from({ length: 1100 }, (_, i) => `${i % 256} ${i},L,- 2,U,- 3,G,- I 10 C`);
  const added = new Set<number | string>();
  for (const r of rules) added.add(await x.ask('ADD_QUOTA_RULE', encoded(r)));
  t.strictSame([...added], [0]);
  t.equal(await x.ask('ADD_QUOTA_RULE', encoded(rules[7] ?? '')), 'EEXIST');

  const list = async (rulesNr: bigint): Promise<string[]> => {
    const found: string[] = [];
    const room = new Uint8Array(2000 * QuotaRule.size);
    for (let iterator = [0n, 0n]; ;) {
      const out = newOut();
      const nr = await x.ask('GET_QUOTA_RULES',
        { iterator, rulesPtr: koffi.address(room), rulesNr }, { out });
      if (typeof nr === 'string') return [nr];
      t.equal(out.data.length, 16, 'only the iterator goes back');
      if (nr === 0) return found.sort();
      found.push(...QuotaRule.decodeAll(room, nr).map((r) => `${r.nameVal[0]}`));
      const v = new DataView(out.data.buffer, out.data.byteOffset);
      iterator = [v.getBigUint64(0, true), v.getBigUint64(8, true)];
    }
  };
  const numbers = rules.map((_, i) => `${i}`).sort();
  t.strictSame(await list(700n), numbers, 'in several calls');
  t.strictSame(await list(U64_MAX), numbers, 'in one, of two batches');
  t.equal(await x.ask('DEL_QUOTA_RULE', encoded(rules[7] ?? '')), 0);
  t.equal(await x.ask('DEL_QUOTA_RULE', encoded(rules[7] ?? '')), 'ENOENT');
  t.strictSame(await list(2000n), numbers.filter((n) => n !== '7'));

  const bad = { ...encoded('1 1,L,- 2,U,- 3,G,- I 10 C') };
  t.equal(await x.ask('ADD_QUOTA_RULE', { ...bad, op: 2 }), 'EINVAL');
  t.equal(await x.ask('ADD_QUOTA_RULE', { ...bad, nameSource: [4, 2, 3] }), 'EINVAL');
  t.equal(await x.ask('ADD_QUOTA_RULE', { ...bad, nameFlags: [1, 0, 0] }), 'EINVAL');
  t.equal(await x.ask('ADD_QUOTA_RULE', { ...bad, ruleFlags: 2 }), 'EINVAL');
  t.equal(await x.ask('ADD_QUOTA_RULE', { ...bad, nameFlags: [0, 2, 0] }), 'EINVAL');
  t.equal(await x.ask('ADD_QUOTA_RULE', { ...bad, nameSource: [2, 2, 3], nameFlags: [1, 1, 0] }),
    'EINVAL', 'selected twice, with different values');
  x.caps = [];
  for (const name of ['ADD_QUOTA_RULE', 'DEL_QUOTA_RULE', 'GET_QUOTA_RULES'] as const) {
    t.equal(await x.ask(name, {}), 'EPERM', name);
  }
  const old = new Fixture({ formatVersion: 1 });
  t.equal(await old.ask('ADD_QUOTA_RULE', { ...bad, op: 2 }), 'EOPNOTSUPP');
  t.equal(await old.ask('GET_QUOTA_RULES', { rulesNr: 1n }), 'EOPNOTSUPP');
  t.equal(await old.ask('GET_QUOTA_RULES', { rulesNr: 0n }), 0, 'nothing was asked for');
});

t.test('a rule takes effect at once', async (t) => {
  const x = new Fixture();
  x.m.totals.set('5.6.7', { total: 10n, count: 2n });
  const create = (name: string): Promise<string> =>
    x.make(ROOT, name).then(() => 'ok', (e: unknown) => asScoutfsError(e).errno);
  t.equal(await create('before'), 'ok');
  const rule = { nameVal: [5n, 6n, 7n], limit: 10n, prio: 1 };
  t.equal(await x.ask('ADD_QUOTA_RULE', rule), 0);
  t.equal(await create('refused'), 'EDQUOT');
  t.equal(await x.ask('DEL_QUOTA_RULE', rule), 0);
  t.equal(await create('after'), 'ok');
});
