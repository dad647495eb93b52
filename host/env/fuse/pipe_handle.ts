/**
 * Descriptors that Node's event loop waits for, though it has no class for them: /dev/fuse and
 * eventfds. libuv's pipe handle takes any descriptor that can be polled and read.
 *
 * This is the only file that touches Node's internal pipe binding.
 */
import * as net from 'node:net';

export type PipeHandle = net.Socket & { open(fd: number): number | undefined };

interface PipeBinding {
  Pipe: new (type: number) => PipeHandle;
  constants: { SOCKET: number };
}

/** Makes handles; null where this Node has no such binding. */
export function pipeMaker(): (() => PipeHandle) | null {
  try {
    // Deprecated without a removal date; the other way in for a character device is an addon.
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
 * Has the event loop read `fd`, which it closes at its end and after a read error.
 * @param into where the next read goes, asked before each
 * @param got is called after each with how many bytes it gave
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
