/**
 * Adds descriptors to Node's event loop that it has no class for: /dev/fuse and eventfds. libuv's
 * pipe handle accepts any descriptor that can be polled and read.
 *
 * This is the only file that touches Node's internal pipe binding.
 */
import * as net from 'node:net';

export type PipeHandle = net.Socket & { open(fd: number): number | undefined };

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
