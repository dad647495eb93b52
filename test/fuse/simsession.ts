/**
 * A session over the file system in memory, with a simulated device and clock and one open file:
 * for tests that control the kernel's state and behaviour.
 */
import t from 'tap';
import { MemFs, memCaching, memOps } from '../../bench/macro/memfs.js';
import type { KernelSizes } from '../../host/env/fuse/kernel_size.js';
import type { DrainMode } from '../../host/fs/vfs.js';
import { SET_MODE, SET_SIZE } from '../../host/fs/vfs.js';
import { NOTIFY, OP, getNodeId } from '../../host/fuse/protocol.js';
import { Request } from '../../host/fuse/request.js';
import type { SessionHooks, SessionOptions, SessionParts } from '../../host/fuse/session.js';
import { FuseSession } from '../../host/fuse/session.js';
import { MODE_NULL, MODE_WRITE } from '../../host/mount/op.js';
import { ERRNO } from '../../host/observe/errors.js';
import { SimClock } from '../lib/simclock.js';
import { SimDevice, body, requestBytes } from './simdevice.js';

export const [ROOT, O_WRONLY] = [1, 1];

/** The file is `f` in the root, and empty. @param isOld the kernel has the features of Linux 6.1 */
export async function simSession(sizes: KernelSizes, isOld = false,
  extra: SessionOptions & Partial<SessionParts & Pick<SessionHooks, 'log'>> = {}) {
  const [device, clock] = [new SimDevice(), new SimClock()];
  const vfs = Object.assign(new MemFs(), { flush: () => undefined });
  const fail = (message: string) => { t.fail(message); };
  const session = new FuseSession(
    { device, clock, vfs, ops: memOps, caching: memCaching, sizes, isDying: () => false, ...extra },
    { end: () => undefined, fatal: fail, log: extra.log ?? fail }, extra);
  session.start();
  if (isOld) device.onNotify = (code) => (code >= NOTIFY.INC_EPOCH ? -ERRNO.EINVAL : 0);
  device.request(OP.INIT, 2, 0,
    body(7, isOld ? 38 : 45, 131072, 0xffffffff, isOld ? 0 : 0xffffffff, new Uint8Array(44)));
  await session.agreed();
  device.answer();
  device.request(OP.CREATE, 4, ROOT, body(O_WRONLY, 0o100644, 0, 0, 'f'));
  const entry = device.answer().body;
  const ino = getNodeId(new DataView(entry.buffer, entry.byteOffset), 0);
  const [op, call] = [memOps.begin(false), new Request(device.slots)];
  let last = 4;
  return {
    session, device, clock, vfs, ino,
    /** Changes the file as another mount does, without the kernel's knowledge. */
    appendDirectly: (text: string) => vfs.write(op, call, ino, { fh: 0, offset: 0, writtenAt: 0,
      data: Buffer.from(text), append: true, cached: false, killSuidgid: false }),
    chmodDirectly: (mode: number) => {
      vfs.setattr(op, call, ino, { ...call.set, valid: SET_MODE, mode }, call.entry);
    },
    truncateDirectly: (size: number) => {
      vfs.setattr(op, call, ino, { ...call.set, valid: SET_SIZE, size }, call.entry);
    },
    attrDirectly: () => {
      vfs.getattr(op, call, ino, call.entry);
      return { ...call.entry.attr };
    },
    lastUnique: () => last,
    loseLock: (from: DrainMode = MODE_WRITE) => session.drain.drain(0, from, MODE_NULL),
    /** @returns a function that advances the clock and returns the reply, if there is one */
    send: (tid: number, opcode: number, nodeid: number, ...parts: Parameters<typeof body>) => {
      const unique = last += 2;
      const bytes = requestBytes(opcode, unique, nodeid, body(...parts));
      new DataView(bytes.buffer).setUint32(32, tid, true);
      device.raw(bytes);
      return async (afterMs: number) => {
        await clock.advance(afterMs);
        return device.replies.find((r) => r.unique === unique);
      };
    },
  };
}
