/** What the batch calls must do, written with the single calls of the library. */
import * as fs from 'node:fs';
import type {
  ArchiveFile, Described, Expected, Filesystem, InodeDescription, RecordRequest, StageRequest,
} from '../../host/index.js';
import { asScoutfsError, errnoError } from '../../host/observe/errors.js';

const NS_PER_SEC = 1_000_000_000n;

export async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
  const found: T[] = [];
  for await (const item of items) found.push(item);
  return found;
}

/** The visible xattrs first, as `describeSingly` lists them. */
export function visibleFirst(d: Described): Described {
  if (d.inode === null) return d;
  const xattrs = [...d.inode.xattrs].sort((x, y) => Number(x.hidden) - Number(y.hidden));
  return { ...d, inode: { ...d.inode, xattrs } };
}

/** @throws ENOENT */
async function open(mount: Filesystem, ino: bigint, mode: 'scan' | 'manage'): Promise<ArchiveFile> {
  if ((await all(mount.referringEntries(ino))).length === 0) throw errnoError('ENOENT');
  return mount.openFile(ino, mode);
}

/** Describes a regular file or a directory. */
export async function describeSingly(mount: Filesystem, ino: bigint, dataBytesMax = 0):
Promise<Described> {
  try {
    await using file = await open(mount, ino, 'scan');
    return { ino, errno: null, inode: await description(mount, file, dataBytesMax) };
  } catch (e) {
    return { ino, errno: asScoutfsError(e).errno, inode: null };
  }
}

async function preallocBlocks(file: ArchiveFile, size: bigint): Promise<bigint | null> {
  const extents = await all(file.extents());
  const unwritten = extents.filter((e) => e.unwritten && !e.unknown);
  return extents.length > 16 || unwritten.some((e) => e.offset < size) ? null
    : unwritten.reduce((sum, e) => sum + e.length / 4096n, 0n);
}

async function description(mount: Filesystem, file: ArchiveFile, dataBytesMax: number):
Promise<InodeDescription> {
  const [st, a] = [await file.inode(), await file.attributes()];
  const xattrs: InodeDescription['xattrs'] = [];
  for (const hidden of [false, true]) {
    for (const name of hidden ? await all(file.hiddenXattrs()) : await file.listXattrs()) {
      xattrs.push({ name, value: await file.getXattr(name) ?? Buffer.from('missing'), hidden });
    }
  }
  const hasData = dataBytesMax > 0 && st.isFile() && st.size <= dataBytesMax
    && a.offlineBlocks === 0n;
  return {
    ino: st.ino, mode: Number(st.mode), uid: Number(st.uid), gid: Number(st.gid),
    nlink: Number(st.nlink), rdev: st.rdev, size: st.size, atimeNs: st.atimeNs, mtimeNs: st.mtimeNs,
    ctimeNs: st.ctimeNs, crtimeNs: a.crtime.sec * NS_PER_SEC + BigInt(a.crtime.nsec),
    metaSeq: a.metaSeq, dataSeq: a.dataSeq, dataVersion: a.dataVersion,
    onlineBlocks: a.onlineBlocks, offlineBlocks: a.offlineBlocks,
    preallocBlocks: st.isFile() ? await preallocBlocks(file, st.size) : 0n,
    retention: a.retention ?? false, projectId: a.projectId ?? 0n, xattrs,
    links: (await all(mount.referringEntries(st.ino)))
      .map(({ dirIno, dirPos, name }) => ({ dirIno, dirPos, name })),
    target: null, data: hasData ? fs.readFileSync(file.fd) : null,
  };
}

/** @returns the status */
async function change(mount: Filesystem, expected: Expected,
  work: (file: ArchiveFile) => Promise<void>): Promise<string | null> {
  try {
    await using file = await open(mount, expected.ino, 'manage');
    const now = { ...await file.stat(), ctimeNs: (await file.inode()).ctimeNs };
    for (const field of ['dataVersion', 'dataSeq', 'metaSeq', 'ctimeNs'] as const) {
      if ((expected[field] ?? now[field]) !== now[field]) return 'ESTALE';
    }
    await work(file);
    return null;
  } catch (e) {
    return asScoutfsError(e).errno;
  }
}

export function recordSingly(mount: Filesystem, r: RecordRequest): Promise<string | null> {
  const { set = [], remove = [] } = r;
  return change(mount, r, async (file) => {
    for (const { name, create } of set) {
      if (create === true && await file.getXattr(name) !== null) throw errnoError('EEXIST');
    }
    for (const { name, value } of set) await file.setXattr(name, value);
    for (const name of remove) await file.removeXattr(name);
  });
}

export function releaseSingly(mount: Filesystem, r: Expected): Promise<string | null> {
  return change(mount, r, (file) => file.release({ dataVersion: r.dataVersion }));
}

export function stageSingly(mount: Filesystem, r: StageRequest): Promise<string | null> {
  return change(mount, r, async (file) => {
    for (const { offset, length, unknown: offline } of await all(file.extents())) {
      const piece = r.data.subarray(Number(offset), Number(offset + length));
      if (offline) await file.stagePiece(piece, { dataVersion: r.dataVersion, offset });
    }
  });
}
