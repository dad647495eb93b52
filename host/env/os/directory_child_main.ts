/**
 * The child process that makes the system calls of one directory target (directory_child.ts).
 *
 * Invariant: it ends with its parent, but ignores the signals of a shutdown, during which the
 * parent still writes to its targets.
 */
import * as fs from 'node:fs';
import type { OpenDirectory, OpenFile } from './directory_io.js';
import { localDirectoryIo } from './directory_io.js';
import type { CachedUpload } from './rclone_cache.js';

type Opened = OpenFile | OpenDirectory | CachedUpload;

const io = localDirectoryIo({ files: fs.promises, watchDirectory: () => Promise.resolve(null) });
const handles = new Map<number, Opened>();
let lastHandle = 0;

function register(opened: Opened): number {
  handles.set(++lastHandle, opened);
  return lastHandle;
}

function find(handle: number): Opened {
  const opened = handles.get(handle);
  if (opened === undefined) throw new Error('the file is closed');
  return opened;
}

const fileOf = (handle: number): OpenFile => find(handle) as OpenFile;

const CALLS = {
  open: (path: string, flags: string, mode?: number) => io.open(path, flags, mode).then(register),
  opendir: (path: string) => io.opendir(path).then(register),
  stat: (path: string) => io.stat(path),
  mkdir: (path: string, mode: number) => io.mkdir(path, mode),
  rename: (from: string, to: string) => io.rename(from, to),
  unlink: (path: string) => io.unlink(path),
  isOnNetwork: (path: string) => io.isOnNetwork(path),
  cacheStateOf: (dir: string, name: string) => io.cacheStateOf(dir, name),
  writeCacheOf: (dir: string) => io.writeCacheOf(dir),
  cachedUpload: (handle: number, dir: string) =>
    fileOf(handle).cachedUpload(dir).then((upload) => upload && register(upload)),
  poll: (handle: number) => (find(handle) as CachedUpload).poll(),
  entries: (handle: number) => (find(handle) as OpenDirectory).entries(),
  size: (handle: number) => fileOf(handle).size(),
  write: (handle: number, bytes: Uint8Array) => fileOf(handle).write(bytes),
  sync: (handle: number) => fileOf(handle).sync(),
  dropCache: (handle: number) => fileOf(handle).dropCache(),
  read: async (handle: number, offset: number, length: number) => {
    const buffer = Buffer.allocUnsafe(length);
    return buffer.subarray(0, await fileOf(handle).read(buffer, offset));
  },
  close: async (handle: number) => {
    const opened = handles.get(handle);
    handles.delete(handle);
    await opened?.close();
  },
};

export type Calls = typeof CALLS;

export interface CallRequest {
  id: number;
  name: keyof Calls;
  args: unknown[];
}

export interface CallReply {
  id: number;
  result?: unknown;
  error?: { message: string; code: string | undefined };
}

async function serve({ id, name, args }: CallRequest): Promise<CallReply> {
  const call = CALLS[name] as (...args: unknown[]) => Promise<unknown>;
  try {
    return { id, result: await call(...args) };
  } catch (e) {
    const { message, code } = e as NodeJS.ErrnoException;
    return { id, error: { message, code } };
  }
}

/** `process.exit` would wait for the blocked threads. */
function end(): void {
  process.kill(process.pid, 'SIGKILL');
}

for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(signal, () => undefined);
process.on('disconnect', end).on('error', end);
if (!process.connected) end();

process.on('message', (request: CallRequest) => {
  void serve(request).then((reply) => process.send?.(reply));
});
