/**
 * Finds the parts of a direct read's buffer that lie in shared mappings of the same file system.
 *
 * FUSE does not say where a READ's data goes, but procfs shows the arguments of the system call,
 * and the caller's mappings. The caller is blocked in that call meanwhile.
 *
 * Invariants
 *   - a part is reported only if the caller could write to it
 *   - the mappings are read in the thread pool: a page fault that waits for this daemon can block
 *     that. Only a part of the pool may be used
 *
 * Source: proc_pid_syscall(5), proc_pid_maps(5), proc_pid_fdinfo(5), readv(2).
 */
import { promises as fsp } from 'node:fs';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { Gate } from '../../util/async.js';
import { HOST_ARCH } from '../arch.js';
import { poolThreads } from '../fuse/device.js';
import { callerFile } from './caller_file.js';
import { CallerMemory } from './caller_mem.js';
import { pidPath, readSafe, statusField } from './proc.js';
import { sleepingCallOf } from './sleep_reason.js';

/** One of this many pool threads may be inspecting callers. */
const POOL_SHARE = 3;
const CHUNK_BYTES = 16 << 10;
const NOT_INSPECTABLE: readonly string[] = ['ENOENT', 'ESRCH', 'EACCES', 'EPERM'];
const IOVEC_BYTES = 16;
const IOVECS_MAX = 1024;
/** Six arguments, the stack pointer and the program counter follow the call's number. */
const CALL_PC = 7;
/** In the order of `Arch.readSyscalls`. */
const READ_CALLS = [
  { isVector: false, hasOffset: false }, { isVector: true, hasOffset: false },
  { isVector: false, hasOffset: true }, { isVector: true, hasOffset: true },
  { isVector: true, hasOffset: true },
] as const;
const SHARED_WRITABLE = /^(\w+)-(\w+) .w.s (\w+) (\w+):(\w+) (\d+)/;

/** One READ request. A system call can consist of many. */
export interface DirectRead {
  tid: number;
  ino: number;
  offset: bigint;
  lenBytes: number;
}

/** Bytes of a READ's data, from `dataOff` on, and their place in the mapped file. */
export interface MappedPart {
  dataOff: number;
  lenBytes: number;
  ino: number;
  offset: bigint;
}

interface Span {
  start: bigint;
  end: bigint;
}

interface Mapping extends Span {
  ino: number;
  offset: bigint;
}

/** `offset` is the position of the buffer's first byte in the file that is read. */
interface UserBuffer extends Span {
  offset: bigint;
}

const max = (a: bigint, b: bigint): bigint => (a > b ? a : b);
const min = (a: bigint, b: bigint): bigint => (a < b ? a : b);
const overlap = (a: Span, b: Span): boolean => a.start < b.end && b.start < a.end;

function mappingIn(line: string, device: string): Mapping | [] {
  const fields = SHARED_WRITABLE.exec(line);
  if (fields === null) return [];

  const [start = 0n, end = 0n, offset = 0n, major, minor] =
    fields.slice(1, 6).map((hex) => BigInt(`0x${hex}`));
  return `${major}:${minor}` === device ? { start, end, offset, ino: Number(fields[6]) } : [];
}

function partsOf(read: DirectRead, buffer: UserBuffer, mappings: readonly Mapping[]): MappedPart[] {
  // The address that the request's first byte would have in this buffer.
  const origin = buffer.start + read.offset - buffer.offset;

  return mappings.flatMap((mapping) => {
    const start = max(max(origin, buffer.start), mapping.start);
    const end = min(min(origin + BigInt(read.lenBytes), buffer.end), mapping.end);
    return start >= end ? [] : { dataOff: Number(start - origin), lenBytes: Number(end - start),
      ino: mapping.ino, offset: mapping.offset + start - mapping.start };
  });
}

export class ReadBuffers {
  private readonly reads = new Gate(Math.max(1, Math.floor(poolThreads() / POOL_SHARE)));
  /** The processes that are being inspected, by id. */
  private readonly turns = new Map<string, { gate: Gate; users: number }>();
  private readonly memory = new CallerMemory(() => undefined);

  /** @param device the file system's `major:minor` */
  constructor(private readonly device: string) {}

  /**
   * Finds nothing if the caller is gone, or if this process lacks the privilege.
   * @throws EIO for any other failure, because the data could then be lost
   */
  async mappedParts(read: DirectRead): Promise<MappedPart[]> {
    try {
      return await this.inTurn(read.tid, () => this.inspect(read));
    } catch (e) {
      const { errno, message } = asScoutfsError(e);
      if (NOT_INSPECTABLE.includes(errno)) return [];
      throw errnoError('EIO', `cannot inspect the buffer of thread ${read.tid}: ${message}`);
    }
  }

  /** The threads of a process take turns, so that a blocked process occupies one pool thread. */
  private async inTurn<T>(tid: number, inspect: () => Promise<T>): Promise<T> {
    const pid = statusField(readSafe(pidPath(tid, 'status')), 'Tgid');
    const turn = this.turns.getOrInsert(pid, { gate: new Gate(1), users: 0 });
    turn.users += 1;
    try {
      return await turn.gate.run(inspect);
    } finally {
      turn.users -= 1;
      if (turn.users === 0) this.turns.delete(pid);
    }
  }

  /** The list can have hundreds of megabytes. Of the line ends, procfs escapes only a newline. */
  private async mappingsOf(tid: number): Promise<Mapping[]> {
    await using maps = await this.reads.run(() => fsp.open(pidPath(tid, 'maps')));
    const chunk = Buffer.allocUnsafe(CHUNK_BYTES);
    const mappings: Mapping[] = [];

    for (let rest = ''; ;) {
      const { bytesRead } = await this.reads.run(() => maps.read(chunk));
      if (bytesRead === 0) return mappings;

      const lines = (rest + chunk.toString('latin1', 0, bytesRead)).split('\n');
      rest = lines.pop() ?? '';
      mappings.push(...lines.flatMap((line) => mappingIn(line, this.device)));
    }
  }

  private async inspect(read: DirectRead): Promise<MappedPart[]> {
    const { tid, ino } = read;
    const mappings = await this.mappingsOf(tid);
    if (mappings.length === 0) return [];

    const { nr, args } = await sleepingCallOf(tid);
    const call = READ_CALLS[HOST_ARCH?.readSyscalls.indexOf(nr) ?? -1];
    // The workers of io_uring inherit the registers of a call, except for its program counter.
    if (call === undefined || args[CALL_PC] === 0n) return [];

    const [descriptor = 0n, address = 0n, count = 0n, position = 0n] = args;
    const fd = Number(BigInt.asIntN(32, descriptor));
    // A 32-bit program has other calls with these numbers, such as openat.
    if (fd < 0) return [];

    const spans = call.isVector ? await this.vectorAt(tid, address, Number(count))
      : [{ start: address, end: address + count }];
    // Another thread may have closed the descriptor, which must not fail an ordinary read.
    if (!spans.some((span) => mappings.some((mapping) => overlap(span, mapping)))) return [];

    const file = callerFile(tid, fd);
    // A stacked file system reads other data, and into a buffer of its own.
    if (file.ino !== ino || (file.device ?? this.device) !== this.device) return [];

    const hasOffset = call.hasOffset && BigInt.asIntN(64, position) >= 0n;
    let offset = hasOffset ? position : positionOf(tid, fd);

    return spans.flatMap((span) => {
      const buffer = { ...span, offset };
      offset += span.end - span.start;
      return partsOf(read, buffer, mappings);
    });
  }

  private async vectorAt(tid: number, address: bigint, count: number): Promise<Span[]> {
    const lenBytes = Math.min(count, IOVECS_MAX) * IOVEC_BYTES;
    const bytes = await this.reads.run(() => this.memory.read(tid, address, lenBytes));
    const words = new BigUint64Array(bytes.buffer);

    return Array.from({ length: words.length / 2 }, (_, i) => {
      const start = words[2 * i] ?? 0n;
      return { start, end: start + (words[2 * i + 1] ?? 0n) };
    });
  }
}

/** The kernel advances the position only when the call returns. */
function positionOf(tid: number, fd: number): bigint {
  const position = /^pos:\s*(\d+)$/m.exec(readSafe(pidPath(tid, `fdinfo/${fd}`)))?.[1];
  if (position === undefined) throw new Error(`descriptor ${fd} of thread ${tid} is closed`);
  return BigInt(position);
}
