/**
 * Measures the per-request overhead of latency metrics, in nanoseconds. The channel runs on an
 * in-memory device, in batches that alternate between timing enabled and disabled.
 *
 * A batch is shorter than a scheduler time slice, so the median batch is not preempted.
 */
import type { FuseDevice, FuseHandlers } from '../../host/env/fuse/connection.js';
import { REQUEST_OFF, SlotPool } from '../../host/env/fuse/slots.js';
import type { OpSource } from '../../host/fs/vfs.js';
import type { ChannelHooks } from '../../host/fuse/channel.js';
import { Channel } from '../../host/fuse/channel.js';
import { OP } from '../../host/fuse/protocol.js';
import { OpTimes } from '../../host/observe/op_times.js';
import type { Op } from '../../host/mount/op.js';
import { median } from '../values.js';

const REQUESTS = 1000;
const BLOCKS = 4000;
const GETATTR_BYTES = 56;

/** Discards replies. Reads the clock as often as the real FUSE device does. */
class MemoryDevice implements FuseDevice {
  readonly slots = new SlotPool(4);
  readonly replyBytes = new Uint8Array(4096);
  readonly replyView = new DataView(this.replyBytes.buffer);
  private handlers!: FuseHandlers;
  private readonly slot = this.slots.take();

  start(handlers: FuseHandlers): void { this.handlers = handlers; }
  reply(): number { return 0; }
  replyData(): number { return 0; }
  replyFromPool(): Promise<number> { return Promise.resolve(0); }
  notify(): Promise<number> { return Promise.resolve(0); }
  notifySync(): number { return 0; }
  close(): void { /* nothing is open */ }

  /** Delivers the same request repeatedly. @returns nanoseconds per request */
  block(): number {
    const v = this.slot.view;
    v.setUint32(REQUEST_OFF, GETATTR_BYTES, true);
    v.setUint32(REQUEST_OFF + 4, OP.GETATTR, true);
    const startMs = performance.now();
    let atMs = startMs;
    for (let i = 0; i < REQUESTS; i++) {
      this.handlers.request(this.slot, GETATTR_BYTES);
      const nowMs = performance.now();
      this.handlers.served(atMs, nowMs);
      atMs = nowMs;
    }
    return (atMs - startMs) * 1e6 / REQUESTS;
  }
}

/** @returns nanoseconds per request, without and with timing */
export function channelNs(): [without: number, measured: number] {
  const device = new MemoryDevice();
  const nothing = (): undefined => undefined;
  const op = {} as Op;
  const ops: OpSource = { begin: () => op, end: nothing };
  const hooks: ChannelHooks = {
    handle: (r) => { channel.reply(r, 0); return undefined; },
    admits: () => false, dismiss: () => true, endsDataWait: () => true,
    isDying: () => false, nowMs: () => performance.now(), after: nothing,
    finished: nothing, forget: nothing, ready: nothing, refused: nothing, end: nothing,
    fatal: nothing, log: nothing,
  };
  const channel = new Channel(device, ops, hooks, { acl: false });
  channel.start();
  const times = new OpTimes();
  const blocks: [number[], number[]] = [[], []];
  for (let i = 0; i < BLOCKS; i++) {
    const isMeasured = i % 2 === 1;
    channel.times = isMeasured ? times : null;
    blocks[isMeasured ? 1 : 0].push(device.block());
  }
  return [median(blocks[0]), median(blocks[1])];
}
