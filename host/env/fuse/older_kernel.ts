/**
 * A FUSE device that imitates an older kernel, for testing the fallbacks.
 *
 * SCOUTFS_FUSE_MINOR=37 in the daemon's environment makes this kernel look like one that speaks
 * FUSE 7.37 (Linux 6.1). Later flags are removed from its INIT request, and later notifications are
 * rejected as an old kernel would reject them. The daemon's reply goes to the real kernel, which
 * then behaves as negotiated. So the suites can run with fallbacks on any kernel. Other behaviour
 * of old kernels is not imitated; use `scripts/in-older-kernel` for that.
 */
import { ERRNO } from '../../observe/errors.js';
import type { FuseDevice, FuseHandlers } from './connection.js';
import { REQUEST_OFF } from './slots.js';
import type { Slot } from './slots.js';

export const FUSE_MINOR_VARIABLE = 'SCOUTFS_FUSE_MINOR';

const OP_INIT = 26;
/** Offsets of the minor version and both flag words in INIT, including the 40-byte header. */
const [MINOR_AT, LOW_AT, HIGH_AT] = [44, 52, 56];
/** INIT flags with the minor version that introduced them. */
const FLAG_SINCE: readonly [bit: number, minor: number][] = [
  [28, 33], [29, 33], [30, 36], [32, 36], [33, 36], [34, 38], [35, 38], [36, 39], [37, 40],
  [38, 40], [39, 40], [40, 41], [41, 42], [42, 43],
];
/** Notifications with the minor version that introduced them. */
const NOTIFICATION_SINCE = new Map([[7, 40], [8, 44], [9, 45]]);

class OlderKernel implements FuseDevice {
  constructor(private readonly device: FuseDevice, private readonly minor: number) {}

  get slots(): FuseDevice['slots'] { return this.device.slots; }
  get release(): string | undefined { return this.device.release; }
  get handover(): FuseDevice['handover'] { return this.device.handover; }
  get replyBytes(): Uint8Array { return this.device.replyBytes; }
  get replyView(): DataView { return this.device.replyView; }

  start(handlers: FuseHandlers): void {
    this.device.start({
      request: (slot, lenBytes) => {
        if (slot.view.getUint32(REQUEST_OFF + 4, true) === OP_INIT) this.age(slot);
        handlers.request(slot, lenBytes);
      },
      served: (fromMs, toMs) => { handlers.served(fromMs, toMs); },
      idle: () => handlers.idle(),
      doIdleWork: () => handlers.doIdleWork(),
      end: (why) => { handlers.end(why); },
    });
  }

  reply(lenBytes: number): number { return this.device.reply(lenBytes); }
  replyData(data: Uint8Array): number { return this.device.replyData(data); }
  replyFromPool(data: Uint8Array): Promise<number> { return this.device.replyFromPool(data); }
  catchUp(): void { this.device.catchUp?.(); }
  close(): void { this.device.close(); }

  async notifyUnreadable(message: Uint8Array): Promise<number> {
    return await this.device.notifyUnreadable?.(message) ?? -ERRNO.ENOSYS;
  }

  notify(message: Uint8Array): Promise<number> {
    return this.knows(message) ? this.device.notify(message) : Promise.resolve(-ERRNO.EINVAL);
  }

  notifySync(message: Uint8Array): number {
    return this.knows(message) ? this.device.notifySync(message) : -ERRNO.EINVAL;
  }

  private knows(message: Uint8Array): boolean {
    const code = new DataView(message.buffer, message.byteOffset).getInt32(4, true);
    return (NOTIFICATION_SINCE.get(code) ?? 0) <= this.minor;
  }

  /** Removes from an INIT request what the older kernel would not have offered. */
  private age(slot: Slot): void {
    const put = (at: number, value: number): void => {
      slot.view.setUint32(REQUEST_OFF + at, value, true);
    };
    const word = (at: number, firstBit: number): number => FLAG_SINCE
      .filter(([bit, since]) => since > this.minor && bit >= firstBit && bit < firstBit + 32)
      .reduce((flags, [bit]) => flags & ~(1 << (bit - firstBit)),
        slot.view.getUint32(REQUEST_OFF + at, true)) >>> 0;
    put(MINOR_AT, Math.min(this.minor, slot.view.getUint32(REQUEST_OFF + MINOR_AT, true)));
    put(LOW_AT, word(LOW_AT, 0));
    put(HIGH_AT, word(HIGH_AT, 32));
  }
}

/** The device itself, or wrapped as an older kernel if the environment requests that. */
export function asTested(device: FuseDevice): FuseDevice {
  const minor = Number(process.env[FUSE_MINOR_VARIABLE] ?? NaN);
  return Number.isInteger(minor) ? new OlderKernel(device, minor) : device;
}
