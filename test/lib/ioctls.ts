/** Runs ioctls of the file system layer as the FUSE channel does, with this process as caller. */
import { CallerMemory } from '../../host/env/os/caller_mem.js';
import type { IoctlFrame } from '../../host/fs/ioctl/frame.js';
import type { IoctlDeps } from '../../host/fs/ioctl.js';
import { makeIoctls } from '../../host/fs/ioctl.js';
import type { IoctlName } from '../../host/fs/ioctl/table.js';
import { IOCTLS } from '../../host/fs/ioctl/table.js';
import type { Call, IoctlIn, IoctlOut } from '../../host/fs/vfs.js';
import type { Op } from '../../host/mount/op.js';
import { Wait } from '../../host/mount/op.js';

/** An operation that holds no locks; counts its unlock calls. */
export class NoLocks {
  unlocked = 0;
  unlockAll(): void { this.unlocked += 1; }
}

/** The ioctls with only the given dependencies. Every caller is privileged. */
export function ioctlsOf(d: Partial<IoctlDeps>): IoctlFrame {
  return makeIoctls({
    memory: new CallerMemory(() => undefined), capable: () => true, ...d,
  } as IoctlDeps);
}

export interface AskOptions {
  /** What the kernel copied in; by default nothing. */
  input?: Uint8Array;
  arg?: bigint;
  openFlags?: number;
  pid?: number;
  ino?: number;
  cmd?: number;
  outMaxBytes?: number;
  op?: Op;
}

export const newOut = (): IoctlOut => ({ result: 0, data: new Uint8Array(0) });

export function requestOf(name: IoctlName, o: AskOptions = {}): IoctlIn {
  const { cmd, output, arg } = IOCTLS[name];
  return {
    fh: o.openFlags ?? 0, cmd: o.cmd ?? cmd, arg: o.arg ?? 0n, input: o.input ?? new Uint8Array(0),
    outMaxBytes: o.outMaxBytes ?? (output === 'reply' ? arg.size : 0), isDir: false,
  };
}

/** @returns the result or the errno's name */
export async function ask(ioctls: IoctlFrame, name: IoctlName, o: AskOptions = {},
  out = newOut()): Promise<number | string> {
  const call = { pid: o.pid ?? process.pid } as Call;
  for (;;) {
    try {
      ioctls.run(o.op ?? new NoLocks() as unknown as Op, call, o.ino ?? 1, requestOf(name, o), out);
      return out.result;
    } catch (e) {
      const failed = e instanceof Wait
        ? await e.ready.then(() => null, (why: unknown) => why) : e;
      if (failed !== null) return (failed as { errno?: string }).errno ?? JSON.stringify(failed);
    }
  }
}
