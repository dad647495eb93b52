/**
 * A second FUSE connection whose only purpose is to make sync(2) wait for this process.
 *
 * The kernel does not pass sync(2) to a mount of type `fuse`. It does wait for every other file
 * system of the host, so an empty, detached one can stand in:
 *
 *   Linux 6.18 and later   a `fuseblk` mount of an empty loop device, which receives SYNCFS
 *   earlier                a file whose inode is kept dirty, so that writeback sends SETATTR.
 *                          A helper process holds it (`sync_helper.ts`)
 *
 * Invariants
 *   - the mount, its loop device and the helper end with this process, however it exits
 *   - no thread of this process sends a request on the connection, so it can always be killed
 *   - if this process is stopped, the kernel or the helper aborts the connection after a timeout
 *
 * Decision: docs/decisions/0028-sync-through-a-second-connection.md.
 */
import { spawn } from 'node:child_process';
import * as fs from 'node:fs';
import type { Socket } from 'node:net';
import { fileURLToPath } from 'node:url';
import { ERRNO, errnoError } from '../../observe/errors.js';
import { lazyBindings } from '../ffi.js';
import { programUrl } from '../paths.js';
import { mountDetached } from '../os/detached_mount.js';
import { isLinuxAtLeast } from './device.js';
import { attachEmptyLoop } from './loop_device.js';
import { FUSE_DEVICE_PATH } from './mount.js';
import { pipeMaker, readInLoop } from '../os/pipe_handle.js';
import { HEARTBEAT, REDIRTY } from './sync_helper.js';

const NAME = 'scoutfs-sync';
const OP = { LOOKUP: 1, FORGET: 2, GETATTR: 3, SETATTR: 4, OPEN: 14, INIT: 26, SYNCFS: 50 };
/** Offsets in requests and replies, headers included. */
const IN = { opcode: 4, unique: 8, nodeid: 16 } as const;
const OUT = { error: 4, unique: 8, body: 16 } as const;
/** Sizes and field offsets of fuse_init_out, fuse_attr_out and fuse_entry_out. */
const INIT = { bytes: 64, major: 0, minor: 4, flags: 12, timeGran: 24, flags2: 32, timeout: 40 };
const ATTR = { bytes: 104, valid: 0, ino: 16, mode: 76, nlink: 80 };
const ENTRY = { bytes: 128, nodeid: 0, attrValid: 24, attr: 40 };
const [ROOT_ID, FILE_ID] = [1, 2];
const OPEN_BYTES = 16;
const WRITEBACK_CACHE = 1 << 16;
const INIT_EXT = 1 << 30;
const REQUEST_TIMEOUT = 1 << (42 - 32);
/** The smallest buffer that the kernel accepts. */
const REQUEST_BYTES = 8192;
const FOREVER_SEC = 1e9;
const MFD_CLOEXEC = 1;
/** Without allow_other, tools that stat this process's descriptors send no request. */
const NOBODY = '65534';
const HEARTBEATS_PER_TIMEOUT = 8;
/** A helper that takes longer to start or to respond is replaced. */
const HELPER_TIMEOUT_MS = 20_000;

const memfdCreate = lazyBindings((ffi) => ffi.func('int memfd_create(const char *name, int f)'));

export interface SyncHandlers {
  /** sync(2) waits until this resolves. It must not reject. */
  sync(): Promise<void>;
  /** The connection was aborted or lost its helper. Not called after `close`. */
  ended(): void;
}

export interface SyncConnection {
  /** The loop device or helper process, for diagnostics. */
  readonly via: string;
  close(): Promise<void>;
}

/** Whether `fuseblk` mounts receive SYNCFS. No INIT flag shows that. */
export function hasFuseblkSyncfs(): boolean {
  return isLinuxAtLeast(6, 18);
}

/**
 * Serves a directory with one empty file. The root cannot be that file: its inode is created before
 * INIT enables the writeback cache, so it never becomes dirty.
 */
class Server {
  private readonly request = Buffer.alloc(REQUEST_BYTES);
  private socket: Socket | null = null;
  private isClosed = false;
  private readonly fd = fs.openSync(FUSE_DEVICE_PATH, 'r+');

  constructor(private readonly timeoutSec: number, private readonly usesWriteback: boolean,
    private readonly handlers: SyncHandlers) {}

  /** Mounts and starts serving. @returns the mount's descriptor */
  mount(type: string, source: string, owner: string): number {
    const makePipe = pipeMaker();
    if (makePipe === null) throw errnoError('ENOSYS', 'this Node version has no pipe binding');
    const mountFd = mountDetached(type, { source, subtype: NAME, fd: `${this.fd}`,
      rootmode: '40000', user_id: owner, group_id: owner });
    this.socket = readInLoop(makePipe(), this.fd, () => this.request, () => { this.serve(); });
    this.socket.on('error', () => { this.fail(); }).on('end', () => { this.fail(); });
    return mountFd;
  }

  /** Aborts the connection, which releases all callers. */
  close(): void {
    if (this.isClosed) return;
    this.isClosed = true;
    if (this.socket === null) fs.closeSync(this.fd);
    else this.socket.destroy();
  }

  fail(): void {
    if (this.isClosed) return;
    this.close();
    this.handlers.ended();
  }

  private serve(): void {
    const unique = Buffer.from(this.request.subarray(IN.unique, IN.nodeid));
    const reply = (body?: Buffer): void => { this.reply(unique, 0, body); };
    switch (this.request.readUInt32LE(IN.opcode)) {
      case OP.INIT: reply(this.initOut()); break;
      case OP.LOOKUP: reply(entryOut()); break;
      case OP.FORGET: break;
      case OP.GETATTR: reply(attrOut(this.request.readUInt32LE(IN.nodeid))); break;
      case OP.OPEN: reply(Buffer.alloc(OPEN_BYTES)); break;
      case OP.SYNCFS: void this.handlers.sync().then(() => { reply(); }); break;
      case OP.SETATTR:
        void this.handlers.sync().then(() => { reply(attrOut(FILE_ID)); });
        break;
      // The kernel then stops sending the request, INTERRUPT included.
      default: this.reply(unique, ERRNO.ENOSYS);
    }
  }

  private initOut(): Buffer {
    const out = Buffer.alloc(INIT.bytes);
    out.writeUInt32LE(7, INIT.major);
    out.writeUInt32LE(43, INIT.minor);
    out.writeUInt32LE(this.usesWriteback ? WRITEBACK_CACHE : INIT_EXT, INIT.flags);
    out.writeUInt32LE(1, INIT.timeGran);
    out.writeUInt32LE(REQUEST_TIMEOUT, INIT.flags2);
    out.writeUInt16LE(this.timeoutSec, INIT.timeout);
    return out;
  }

  private reply(unique: Buffer, errno: number, body: Buffer = Buffer.alloc(0)): void {
    if (this.isClosed) return;
    const out = Buffer.concat([Buffer.alloc(OUT.body), body]);
    out.writeUInt32LE(out.length, 0);
    out.writeInt32LE(-errno, OUT.error);
    unique.copy(out, OUT.unique);
    try {
      fs.writeSync(this.fd, out);
    } catch {
      // The connection was aborted, which the next read reports.
    }
  }
}

function attrOut(nodeid: number): Buffer {
  const { S_IFDIR, S_IFREG } = fs.constants;
  const out = Buffer.alloc(ATTR.bytes);
  out.writeUInt32LE(FOREVER_SEC, ATTR.valid);
  out.writeUInt32LE(nodeid, ATTR.ino);
  out.writeUInt32LE((nodeid === ROOT_ID ? S_IFDIR : S_IFREG) | 0o700, ATTR.mode);
  out.writeUInt32LE(1, ATTR.nlink);
  return out;
}

function entryOut(): Buffer {
  const out = Buffer.alloc(ENTRY.bytes);
  out.writeUInt32LE(FILE_ID, ENTRY.nodeid);
  out.writeUInt32LE(FOREVER_SEC, ENTRY.attrValid);
  attrOut(FILE_ID).copy(out, ENTRY.attr, ATTR.ino);
  return out;
}

/**
 * The last reference to a `fuseblk` mount sends DESTROY and waits for the reply, so the connection
 * is closed first. At exit the kernel keeps that order: it releases mounts after files.
 */
async function openFuseblk(timeoutSec: number, handlers: SyncHandlers): Promise<SyncConnection> {
  const backing = memfdCreate()?.(NAME, MFD_CLOEXEC) ?? -1;
  if (backing < 0) throw errnoError('ENOSYS', 'memfd_create(2) cannot be called');
  const loop = await attachEmptyLoop(backing).finally(() => { fs.closeSync(backing); });
  let server: Server | undefined;
  try {
    server = new Server(timeoutSec, false, handlers);
    const mountFd = server.mount('fuseblk', loop.path, NOBODY);
    return {
      via: loop.path,
      close() {
        server?.close();
        return new Promise((done) => { fs.close(mountFd, () => { done(); }); });
      },
    };
  } catch (e) {
    server?.close();
    throw e;
  } finally {
    await loop.close();
  }
}

/** The daemon's side of `sync_helper.ts`. */
class Helper {
  readonly pid: number | undefined;
  readonly exited: Promise<void>;
  private readonly child: ReturnType<typeof spawn>;
  private readonly heartbeat: NodeJS.Timeout;
  private acknowledged: (isDirty: boolean) => void = () => undefined;

  constructor(mountFd: number, timeoutSec: number) {
    const main = fileURLToPath(programUrl('env/fuse/sync_helper_main.js'));
    // Its own session, so that it keeps running when the daemon's process group is stopped.
    this.child = spawn(process.execPath, [main, `${timeoutSec}`],
      { stdio: ['pipe', 'pipe', 'inherit', mountFd], detached: true, env: {} });
    this.pid = this.child.pid;
    this.child.stdin?.on('error', () => undefined);
    this.child.stdout?.on('data', () => { this.acknowledged(true); });
    this.heartbeat = setInterval(() => { this.child.stdin?.write(HEARTBEAT); },
      timeoutSec * 1000 / HEARTBEATS_PER_TIMEOUT);
    this.exited = new Promise<void>((done) => {
      this.child.on('error', () => { done(); }).on('exit', () => { done(); });
    }).then(() => { this.acknowledged(false); });
  }

  /** Makes the inode dirty again. Writeback is serial, so calls never overlap. */
  async redirty(): Promise<boolean> {
    const timer = setTimeout(() => { this.acknowledged(false); }, HELPER_TIMEOUT_MS);
    this.child.stdin?.write(REDIRTY);
    const isDirty = await new Promise<boolean>((done) => { this.acknowledged = done; });
    clearTimeout(timer);
    return isDirty;
  }

  stop(): Promise<void> {
    clearInterval(this.heartbeat);
    this.child.kill('SIGKILL');
    return this.exited;
  }
}

/**
 * The inode is dirty again before the commit starts. A sync(2) that begins later therefore causes
 * its own SETATTR, and one that began earlier is covered by this commit.
 */
async function openWriteback(timeoutSec: number, handlers: SyncHandlers): Promise<SyncConnection> {
  let helper: Helper | undefined;
  let isOpen = false;
  const server: Server = new Server(timeoutSec, true, {
    async sync() {
      const isDirty = await helper?.redirty();
      await handlers.sync();
      if (isDirty !== true) server.fail();
    },
    ended() { if (isOpen) handlers.ended(); },
  });
  const close = async (): Promise<void> => {
    server.close();
    await helper?.stop();
  };
  try {
    const mountFd = server.mount('fuse', NAME, '0');
    try {
      helper = new Helper(mountFd, timeoutSec);
    } finally {
      fs.closeSync(mountFd);
    }
    isOpen = await helper.redirty();
    if (!isOpen) {
      throw errnoError('EIO',
        `its helper process did not start within ${HELPER_TIMEOUT_MS / 1000} s`);
    }
    return { via: `process ${helper.pid ?? 0}`, close };
  } catch (e) {
    await close();
    throw e;
  }
}

/**
 * Opens the connection. After `handlers.ended` it must still be closed.
 * @param timeoutSec how long sync(2) waits for this process if it does not respond at all
 * @throws an error that names what the host lacks
 */
export function openSyncConnection(timeoutSec: number, handlers: SyncHandlers):
Promise<SyncConnection> {
  return (hasFuseblkSyncfs() ? openFuseblk : openWriteback)(timeoutSec, handlers);
}
