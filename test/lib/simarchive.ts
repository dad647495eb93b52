/**
 * An archive agent's calls on a simulated mount, as a program makes them: by ioctl, on a file that
 * is open read-write. Blocks are 4 KiB.
 */
import { Batches } from '../../host/api/batch.js';
import { ROOT_INO } from '../../host/core/constants.js';
import type { ArgOf, IoctlName } from '../../host/fs/ioctl/table.js';
import { DataWaitingEntry, IOCTLS, StatMore, WALK_META_SEQ, WalkInodesEntry } from
  '../../host/fs/ioctl/table.js';
import { MOVE_STAGE } from '../../host/fs/ioctl/data.js';
import type { IoctlOut } from '../../host/fs/vfs.js';
import type { SimMount } from './simmount.js';

const O_RDWR = 2;
const BLOCK = 4096;
/** Waiters that one call returns. */
const WAITERS_MAX = 16;
const WALK_ENTRIES_MAX = 1024;

type Fields = Record<string, bigint | number>;

export interface BlockMove {
  fromBlock: number;
  toBlock: number;
  lenBlocks: number;
  /** The target's blocks are offline, and its data version is this one. */
  stageVersion?: bigint;
}

const BATCHES = new WeakMap<SimMount['client'], Batches>();

/** The library's batch calls. There is one object per client, so that an oracle can watch it. */
export function batchesOf(m: SimMount): Batches {
  const { callers } = m.process;
  const batches = BATCHES.get(m.client) ?? new Batches((name, requests, results, fields) =>
    callers.lend(requests, (requestsPtr) => callers.lend(results, async (resultsPtr) =>
      (await new SimArchive(m).ask(name, ROOT_INO, {
        requestsPtr, requestsBytes: requests.length, resultsPtr, resultsBytes: results.length,
        ...fields,
      })).result)));
  BATCHES.set(m.client, batches);
  return batches;
}

export class SimArchive {
  constructor(private readonly m: SimMount) {}

  ask(name: IoctlName, ino: number, fields: Fields): Promise<IoctlOut> {
    const { cmd, arg } = IOCTLS[name];
    return this.m.kernel.ioctl(ino, cmd, arg.encode(fields), arg.size, O_RDWR);
  }

  async stat(ino: number): Promise<ArgOf<'STAT_MORE'>> {
    return StatMore.decode((await this.ask('STAT_MORE', ino, {})).data);
  }

  async release(ino: number, block: number, lenBlocks: number, dataVersion: bigint):
  Promise<void> {
    await this.ask('RELEASE', ino, {
      offset: BigInt(block * BLOCK), length: BigInt(lenBlocks * BLOCK), dataVersion,
    });
  }

  /** @returns bytes staged */
  stage(ino: number, block: number, bytes: Uint8Array, dataVersion: bigint): Promise<number> {
    return this.m.process.callers.lend(bytes, async (bufPtr) => (await this.ask('STAGE', ino, {
      offset: BigInt(block * BLOCK), length: bytes.length, bufPtr, dataVersion,
    })).result);
  }

  async punch(ino: number, block: number, lenBlocks: number, dataVersion: bigint): Promise<void> {
    await this.ask('PUNCH_OFFLINE', ino, {
      offset: BigInt(block * BLOCK), len: BigInt(lenBlocks * BLOCK), dataVersion,
    });
  }

  async move(from: number, to: number, m: BlockMove): Promise<void> {
    await this.ask('MOVE_BLOCKS', to, {
      fromFd: from, fromOff: BigInt(m.fromBlock * BLOCK), toOff: BigInt(m.toBlock * BLOCK),
      len: BigInt(m.lenBlocks * BLOCK), dataVersion: m.stageVersion ?? 0n,
      flags: m.stageVersion === undefined ? 0n : MOVE_STAGE,
    });
  }

  /** Makes a new file one whose data is in the archive. */
  async restore(ino: number, sizeBytes: number, dataVersion: bigint, crtimeSec: number):
  Promise<void> {
    await this.ask('SETATTR_MORE', ino, {
      dataVersion, iSize: BigInt(sizeBytes), flags: sizeBytes > 0 ? 1n : 0n, crtimeSec,
    });
  }

  /** The first inodes of the meta_seq index; `dir` is any open directory or file. */
  async changedInodes(dir: number): Promise<number[]> {
    const entries = new Uint8Array(WALK_ENTRIES_MAX * WalkInodesEntry.size);
    const nr = await this.m.process.callers.lend(entries, async (entriesPtr) =>
      (await this.ask('WALK_INODES', dir, {
        entriesPtr, nrEntries: WALK_ENTRIES_MAX, index: WALK_META_SEQ, lastMajor: 1n << 63n,
      })).result);
    return WalkInodesEntry.decodeAll(entries, nr).map(({ ino }) => Number(ino));
  }

  /** Where operations of this mount wait for offline data; `dir` is any open directory or file. */
  async waiting(dir: number): Promise<{ ino: number; block: number }[]> {
    const ents = new Uint8Array(WAITERS_MAX * DataWaitingEntry.size);
    const nr = await this.m.process.callers.lend(ents, async (entsPtr) =>
      (await this.ask('DATA_WAITING', dir, { entsPtr, entsNr: WAITERS_MAX })).result);
    return DataWaitingEntry.decodeAll(ents, nr).map(({ ino, iblock }) =>
      ({ ino: Number(ino), block: Number(iblock) }));
  }
}
