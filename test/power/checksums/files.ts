/**
 * The calls of applications and of an archive agent on the files of a simulated mount.
 *
 * The agent follows the archive manager's rules, so that its records are true: it hashes what it
 * has read between two equal data versions, releases only a version that has a record, and stages
 * that record's bytes. It keeps nothing but the copies, so it can continue on a recovered volume.
 */
import { hash } from 'node:crypto';
import type { FileRecord } from '../../../host/archiver/state/record.js';
import { decodeRecord, encodeRecord, recordFor, recordName }
  from '../../../host/archiver/state/record.js';
import { ROOT_INO } from '../../../host/core/constants.js';
import { SET_SIZE } from '../../../host/fs/vfs.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import { SimArchive } from '../../lib/simarchive.js';
import type { SimMount } from '../../lib/simmount.js';
import { BLOCK } from '../model.js';

const FALLOCATE = { grow: 0, keepSize: 1, punch: 3, zero: 16, zeroKeepSize: 17 } as const;
/** No file grows beyond this, so that one READ returns all of it. */
const FILE_BYTES_MAX = 1 << 20;
const WAITERS_POLL_MS = 5;
const SIZE_POLL_MS = 0.1;
const POLLS_AT_ONCE = 20;

/** The archive's target. */
export class Copies {
  readonly bySha256 = new Map<string, Uint8Array>();
  private fill = 0;

  /** Bytes that are not zero, and differ from those of recent calls. */
  newBytes(lenBytes: number): Uint8Array {
    this.fill = this.fill % 255 + 1;
    return new Uint8Array(lenBytes).fill(this.fill);
  }
}

/** Resolves to null for an errno that a race or the state of the file explains. */
async function unless<T>(errnos: readonly string[], call: Promise<T>): Promise<T | null> {
  try {
    return await call;
  } catch (e) {
    if (errnos.includes(asScoutfsError(e).errno)) return null;
    throw e;
  }
}

export class SimFile {
  private readonly calls: SimArchive;

  constructor(private readonly m: SimMount, readonly ino: number, private readonly copies: Copies) {
    this.calls = new SimArchive(m);
  }

  async size(): Promise<number> {
    return Number((await this.m.kernel.getattr(this.ino)).size);
  }

  /** Polls without a delay first, so that it returns before a commit that the change asks for. */
  async sizeLeaves(size: number): Promise<void> {
    for (let polls = 1; await this.size() === size; polls++) {
      if (polls % POLLS_AT_ONCE === 0) await this.m.process.env.clock.sleep(SIZE_POLL_MS);
    }
  }

  read(): Promise<Uint8Array> {
    return this.m.kernel.read(this.ino, 0, FILE_BYTES_MAX);
  }

  async write(offset: number, lenBytes: number, direct = false): Promise<void> {
    const bytes = this.copies.newBytes(lenBytes);
    await this.m.kernel.write(this.ino, offset, bytes, undefined, false, direct);
  }

  async append(lenBytes: number): Promise<void> {
    await this.m.kernel.write(this.ino, 0, this.copies.newBytes(lenBytes), undefined, true);
  }

  /** The kernel writes back a page that was changed through a mapping. */
  async writeBack(block: number): Promise<void> {
    const offset = block * BLOCK;
    const data = this.copies.newBytes(BLOCK);
    await this.m.kernel.run((op, call) => this.m.client.fs.write(op, call, this.ino, {
      fh: 0, offset, data, append: false, cached: true, needsOnline: true, killSuidgid: false,
      writtenAt: offset,
    }));
  }

  async truncate(size: number): Promise<void> {
    await this.m.kernel.setattr(this.ino, { valid: SET_SIZE, size });
  }

  fallocate(mode: keyof typeof FALLOCATE, offset: number, lenBytes: number): Promise<void> {
    return this.m.kernel.fallocate(this.ino, FALLOCATE[mode], offset, lenBytes);
  }

  fsync(): Promise<void> {
    return this.m.kernel.fsync(this.ino);
  }

  moveTo(to: SimFile, fromBlock: number, toBlock: number, lenBlocks: number): Promise<void> {
    return this.calls.move(this.ino, to.ino, { fromBlock, toBlock, lenBlocks });
  }

  /** `moveTo`, unless the target has blocks there or a file is offline. */
  async tryMoveTo(...args: Parameters<SimFile['moveTo']>): Promise<void> {
    await unless(['EINVAL', 'ENODATA'], this.moveTo(...args));
  }

  /** Gives the present version a record, unless the file changes meanwhile. */
  async archive(): Promise<void> {
    const { ino, copies } = this;
    const { dataVersion: version, dataSeq } = await this.calls.stat(ino);
    const bytes = await this.read();
    if (bytes.length === 0 || (await this.calls.stat(ino)).dataVersion !== version) return;

    const sha256 = hash('sha256', bytes);
    copies.bySha256.set(sha256, bytes);

    const record: FileRecord = { version, generation: 0, size: bytes.length, dataSeq,
      segments: [{ offset: 0, length: bytes.length, container: 1n, at: 0, sha256 }] };
    await this.m.kernel.setxattr(ino, recordName(record), encodeRecord(record));
  }

  /** Releases the blocks from `first` to EOF, if the present version has a record. */
  async release(first: number): Promise<void> {
    const record = await this.record();
    const lenBlocks = Math.ceil((record?.size ?? 0) / BLOCK) - first;
    if (record === null || lenBlocks <= 0) return;

    await unless(['ESTALE'], this.calls.release(this.ino, first, lenBlocks, record.version));
  }

  async stage(block: number): Promise<void> {
    const record = await this.record();
    const copy = this.copies.bySha256.get(record?.segments[0]?.sha256 ?? '');
    if (record === null || copy === undefined) return;

    const bytes = copy.subarray(block * BLOCK, (block + 1) * BLOCK);
    await unless(['ESTALE', 'EINVAL'], this.calls.stage(this.ino, block, bytes, record.version));
  }

  /** The file's first record, if the archive manager would still take it for the contents. */
  async firstRecordInUse(): Promise<FileRecord | null> {
    const first = await this.record(1n);
    return first && recordFor([first], await this.calls.stat(this.ino));
  }

  /** By default, the record of the present version. */
  async record(version?: bigint): Promise<FileRecord | null> {
    const id = { version: version ?? (await this.calls.stat(this.ino)).dataVersion, generation: 0 };
    const value = await unless(['ENODATA'], this.m.kernel.getxattr(this.ino, recordName(id)));
    return value && decodeRecord(id, value);
  }
}

/** Stages the blocks that calls on these mounts wait for, until `work` has ended. */
export async function withStaging<T>(mounts: readonly SimMount[], copies: Copies,
  work: Promise<T>): Promise<T> {
  const ended = new AbortController();
  const serve = async (m: SimMount): Promise<void> => {
    while (!ended.signal.aborted) {
      const waiters = await new SimArchive(m).waiting(ROOT_INO);
      for (const { ino, block } of waiters) await new SimFile(m, ino, copies).stage(block);
      await m.process.env.clock.sleep(WAITERS_POLL_MS);
    }
  };

  const [result] = await Promise.all([work.finally(() => { ended.abort(); }),
    ...mounts.map(serve)]);
  return result;
}
