/**
 * Ioctls for daemons that may not touch the memory of their callers.
 *
 * A hardened kernel, or a container without the privilege, keeps a daemon from following the
 * pointers of an ioctl, which then fails with EPERM. What they lead to is sent along instead, in an
 * exchange of 16 KiB (`host/fs/ioctl/carried.ts`); answers that need more come in more calls, as
 * those that do not fit a buffer always do. Spec: ioctl.md 7.
 */
import type { Syscalls } from '../env/os/syscalls.js';
import { CARRY, CARRY_ARG, CARRY_BYTES } from '../fs/ioctl/carried.js';
import type { IoctlName } from '../fs/ioctl/table.js';
import { IOCTLS } from '../fs/ioctl/table.js';

const ALIGN = 8;

/** The field that tells the room behind the last pointer; what it counts; in which steps. */
type Room = readonly [field: string, eachBytes: number, step: number];
const ROOMS: { readonly [N in IoctlName]?: Room } = {
  WALK_INODES: ['nrEntries', 24, 1],
  INO_PATH: ['resultBytes', 1, 1],
  STAGE: ['length', 1, 4096],
  DATA_WAITING: ['entsNr', 24, 1],
  LISTXATTR_HIDDEN: ['bufBytes', 1, 1],
  SEARCH_XATTRS: ['nrInodes', 8, 1],
  ALLOC_DETAIL: ['entriesNr', 24, 1],
  READ_XATTR_TOTALS: ['totalsBytes', 1, 1],
  GET_ALLOCATED_INOS: ['inosBytes', 1, 8],
  GET_REFERRING_ENTRIES: ['entriesBytes', 1, 1],
  GET_QUOTA_RULES: ['rulesNr', 48, 1],
  READ_XATTR_INDEX: ['entriesNr', 24, 1],
};

type Fields = Record<string, bigint | number>;

/** Whether the daemon has to reach the caller's memory for an ioctl. */
export function reaches(name: IoctlName): boolean {
  const { buffers, input, output } = IOCTLS[name];
  return buffers || input === 'memory' || output === 'memory';
}

/**
 * Calls an ioctl in an exchange. `bytes`, its struct, and `memory` are as after the call itself.
 * @throws ENOTTY where nobody knows exchanges, and what the ioctl fails with
 */
export async function carry(sys: Syscalls, fd: number, name: IoctlName, bytes: Uint8Array,
  memory: readonly Uint8Array[]): Promise<number> {
  const { cmd, arg } = IOCTLS[name];
  const before = arg.decode(bytes) as Fields;
  const exchange = new Uint8Array(CARRY_BYTES);
  const carried: Fields = {};
  const places: [Uint8Array, number, number][] = [];
  let at = CARRY_ARG + Math.ceil(arg.size / ALIGN) * ALIGN;
  for (const piece of memory) {
    const pointer = Object.keys(before).find((field) => before[field] === sys.addressOf(piece));
    const length = Math.min(piece.length, CARRY_BYTES - at);
    if (pointer !== undefined) carried[pointer] = BigInt(at);
    exchange.set(piece.subarray(0, length), at);
    places.push([piece, at, length]);
    at += Math.ceil(length / ALIGN) * ALIGN;
  }
  const room = ROOMS[name];
  if (room !== undefined) {
    const [field, each, step] = room;
    const bytesFit = places.at(-1)?.[2] ?? 0;
    const given = before[field] ?? 0;
    if (Number(given) * each > bytesFit) {
      const fit = Math.floor(bytesFit / each / step) * step;
      carried[field] = typeof given === 'bigint' ? BigInt(fit) : fit;
    }
  }
  new DataView(exchange.buffer).setUint32(0, cmd, true);
  exchange.set(arg.encode({ ...before, ...carried }), CARRY_ARG);
  const result = await sys.ioctl(fd, CARRY, exchange);
  for (const [piece, from, length] of places) piece.set(exchange.subarray(from, from + length));
  const after = arg.decode(exchange.subarray(CARRY_ARG, CARRY_ARG + arg.size)) as Fields;
  for (const changed of Object.keys(carried)) after[changed] = before[changed] ?? 0;
  bytes.set(arg.encode(after));
  return result;
}
