/**
 * Adds descriptors to Node's event loop that it has no class for: /dev/fuse and eventfds. libuv's
 * pipe handle accepts any descriptor that can be polled and read.
 *
 * This is the only file that touches Node's internal pipe binding.
 */
import * as net from 'node:net';

export interface PipeHandle {
  onread: () => void;
  open(fd: number): number | undefined;
  useUserBuffer(buffer: Uint8Array): void;
  readStart(): void;
  readStop(): void;
  ref(): void;
  unref(): void;
  close(): void;
}

interface PipeBinding {
  Pipe: new (type: number) => PipeHandle;
  constants: { SOCKET: number };
}

/** A factory for handles; null if this Node has no such binding. */
export function pipeMaker(): (() => PipeHandle) | null {
  try {
    // Deprecated without a removal date; the only alternative for a character device is an addon.
    const bindings = process as unknown as { binding(name: string): unknown };
    const found = bindings.binding('pipe_wrap') as Partial<PipeBinding>;
    const { Pipe, constants } = found;
    return typeof Pipe === 'function' && constants !== undefined
      ? () => new Pipe(constants.SOCKET) : null;
  } catch {
    return null;
  }
}

/**
 * Makes the event loop read `fd`. It closes `fd` when destroyed and after a read error.
 * @param into returns the buffer for the next read
 * @param got called after each read with the number of bytes
 */
export function readInLoop(handle: PipeHandle, fd: number, into: () => Uint8Array,
  got: (lenBytes: number) => void): net.Socket {
  handle.open(fd);
  const socket = new net.Socket({
    handle, readable: true, writable: false,
    onread: {
      buffer: into,
      callback: (lenBytes: number) => {
        got(lenBytes);
        return true;
      },
    },
  } as unknown as net.SocketConstructorOpts);
  socket.read(0);
  return socket;
}

/**
 * Calls `ready` in each turn of the event loop in which `fd` is readable or has failed, from
 * `readStart` until `readStop`. Closing the handle closes `fd`.
 */
export function watchInLoop(handle: PipeHandle, fd: number, ready: () => void): PipeHandle {
  handle.open(fd);
  // With an empty buffer, libuv reports UV_ENOBUFS instead of reading (see uv_alloc_cb).
  handle.useUserBuffer(Buffer.alloc(0));
  // Node would take a result for the next buffer.
  handle.onread = () => { ready(); };
  handle.readStart();
  return handle;
}
