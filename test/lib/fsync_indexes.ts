/**
 * The oracle for what an fsync makes visible in the indexes.
 *
 * After the fsync of a file, searches, totals and the xattr index show its tagged xattrs on every
 * mount, and WALK_INODES lists its change on the same mount. A probe changes and queries only one
 * index, because a commit for another index would hide a missing one.
 */
import { ROOT_INO } from '../../host/core/constants.js';
import type { IoctlName } from '../../host/fs/ioctl/table.js';
import {
  IOCTLS, WALK_DATA_SEQ, WALK_META_SEQ, WALK_META_UNSTABLE, XattrTotal,
} from '../../host/fs/ioctl/table.js';
import { SimArchive } from './simarchive.js';
import type { SimMount } from './simmount.js';

export const TAGS = ['srch', 'totl', 'indx'] as const;
/** Other mounts' open transactions hold back all but `unstable`. */
const WALKS = { meta_seq: WALK_META_SEQ, data_seq: WALK_DATA_SEQ, unstable: WALK_META_UNSTABLE };
export type Index = (typeof TAGS)[number] | keyof typeof WALKS;

/** The first number in the names of totals and index positions; no workload uses it. */
const MAJOR = 200;

/**
 * Changes a new file that no other caller changes, and queries the index after each fsync.
 * @returns the violations
 */
export async function probeIndex(index: Index, m: SimMount, ino: number, reader = m):
Promise<string[]> {
  const { kernel: k } = m;
  const wrong: string[] = [];
  const expect = (what: string, got: string | null, want: string | null): void => {
    if (got === want) return;
    wrong.push(`${index} index after ${what} and fsync of inode ${ino}: ${got} instead of ${want}`);
  };
  await k.fsync(ino);
  if (index === 'srch' || index === 'totl' || index === 'indx') {
    const name = `scoutfs.${index}.probe.${MAJOR}.${ino}${index === 'totl' ? '.0' : ''}`;
    for (const value of index === 'totl' ? ['5', '7', null] : ['', null]) {
      await (value === null ? k.removexattr(ino, name) : k.setxattr(ino, name, Buffer.from(value)));
      await k.fsync(ino);
      expect(value === null ? 'removexattr' : 'setxattr',
        await tagged(index, reader, name, BigInt(ino)), value === '' ? 'listed' : value);
    }
    return wrong;
  }
  for (const dataOnly of [false, true]) {
    await k.write(ino, 0, Buffer.from('probe'));
    const { metaSeq } = await new SimArchive(m).stat(ino);
    await k.fsync(ino, dataOnly);
    expect('write', listed(await first(m, 'WALK_INODES', (entriesPtr) => ({
      index: WALKS[index], firstMajor: metaSeq, lastMajor: metaSeq, firstIno: BigInt(ino),
      lastIno: BigInt(ino), entriesPtr, nrEntries: 1,
    }))), 'listed');
  }
  return wrong;
}

function listed(entry: Uint8Array | null): string | null {
  return entry === null ? null : 'listed';
}

/** @returns the total, or `listed`; null if the index does not have the xattr */
async function tagged(tag: (typeof TAGS)[number], m: SimMount, name: string, ino: bigint):
Promise<string | null> {
  if (tag === 'srch') {
    return listed(await m.process.callers.lend(Buffer.from(name), (namePtr) =>
      first(m, 'SEARCH_XATTRS', (inodesPtr) => ({
        nextIno: ino, lastIno: ino, namePtr, nameBytes: name.length, inodesPtr, nrInodes: 1n,
      }))));
  }
  // These two may use a super block that is 5 s old. Waiting would let a timer commit.
  await m.client.weak.sampled(true);
  if (tag === 'indx') {
    return listed(await first(m, 'READ_XATTR_INDEX', (entriesPtr) => ({
      firstMajor: MAJOR, lastMajor: MAJOR, firstMinor: ino, lastMinor: ino, firstIno: ino,
      lastIno: ino, entriesPtr, entriesNr: 1n,
    })));
  }
  const entry = await first(m, 'READ_XATTR_TOTALS', (totalsPtr) =>
    ({ posName: [BigInt(MAJOR), ino, 0n], totalsPtr, totalsBytes: BigInt(XattrTotal.size) }));
  const found = entry === null ? null : XattrTotal.decode(entry);
  return found?.name[1] === ino ? String(found.total) : null;
}

/** The first entry that an ioctl returns, or null. */
function first(m: SimMount, name: IoctlName, fields: (entryPtr: bigint) => object):
Promise<Uint8Array | null> {
  const { cmd, arg } = IOCTLS[name];
  const { callers } = m.process;
  const entry = new Uint8Array(XattrTotal.size);
  return callers.lend(entry, async (entryPtr) => {
    const input = arg.encode(fields(entryPtr));
    const { result } = await callers.lend(input, (argPtr) =>
      m.kernel.ioctl(ROOT_INO, cmd, input, arg.size, 0, argPtr));
    return result === 0 ? null : entry;
  });
}
