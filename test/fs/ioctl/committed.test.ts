/**
 * Ioctls that read committed state: the order of their checks, and results that span several
 * batches from a reader that returns only a few items at a time.
 */
import { constants as O } from 'node:fs';
import koffi from 'koffi';
import t from 'tap';
import type { Key } from '../../../host/core/format.js';
import { XattrTotlVal } from '../../../host/core/format.js';
import { fnv1a64 } from '../../../host/core/hash.js';
import type { IoctlDeps } from '../../../host/fs/ioctl.js';
import type { IoctlName } from '../../../host/fs/ioctl/table.js';
import {
  IOCTLS, WalkInodesEntry, XattrIndexEntry, XattrTotal,
} from '../../../host/fs/ioctl/table.js';
import { errnoError } from '../../../host/observe/errors.js';
import type { Op } from '../../../host/mount/op.js';
import type { AskOptions } from '../../lib/ioctls.js';
import { ask, ioctlsOf, newOut } from '../../lib/ioctls.js';

const U64_MAX = 2n ** 64n - 1n;
/** Records of one batch at most. */
const BATCH = 3;

/** Changed inodes: seq 10 has 100 to 104, seq 11 has 200 to 204, and so on. */
const ENTRIES = [10, 11, 12].flatMap((seq) =>
  Array.from({ length: 5 }, (_, i) => ({ major: BigInt(seq), ino: BigInt((seq - 9) * 100 + i) })));

class Fixture {
  caps = true;
  stable = 11;
  reads = 0;
  /** The read that fails, counted from 1. */
  failing = 0;
  readonly buffer = new Uint8Array(8192);
  readonly ptr = koffi.address(this.buffer);
  private readonly served;

  constructor(more: Partial<IoctlDeps> = {}) {
    this.served = ioctlsOf({
      capable: () => this.caps, stableSeq: () => Promise.resolve(this.stable), formatVersion: 2,
      committed: {
        scan: (_kind, { from, last }, max) => {
          this.reads += 1;
          if (this.reads === this.failing) return Promise.reject(errnoError('EIO'));
          return Promise.resolve(scanned(from, last, Math.min(max, BATCH)));
        },
        search: (first) => Promise.resolve(searched(first.hash, Number(first.ino))),
      },
      ...more,
    });
  }

  ask(name: IoctlName, arg: object, o: AskOptions = {}, out = newOut()): Promise<number | string> {
    const encoded = (IOCTLS[name].arg as { encode(values: object): Uint8Array }).encode(arg);
    this.buffer.fill(0xee);
    return ask(this.served, name, { input: encoded, arg: koffi.address(encoded), ...o }, out);
  }

  /** The first `nr` numbers at `offset` of records of `size` bytes. */
  numbers(nr: number, size: number, offset: number): number[] {
    const v = new DataView(this.buffer.buffer);
    return Array.from({ length: nr }, (_, i) => Number(v.getBigUint64(i * size + offset, true)));
  }
}

function scanned(from: Key, last: Key, max: number):
{ nr: number; records: Uint8Array; next: Key | null } {
  const at = (k: Key): bigint => k.second << 64n | k.third;
  const all = ENTRIES.filter((e) => {
    const pos = e.major << 64n | e.ino;
    return pos >= at(from) && pos <= at(last);
  });
  const found = all.slice(0, max);
  const next = all[max];
  return {
    nr: found.length, records: WalkInodesEntry.encodeAll(found),
    next: next === undefined ? null : { ...from, second: next.major, third: next.ino },
  };
}

/** Inodes 1 to 7 have the name, a pass finds two of them. */
function searched(hash: bigint, from: number): {
  nr: number; inos: Uint8Array; next: { hash: bigint; ino: bigint; id: bigint } | null } {
  const inos = [1, 2, 3, 4, 5, 6, 7].filter((ino) => ino >= from && hash === fnv1a64(NAME));
  const found = BigUint64Array.from(inos.slice(0, 2), BigInt);
  const next = inos[2];
  return {
    nr: found.length, inos: new Uint8Array(found.buffer),
    next: next === undefined ? null : { hash, ino: BigInt(next), id: 0n },
  };
}
const NAME = Buffer.from('scoutfs.srch.name');

t.test('WALK_INODES', async (t) => {
  const x = new Fixture();
  const arg = {
    firstMajor: 0n, lastMajor: U64_MAX, lastIno: U64_MAX, entriesPtr: x.ptr, nrEntries: 100, index: 0,
  };
  const walk = async (o: object): Promise<(number | string)[]> => {
    const nr = await x.ask('WALK_INODES', { ...arg, ...o });
    return typeof nr === 'string' ? [nr] : x.numbers(nr, 24, 8);
  };
  const stable = [100, 101, 102, 103, 104, 200, 201, 202, 203, 204];
  t.strictSame(await walk({}), stable, 'in batches, up to what is stable');
  t.strictSame(await walk({ index: 1 }), stable);
  t.strictSame(await walk({ nrEntries: 7 }), stable.slice(0, 7));
  t.ok(x.buffer.subarray(7 * 24).every((b) => b === 0xee), 'not a byte more');
  t.strictSame(await walk({ nrEntries: 2 ** 32 - 1 }), stable, 'room for more than there can be');
  t.strictSame(await walk({ firstMajor: 10n, firstIno: 103n, lastMajor: 11n, lastIno: 201n }),
    [103, 104, 200, 201]);
  t.strictSame(await walk({ firstMajor: 12n }), [], 'what is not stable yet');
  x.stable = 12;
  t.equal((await walk({ firstMajor: 12n })).length, 5, 'and later is');
  x.reads = 0;
  t.strictSame(await walk({ nrEntries: 0 }), []);
  t.strictSame(await walk({ firstMajor: 5n, lastMajor: 4n }), []);
  t.strictSame(await walk({ firstMajor: 5n, firstMinor: 2, lastMajor: 5n, lastMinor: 1 }), []);
  t.strictSame(await walk({ index: 2, nrEntries: 0 }), ['EINVAL'], 'the index is first');
  t.equal(x.reads, 0, 'nothing was read for these');
  x.caps = false;
  x.failing = 2;
  t.strictSame(await walk({}), [100, 101, 102], 'partial results before an error; unprivileged');
  x.failing = x.reads + 1;
  t.strictSame(await walk({}), ['EIO']);
  t.strictSame(await walk({ entriesPtr: 8n }), ['EFAULT']);
});

t.test('SEARCH_XATTRS', async (t) => {
  const x = new Fixture();
  const search = async (o: object, more: AskOptions = {}, name: Uint8Array = NAME):
  Promise<unknown[]> => {
    const arg = IOCTLS.SEARCH_XATTRS.arg.encode({
      nextIno: 0n, lastIno: U64_MAX, namePtr: koffi.address(name), nameBytes: name.length,
      inodesPtr: x.ptr, outputFlags: 77n, nrInodes: 100n, ...o,
    });
    const nr = await x.ask('SEARCH_XATTRS', {}, { input: arg, arg: koffi.address(arg), ...more });
    if (typeof nr === 'string') return [nr];
    const { outputFlags } = IOCTLS.SEARCH_XATTRS.arg.decode(arg);
    return [...x.numbers(nr, 8, 0), `flags ${outputFlags}`];
  };
  t.strictSame(await search({}), [1, 2, 3, 4, 5, 6, 7, 'flags 1']);
  t.strictSame(await search({ nrInodes: 7n }), [1, 2, 3, 4, 5, 6, 7, 'flags 1'], 'fits exactly');
  t.strictSame(await search({ nrInodes: 3n }), [1, 2, 3, 'flags 0']);
  t.strictSame(await search({ nrInodes: U64_MAX, nextIno: 6n }), [6, 7, 'flags 1']);
  t.strictSame(await search({}, {}, Buffer.from('scoutfs.srch.other')), ['flags 1']);
  t.strictSame(await search({ inodesPtr: 8n }), ['EFAULT']);
  t.strictSame(await search({ namePtr: 8n }), ['EFAULT']);
  t.strictSame(await search({}, {}, Buffer.from('scoutfs.hide.name')), ['EINVAL'], 'no srch tag');
  t.strictSame(await search({ nrInodes: 0n, namePtr: 8n }), ['flags 77'], 'before the name');
  t.strictSame(await search({ nextIno: 2n, lastIno: 1n, namePtr: 8n }), ['flags 77']);
  t.strictSame(await search({ nameBytes: 256, nrInodes: 0n }), ['EINVAL']);
  x.caps = false;
  t.strictSame(await search({ nameBytes: 256 }), ['EPERM']);
  t.strictSame(await search({}, { openFlags: O.O_WRONLY }), ['EBADF']);
});

t.test('READ_XATTR_TOTALS and READ_XATTR_INDEX', async (t) => {
  const x = new Fixture();
  const totals = (o: object, more: AskOptions = {}): Promise<number | string> => x.ask(
    'READ_XATTR_TOTALS', { totalsPtr: x.ptr, totalsBytes: BigInt(XattrTotal.size), ...o }, more);
  t.equal(await totals({ totalsBytes: 39n }), 'EINVAL');
  t.equal(await totals({ totalsPtr: x.ptr + 4n }), 'EINVAL');
  t.equal(await totals({ posName: [0n, 10n, 0n] }), 1, 'room for one');
  x.caps = false;
  t.equal(await totals({ totalsBytes: 0n }), 'EPERM');
  t.equal(await totals({}, { openFlags: O.O_WRONLY }), 'EBADF');

  const index = (o: object): Promise<number | string> => x.ask('READ_XATTR_INDEX',
    { lastMajor: 255, entriesPtr: x.ptr, entriesNr: U64_MAX, ...o });
  t.equal(await index({ firstMajor: 255, lastMajor: 0 }), 'EPERM');
  x.caps = true;
  t.equal(await index({ firstMajor: 255, lastMajor: 0 }), 'EINVAL');
  t.equal(await index({ firstMajor: 255, firstIno: 1n }), 'EINVAL');
  t.equal(await index({ entriesNr: 0n, entriesPtr: 8n }), 0);
  t.equal(XattrIndexEntry.size, WalkInodesEntry.size);
  t.equal(await index({ lastMinor: U64_MAX }), ENTRIES.length, 'all, in batches');
  t.strictSame(x.numbers(ENTRIES.length, 24, 8), ENTRIES.map((e) => Number(e.ino)));
  t.equal(await new Fixture({ formatVersion: 1 }).ask('READ_XATTR_INDEX',
    { lastMajor: 255, entriesNr: 5n }), 0, 'volumes without an index');
});

t.test('INJECT_TOTL_DELTA', async (t) => {
  const added: unknown[] = [];
  const val = new DataView(new ArrayBuffer(16));
  const x = new Fixture({
    items: {
      val, delta: (lock: number, primary: number, { first, second, third }: Key) => {
        added.push([lock, primary, first, second, third, XattrTotlVal.read(val, 0)]);
      },
    } as unknown as IoctlDeps['items'],
  });
  const op = { lockTotl: () => 7, hold: () => undefined, unlockAll: () => undefined } as unknown as Op;
  const inject = (total: bigint, count: bigint): Promise<number | string> =>
    x.ask('INJECT_TOTL_DELTA', { name: [1n, 2n, U64_MAX], total, count }, { op });
  t.equal(await inject(-5n, 1n), 0);
  t.equal(await inject(0n, 0n), 0, 'adds no item');
  t.strictSame(added, [[7, 0, 1n, 2n, U64_MAX, { total: U64_MAX - 4n, count: 1n }]]);
  x.caps = false;
  t.equal(await inject(1n, 1n), 'EPERM');
});
