/**
 * The archive ioctls of a file on a mount without a cluster (`fakemount.ts`), with this process as
 * the caller.
 */
import { constants as O } from 'node:fs';
import koffi from 'koffi';
import type { IoctlName } from '../../host/fs/ioctl/table.js';
import { IOCTLS, StatMore } from '../../host/fs/ioctl/table.js';
import type { Call, IoctlOut } from '../../host/fs/vfs.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import type { File } from './fakefile.js';
import type { FakeMount } from './fakemount.js';

export const BLOCK = 4096;
/** Data version of files that come from the archive. */
export const RESTORED = 7n;

export interface Caller {
  /** What the file was opened with. */
  flags?: number;
  uid?: number;
}

type Fields = Record<string, bigint | number>;

/** An ioctl with these fields, the others 0. @returns its result or errno, and what came back */
export async function ioctl(m: FakeMount, ino: number, name: IoctlName, fields: Fields | bigint,
  { flags = O.O_RDWR, uid = 0 }: Caller = {}): Promise<{ result: number | string; out: IoctlOut }> {
  const { cmd, arg } = IOCTLS[name];
  const out: IoctlOut = { result: 0, data: new Uint8Array(0) };
  const input = typeof fields === 'bigint'
    ? Buffer.from(koffi.decode(fields, 'uint8_t', arg.size)) : arg.encode(fields);
  const call: Call = { ...m.caller, pid: process.pid, uid, gid: uid };
  const request = {
    fh: flags, cmd, arg: typeof fields === 'bigint' ? fields : 0n, input,
    outMaxBytes: arg.size, isDir: false,
  };
  try {
    await m.run((op) => { m.fs.ioctl(op, call, ino, request, out); });
    return { result: out.result, out };
  } catch (e) {
    return { result: asScoutfsError(e).errno, out };
  }
}

/** An archive that knows the file's data version. */
export class Archive {
  constructor(readonly f: File) {}

  private async ask(name: IoctlName, fields: Fields, caller?: Caller): Promise<number | string> {
    return (await ioctl(this.f.m, this.f.ino, name, fields, caller)).result;
  }

  async stat(): Promise<{ dataVersion: bigint; onlineBlocks: bigint; offlineBlocks: bigint;
    metaSeq: bigint; dataSeq: bigint; }> {
    return StatMore.decode((await ioctl(this.f.m, this.f.ino, 'STAT_MORE', {})).out.data);
  }

  /** Online and offline blocks. */
  async blocks(): Promise<[number, number]> {
    const { onlineBlocks, offlineBlocks } = await this.stat();
    return [Number(onlineBlocks), Number(offlineBlocks)];
  }

  async release(block: number, lenBlocks: number, more: Fields = {}, caller?: Caller):
  Promise<number | string> {
    return this.ask('RELEASE', {
      offset: BigInt(block * BLOCK), length: BigInt(lenBlocks * BLOCK),
      dataVersion: (await this.stat()).dataVersion, ...more,
    }, caller);
  }

  async trim(block: number, lenBlocks: number): Promise<number | string> {
    return this.ask('TRIM_PAST_EOF', {
      offset: BigInt(block * BLOCK), length: BigInt(lenBlocks * BLOCK),
      dataVersion: (await this.stat()).dataVersion,
    });
  }

  async stage(offset: number, bytes: Uint8Array, more: Fields = {}, caller?: Caller):
  Promise<number | string> {
    // one that stays where it is
    const memory = Buffer.alloc(Math.max(bytes.length, 1));
    memory.set(bytes);
    const result = await this.ask('STAGE', {
      offset: BigInt(offset), length: bytes.length, bufPtr: koffi.address(memory),
      dataVersion: (await this.stat()).dataVersion, ...more,
    }, caller);
    return memory.length > 0 ? result : -1;
  }

  async punch(block: number, lenBlocks: number, more: Fields = {}, caller?: Caller):
  Promise<number | string> {
    return this.ask('PUNCH_OFFLINE', {
      offset: BigInt(block * BLOCK), len: BigInt(lenBlocks * BLOCK),
      dataVersion: (await this.stat()).dataVersion, ...more,
    }, caller);
  }

  /** Moves blocks of another file here. */
  async move(from: File, more: Fields, caller?: Caller): Promise<number | string> {
    return this.ask('MOVE_BLOCKS', {
      fromFd: BigInt(from.ino), dataVersion: (await this.stat()).dataVersion, ...more,
    }, caller);
  }

  setAttrX(fields: Fields, caller?: Caller): Promise<number | string> {
    return this.ask('SET_ATTR_X', fields, caller);
  }

  /** Makes a new file one that is in the archive only. */
  async restore(sizeBytes: number): Promise<number | string> {
    return this.ask('SETATTR_MORE', { dataVersion: RESTORED, iSize: BigInt(sizeBytes), flags: 1n });
  }
}
