/**
 * The client side of the ioctls that name an inode by its number (`host/fs/ioctl/by_number.ts`).
 * None of them waits for a kernel inode lock.
 *
 * Invariant: the descriptor belongs to the `Filesystem`, which closes it. Spec: ioctl.md 7.5.
 */
import { parseDirents } from '../env/os/file_calls.js';
import type { RawDirent } from '../env/os/file_calls.js';
import { realSyscalls } from '../env/os/syscalls.js';
import { WAIT_OPEN_RDWR } from '../fs/data_waiters.js';
import { WALK_META_SAMPLE, WalkInodesEntry } from '../fs/ioctl/table.js';
import { omapTest } from '../mount/omap.js';
import { ERRNO, asScoutfsError } from '../observe/errors.js';
import { U64_MAX } from '../util/bytes.js';
import { Descriptor, FIRST_BUFFER_BYTES, grown } from './descriptor.js';
import type { Filesystem } from './filesystem.js';

const ROOT_INO = 1n;
const GROUP_SHIFT = 10n;
const ENTRIES_BYTES = 64 << 10;

/** How a file is open, on any mount. */
export type OpenFor = 'reading' | 'writing';

function nullIf(...errnos: string[]): (e: unknown) => null {
  return (e) => {
    if (!errnos.includes(asScoutfsError(e).errno)) throw e;
    return null;
  };
}

export class ByNumber extends Descriptor {
  private constructor(private readonly fs: Filesystem) {
    super(realSyscalls, -1);
  }

  /** @returns null on upstream's module, and for a user other than root */
  static async of(fs: Filesystem): Promise<ByNumber | null> {
    const calls = new ByNumber(fs);
    return await calls.lookup(ROOT_INO).catch(nullIf('ENOTTY', 'EPERM')) && calls;
  }

  override get fd(): number {
    return this.fs.fd;
  }

  /** Follows no symlink. @returns null if the path does not exist, or the inode has no links */
  async lookup(from: bigint, path: Uint8Array = new Uint8Array(0)):
  Promise<{ ino: bigint; mode: number } | null> {
    const found = await this.call('LOOKUP_PATH',
      { ino: from, pathPtr: path.length === 0 ? 0n : this.addressOf(path), pathBytes: path.length },
      path.length === 0 ? [] : [path]).catch(nullIf('ENOENT'));
    return found?.arg ?? null;
  }

  /** As `directoryEntries`. A deleted directory has no entries. */
  async *entries(ino: bigint, from = 0n): AsyncGenerator<RawDirent, void, undefined> {
    let bytes: Uint8Array = new Uint8Array(FIRST_BUFFER_BYTES);
    for (let [pos, end] = [from, 0n]; ; bytes = grown(bytes, ENTRIES_BYTES)) {
      const reply = await this.call('READ_DIRECTORY',
        { ino, pos, end, bufPtr: this.addressOf(bytes), bufBytes: bytes.length }, [bytes])
        .catch(nullIf('ENOENT'));
      if (reply === null) return;
      yield* parseDirents(Buffer.from(bytes.buffer, 0, reply.result));
      ({ pos, end } = reply.arg);
      if (pos >= end) return;
    }
  }

  /** A sample of the meta index (ioctl.md 7.2). @returns null on a mount without it */
  async sampleIndex(first: { seq: bigint; ino: bigint }, lastSeq: bigint, max: number):
  Promise<{ seq: bigint; ino: bigint; weight: number }[] | null> {
    const entries = new Uint8Array(max * WalkInodesEntry.size);
    const reply = await this.call('WALK_INODES', {
      firstMajor: first.seq, firstIno: first.ino, lastMajor: lastSeq, lastIno: U64_MAX,
      entriesPtr: this.addressOf(entries), nrEntries: max, index: WALK_META_SAMPLE,
    }, [entries]).catch(nullIf('EINVAL'));
    return reply && WalkInodesEntry.decodeAll(entries, reply.result)
      .map(({ major, ino, minor }) => ({ seq: major, ino, weight: minor }));
  }

  /** Sets a hidden xattr, or removes it for null. @param flags as for setxattr(2) */
  async changeXattr(ino: bigint, name: Uint8Array, value: Uint8Array | null, flags: number):
  Promise<void> {
    const bytes = Buffer.concat(value === null ? [name] : [name, value]);
    await this.call('CHANGE_XATTR', { ino, bufPtr: this.addressOf(bytes), nameBytes: name.length,
      valueBytes: value?.length ?? 0, flags, removes: Number(value === null) }, [bytes]);
  }

  /** Creates an empty file or directory. @param mode includes the type @throws EEXIST */
  async create(dir: bigint, name: Uint8Array, mode: number): Promise<void> {
    await this.call('CREATE_ENTRY',
      { ino: dir, pathPtr: this.addressOf(name), pathBytes: name.length, mode }, [name]);
  }

  /** Lets the read-write opens of a file that wait for its data succeed without it. */
  async passOpens(ino: bigint): Promise<void> {
    await this.call('DATA_WAIT_ERR', { ino, count: BigInt(Number.MAX_SAFE_INTEGER),
      op: BigInt(WAIT_OPEN_RDWR), err: BigInt(-ERRNO.ENOSPC) }).catch(nullIf('ESTALE'));
  }

  /** @returns null for a file that no application has open or mapped */
  async openFor(inos: readonly bigint[]): Promise<(OpenFor | null)[]> {
    const groups = new Map<bigint, { open: bigint[]; writable: bigint[] }>();
    const results: (OpenFor | null)[] = [];
    for (const ino of inos) {
      const group = groups.get(ino >> GROUP_SHIFT)
        ?? (await this.call('GET_OPEN_FILES', { ino })).arg;
      groups.set(ino >> GROUP_SHIFT, group);
      results.push(omapTest(group.writable, Number(ino)) ? 'writing'
        : omapTest(group.open, Number(ino)) ? 'reading' : null);
    }
    return results;
  }
}
