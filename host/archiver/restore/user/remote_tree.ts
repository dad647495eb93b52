/**
 * A destination (`../tree.ts`) whose system calls the user's process makes (`served_tree.ts`).
 *
 * Invariants
 *   - this process opens, creates and changes nothing in the destination
 *   - replies are validated, and they decide what is written, but never what the user may read
 */
import { errnoError } from '../../../observe/errors.js';
import type { Extent } from '../../volume/volume.js';
import type { TreeDirectory, TreeFile, TreeFileSystem } from '../tree.js';
import type { Call } from './calls.js';
import { expect } from './replies.js';
import type { ServedTree } from './served_tree.js';

/** A call must fit into one frame. */
const DATA_BYTES = 512 << 10;
const XATTR_NAME_BYTES = 255;
const VALUE_BYTES = 64 << 10;

const { bigint, boolean, number } = expect;
const INODE = expect.object({ dev: bigint, ino: bigint, mode: bigint, nlink: bigint, uid: bigint,
  gid: bigint, rdev: bigint, size: bigint, mtimeNs: bigint, ctimeNs: bigint });
const STAT = expect.object({ metaSeq: bigint, dataSeq: bigint, dataVersion: bigint,
  onlineBlocks: bigint, offlineBlocks: bigint,
  crtime: expect.object({ sec: bigint, nsec: number }) });
const EXTENTS = expect.list(expect.object<Extent>(
  { offset: number, length: number, state: expect.oneOf('online', 'offline', 'unwritten') }));
const NAMES = expect.list(expect.bytes(XATTR_NAME_BYTES));
const VALUE = expect.bytes(VALUE_BYTES);

type RemoteFile = TreeFile & { id: number };

const refuse = (): Promise<never> => Promise.reject(errnoError('EOPNOTSUPP', 'this needs root'));

function remoteFile(call: Call<ServedTree>, id: number, mode: TreeFile['mode']): RemoteFile {
  return {
    id: number(id), mode,
    close: () => call('close', id),
    [Symbol.asyncDispose]: () => call('close', id),
    inode: () => call('inode', id).then(INODE),
    stat: () => call('stat', id).then(STAT),
    // A new file keeps the project id of its directory, and with it that quota.
    attributes: () => Promise.resolve({}),
    setAttributes: refuse,
    punchOffline: refuse,
    chown: (uid, gid) => call('chown', id, uid, gid),
    chmod: (bits) => call('chmod', id, bits),
    setTimes: (atimeNs, mtimeNs) => call('setTimes', id, atimeNs, mtimeNs),
    truncate: (size) => call('truncate', id, size),
    sync: () => call('sync', id),
    readLink: () => call('readLink', id).then(VALUE),
    getXattr: (name) => call('getXattr', id, name).then(expect.orNull(VALUE)),
    setXattr: (name, value) => call('setXattr', id, name, value),
    removeXattr: (name) => call('removeXattr', id, name).then(boolean),
    listXattrs: () => call('listXattrs', id).then(NAMES),
    async *hiddenXattrs() { yield* await call('listRecords', id).then(NAMES); },
    reopen: async () => remoteFile(call, await call('reopen', id), 'r'),
    async listExtents() {
      for (const extents: Extent[] = []; ;) {
        const more = await call('listExtents', id, extents.length).then(EXTENTS);
        if (more.length === 0) return extents;
        extents.push(...more);
      }
    },
    async *read(from = 0, length = Infinity) {
      const end = Number(from) + Number(length);
      for (let at = Number(from); at < end;) {
        const count = Math.min(DATA_BYTES, end - at);
        const bytes = await call('read', id, at, count).then(expect.bytes(count));
        if (bytes.length === 0) return;
        at += bytes.length;
        yield bytes;
      }
    },
    async write(bytes, offset) {
      for (let at = 0; at < bytes.length; at += DATA_BYTES) {
        await call('write', id, bytes.subarray(at, at + DATA_BYTES), Number(offset) + at);
      }
    },
  };
}

function remoteDirectory(call: Call<ServedTree>, id: number, creatorUid: number): TreeDirectory {
  return {
    creatorUid, file: remoteFile(call, id, 'r'),
    [Symbol.asyncDispose]: () => call('close', id),
    openDirectory: async (name) =>
      remoteDirectory(call, await call('openDirectory', id, name), creatorUid),
    openEntry: async (name) => remoteFile(call, await call('openEntry', id, name), 'path'),
    makeDirectory: (name) => call('makeDirectory', id, name).then(boolean),
    makeNode: async (name, inode) => remoteFile(call,
      await call('makeNode', id, name, { ...inode, links: [], xattrs: [] }), 'path'),
    async makeFile(name, fill) {
      const file = remoteFile(call, await call('beginFile', id, name), 'r+');
      await fill(file).catch(async (e: unknown) => {
        await call('finishFile', file.id, false).catch(() => undefined);
        throw e;
      });
      await call('finishFile', file.id, true);
      return file;
    },
    link: (file, name) => call('link', id, (file as RemoteFile).id, name),
    rename: (from, into, to) => call('rename', id, from, (into.file as RemoteFile).id, to),
    unlink: (name) => call('unlink', id, name),
    removeDirectory: refuse,
    syncAll: () => call('syncAll', id),
  };
}

export function remoteFileSystem(call: Call<ServedTree>, uid: number): TreeFileSystem {
  return {
    open: async (path) => remoteDirectory(call, await call('open', path), uid),
    isDirectory: (path) => call('isDirectory', path).then(boolean),
    mkdir: (path) => call('mkdir', path),
  };
}
