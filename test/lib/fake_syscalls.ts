/**
 * A fake kernel for the client library. Functions implement the ioctls, and pointers in their
 * arguments resolve only to buffers that the caller passed.
 */
import type { Syscalls } from '../../host/env/os/syscalls.js';
import { IOCTLS } from '../../host/fs/ioctl/table.js';
import type { ArgOf, IoctlName } from '../../host/fs/ioctl/table.js';
import { errnoError } from '../../host/observe/errors.js';

/** The caller's side of one call. */
export interface FakeCaller<N extends IoctlName> {
  fd: number;
  arg: ArgOf<N>;
  /** Puts fields into the caller's struct. */
  reply: (fields: Partial<ArgOf<N>>) => void;
  /** The memory that a pointer leads to. @throws EFAULT */
  at: (pointer: bigint) => Uint8Array;
}

export type FakeAnswers = { [N in IoctlName]?: (caller: FakeCaller<N>) => number };

export interface FakeSyscalls extends Syscalls {
  /** Names of the ioctls so far. */
  asked: IoctlName[];
}

/** Where buffers seem to lie: far apart and above 2^53, to show numbers that lose digits. */
const FIRST = 0x7fff_0000_0000_1000n;
const APART = 1n << 32n;

export function fakeSyscalls(answers: FakeAnswers): FakeSyscalls {
  const addresses = new Map<Uint8Array, bigint>();
  const asked: IoctlName[] = [];
  const addressOf = (bytes: Uint8Array): bigint => {
    const known = addresses.get(bytes) ?? FIRST + APART * BigInt(addresses.size);
    addresses.set(bytes, known);
    return known;
  };
  return {
    asked, addressOf,
    openInode: () => Promise.reject(errnoError('ESTALE')),
    ioctl: async (fd, cmd, bytes, memory = []) => {
      const [name, row] = Object.entries(IOCTLS).find(([, io]) => io.cmd === cmd) ?? [];
      const answer = answers[name as IoctlName] as
        ((caller: FakeCaller<IoctlName>) => number) | undefined;
      if (row === undefined || answer === undefined) throw errnoError('ENOTTY');
      asked.push(name as IoctlName);
      const arg = row.arg.decode(bytes);
      return answer({
        fd, arg,
        reply: (fields) => {
          const now = { ...arg, ...fields };
          bytes.set(row.arg.encode(now as never));
        },
        at: (pointer) => {
          const found = memory.find((m) => addresses.get(m) === pointer);
          if (found === undefined) throw errnoError('EFAULT');
          return found;
        },
      });
    },
  };
}
