/**
 * The client side of CARRY: an ioctl whose buffers travel inside its 16 KiB argument
 * (`host/fs/ioctl/carried.ts`).
 *
 * It is the cheaper way for small calls, because the daemon need not access the caller's memory.
 * It is the only way where the daemon may not (a hardened kernel, a container without the
 * privilege) and ioctls with pointers fail with EPERM. A buffer that does not fit is shortened,
 * and the caller gets the rest in further calls, as with any small buffer. Spec: ioctl.md 7.
 */
import type { Syscalls } from '../env/os/syscalls.js';
import { CARRY, CARRY_ARG, CARRY_BYTES } from '../fs/ioctl/carried.js';
import { MANAGE_CARRY, MANAGE_FD } from '../fs/ioctl/managed.js';
import type { IoctlName } from '../fs/ioctl/table.js';
import { IOCTLS } from '../fs/ioctl/table.js';

const ALIGN = 8;
const aligned = (lenBytes: number): number => Math.ceil(lenBytes / ALIGN) * ALIGN;

/** The field that holds the last buffer's capacity, the size of its unit, and its granularity. */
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
  READ_DIRECTORY: ['bufBytes', 1, 1],
};

type Fields = Record<string, bigint | number>;

/** Whether the daemon must access the caller's memory for an ioctl. */
export function reaches(name: IoctlName): boolean {
  const { buffers, input, output } = IOCTLS[name];
  return buffers || input === 'memory' || output === 'memory';
}

/** Whether an ioctl fits into CARRY without shortening a buffer. */
export function fitsCarry(name: IoctlName, memory: readonly Uint8Array[]): boolean {
  const start = CARRY_ARG + aligned(IOCTLS[name].arg.size);
  return memory.reduce((end, piece) => end + aligned(piece.length), start) <= CARRY_BYTES;
}

/**
 * Calls an ioctl through CARRY, or MANAGE_CARRY if `managed`. Updates `bytes` (its struct) and
 * `memory` as the plain call would.
 * @throws ENOTTY on a mount without the extension, and the ioctl's errors
 */
export async function carry(sys: Syscalls, fd: number, name: IoctlName, bytes: Uint8Array,
  memory: readonly Uint8Array[], managed = false): Promise<number> {
  const { cmd, arg } = IOCTLS[name];
  const before = arg.decode(bytes) as Fields;
  const exchange = new Uint8Array(CARRY_BYTES);
  const carried: Fields = {};
  const places: [Uint8Array, number, number][] = [];
  let at = CARRY_ARG + aligned(arg.size);
  for (const piece of memory) {
    const pointer = Object.keys(before).find((field) => before[field] === sys.addressOf(piece));
    const length = Math.min(piece.length, CARRY_BYTES - at);
    if (pointer !== undefined) carried[pointer] = BigInt(at);
    exchange.set(piece.subarray(0, length), at);
    places.push([piece, at, length]);
    at += aligned(length);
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
  const header = new DataView(exchange.buffer);
  header.setUint32(0, cmd, true);
  if (managed) header.setInt32(MANAGE_FD, fd, true);
  exchange.set(arg.encode({ ...before, ...carried }), CARRY_ARG);
  const result = await sys.ioctl(fd, managed ? MANAGE_CARRY : CARRY, exchange);
  for (const [piece, from, length] of places) piece.set(exchange.subarray(from, from + length));
  const after = arg.decode(exchange.subarray(CARRY_ARG, CARRY_ARG + arg.size)) as Fields;
  for (const changed of Object.keys(carried)) after[changed] = before[changed] ?? 0;
  bytes.set(arg.encode(after));
  return result;
}
