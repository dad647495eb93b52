/**
 * The Unix sockets on which archive agents accept the requests of local users:
 * `<run directory>/.agents/<mount>.<random>`. A mount can have several agents, and an agent on
 * upstream's module has no daemon that could keep a record for it.
 *
 * Invariants
 *   - a peer's identity is what the kernel recorded at connect(2) or listen(2); see unix(7)
 *   - a socket gets its name only once it listens, so one that refuses connections is stale
 */
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import * as fs from 'node:fs';
import * as net from 'node:net';
import { join } from 'node:path';
import { ERRNO, asScoutfsError, errnoError, errnoName } from '../../observe/errors.js';
import { lazyBindings } from '../ffi.js';
import { linkSafe, namesSafe, pidPath, readSafe, statusField } from './proc.js';
import { makePublicDir, runRoot } from './rundir.js';
import { removeFile } from './whole_file.js';

const SOL_SOCKET = 1;
const SO_PEERCRED = 17;
const SO_PEERGROUPS = 59;
const UCRED_WORDS = 3;
const GROUPS_FIRST = 64;

/** Effective ids. */
export interface Peer {
  uid: number;
  gid: number;
  /** All groups, including `gid`. */
  groups: readonly number[];
}

export interface LocalConnection {
  readonly peer: Peer;
  /** The peer may have a subordinate uid (subuid(5)), or is root only of another namespace. */
  readonly isRootless?: boolean;
  /** Ends or throws once either side has closed. */
  readonly chunks: AsyncIterator<Uint8Array, unknown>;
  /** Resolves when the kernel has the bytes. @throws once either side has closed */
  write(bytes: Uint8Array): Promise<void>;
  close(): void;
}

const bindings = lazyBindings((ffi) => ({ ffi,
  getsockopt: ffi.func('int getsockopt(int fd, int level, int name, void *val, void *len)') }));

function readOption(fd: number, name: number, words: number): number[] {
  const calls = bindings();
  if (calls === null) throw errnoError('ENOSYS', 'getsockopt needs the module koffi');

  const value = new Uint32Array(words);
  const length = Uint32Array.of(value.byteLength);
  const hasFailed = calls.getsockopt(fd, SOL_SOCKET, name, value, length) !== 0;
  const errno = hasFailed ? calls.ffi.errno() : 0;

  const needed = (length[0] ?? 0) / value.BYTES_PER_ELEMENT;
  if (errno === 0) return [...value.subarray(0, needed)];
  if (errno === ERRNO.ERANGE && needed > words) return readOption(fd, name, needed);
  throw errnoError(errnoName(errno), `cannot read the peer's credentials: ${errnoName(errno)}`);
}

/**
 * Whether a process is in a user namespace that does not map root, as is every namespace that a
 * user can create. Uid 0 must be in our own namespace, because it may act on every user's files.
 * A process that has exited or changed its uid counts too, because it cannot be checked.
 */
function isRootless(pid: number, uid: number): boolean {
  // An agent in a container does not see the processes outside it.
  if (pid === 0 || linkSafe(pidPath('self')) !== String(process.pid)) return false;

  let fd: number;
  try {
    // Both files are then of one process, even if its pid is reused.
    fd = fs.openSync(pidPath(pid), fs.constants.O_DIRECTORY);
  } catch {
    return true;
  }

  const read = (name: string): string => readSafe(`/proc/self/fd/${fd}/${name}`);
  const map = read('uid_map');
  const effectiveUid = statusField(read('status'), 'Uid').split('\t')[1];
  // Empty without ptrace access to the process.
  const namespace = linkSafe(`/proc/self/fd/${fd}/ns/user`);
  fs.closeSync(fd);
  if (effectiveUid !== String(uid)) return true;

  const hasOtherMap = map !== readSafe('/proc/self/uid_map');
  if (uid === 0) {
    const hasOtherNamespace = namespace !== '' && namespace !== linkSafe('/proc/self/ns/user');
    return hasOtherMap || hasOtherNamespace;
  }

  // For another namespace, the second column has the reader's uids; see user_namespaces(7).
  const mapsRoot = /^ *\d+ +0 /m.test(map);
  return hasOtherMap && !mapsRoot;
}

/** Closes the socket on failure. */
function connectionOf(socket: net.Socket): LocalConnection {
  // The next read or write reports it.
  socket.on('error', () => undefined);
  try {
    const { fd } = (socket as unknown as { _handle: { fd: number } })._handle;
    const [pid = 0, uid = -1, gid = -1] = readOption(fd, SO_PEERCRED, UCRED_WORDS);
    const supplementary = readOption(fd, SO_PEERGROUPS, GROUPS_FIRST);
    const groups = [...new Set([gid, ...supplementary])];

    return {
      peer: { uid, gid, groups },
      isRootless: isRootless(pid, uid),
      close: () => { socket.destroy(); },
      chunks: (socket as AsyncIterable<Uint8Array>)[Symbol.asyncIterator](),
      write: (bytes) => new Promise((resolve, reject) => {
        socket.write(bytes, (e) => {
          if (e) reject(e);
          else resolve();
        });
      }),
    };
  } catch (e) {
    socket.destroy();
    throw e;
  }
}

const socketDir = (): string => join(runRoot(), '.agents');

/** A socket address has at most 107 bytes, and the run directory can be longer. */
async function withAddress<T>(name: string, use: (address: string) => Promise<T>): Promise<T> {
  const fd = fs.openSync(socketDir(), fs.constants.O_DIRECTORY);
  return await use(`/proc/self/fd/${fd}/${name}`).finally(() => { fs.closeSync(fd); });
}

/** @returns null if nothing listens there */
function connect(name: string): Promise<net.Socket | null> {
  return withAddress(name, async (address) => {
    const socket = net.connect(address);
    try {
      await once(socket, 'connect');
      return socket;
    } catch (e) {
      if (['ECONNREFUSED', 'ENOENT'].includes(asScoutfsError(e).errno)) return null;
      throw e;
    }
  });
}

/** @returns null if the mount has no agent @throws EAGAIN while its backlog is full */
export async function connectToAgent(ident: string): Promise<LocalConnection | null> {
  const names = namesSafe(socketDir()).filter((name) => name.startsWith(`${ident}.`));
  for (const name of names) {
    const socket = await connect(name);
    if (socket !== null) return connectionOf(socket);
  }
  return null;
}

function addPermissions(dir: string, bits: number): void {
  const { mode } = fs.statSync(dir);
  if ((mode & bits) !== bits) fs.chmodSync(dir, mode | bits);
}

async function prepareDirectory(): Promise<void> {
  makePublicDir(socketDir());
  const stats = fs.lstatSync(socketDir());
  const mayOthersWrite = stats.uid !== process.geteuid?.() || (stats.mode & 0o022) !== 0;
  if (!stats.isDirectory() || mayOthersWrite) {
    throw errnoError('EPERM', `${socketDir()} must be a directory that only root can write to`);
  }

  // They can have been created under a strict umask.
  addPermissions(runRoot(), 0o011);
  addPermissions(socketDir(), 0o055);

  const names = namesSafe(socketDir()).filter((name) => !name.startsWith('.'));
  for (const name of names) {
    const socket = await connect(name).catch(() => undefined);
    if (socket === null) removeFile(join(socketDir(), name));
    socket?.destroy();
  }
}

/** The socket does not keep the process alive. @returns a function that removes it */
export async function listenAsAgent(ident: string, accept: (connection: LocalConnection) => void,
  onError: (e: unknown) => void): Promise<() => void> {
  await prepareDirectory();

  const name = `${ident}.${randomBytes(8).toString('hex')}`;
  const server = net.createServer((socket) => {
    try {
      accept(connectionOf(socket));
    } catch (e) {
      onError(e);
    }
  }).unref();
  await withAddress(`.${name}`, (path) =>
    once(server.listen({ path, readableAll: true, writableAll: true }), 'listening'));
  server.on('error', onError);

  const path = join(socketDir(), name);
  fs.renameSync(join(socketDir(), `.${name}`), path);
  return () => {
    removeFile(path);
    server.close();
  };
}
