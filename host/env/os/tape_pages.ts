/**
 * The SCSI pages in which a tape drive describes itself: TapeAlert and the serial number.
 *
 * Invariant: a fault is attributed to the cartridge only if no flag points to the drive.
 */
import type { DriveHealth, TapeFault } from '../tape.js';

const TAPE_ALERT_PAGE = 0x2e;
const SERIAL_PAGE = 0x80;
/** Of a page, and of a log parameter. */
const HEADER_BYTES = 4;
const [CLEAN_NOW, CLEAN_PERIODIC, HARDWARE_A] = [0x14, 0x15, 0x1e];

/** Flags 3, 5 and 6 are omitted: they report a failed transfer, which can have either cause. */
const FLAGS: readonly (readonly [flag: number, fault: TapeFault, text: string])[] = [
  [0x04, 'cartridge', 'faulty cartridge'],
  [0x07, 'unknown', 'cartridge at end of life'],
  [0x0c, 'unknown', 'unsupported cartridge format'],
  [0x0d, 'cartridge', 'mechanical cartridge failure'],
  [0x0e, 'cartridge', 'snapped tape'],
  [0x0f, 'cartridge', 'cartridge memory failure'],
  [CLEAN_NOW, 'drive', 'cleaning required'],
  [CLEAN_PERIODIC, 'unknown', 'periodic cleaning due'],
  [0x16, 'unknown', 'expired cleaning cartridge'],
  [0x1a, 'drive', 'cooling fan failure'],
  [HARDWARE_A, 'drive', 'hardware fault'],
  [0x1f, 'drive', 'hardware fault in self-test'],
  [0x20, 'drive', 'host interface fault'],
  [0x24, 'drive', 'temperature out of range'],
  [0x25, 'drive', 'voltage out of range'],
  [0x26, 'unknown', 'drive failure predicted'],
];

function bodyOf(page: Buffer): Buffer {
  const length = page.length < HEADER_BYTES ? 0 : page.readUInt16BE(2);
  return page.subarray(HEADER_BYTES, HEADER_BYTES + length);
}

/** Accumulates the flags, because the drive clears them when they are read. */
export class TapeAlerts {
  private readonly flags = new Set<number>();

  addPage(page: Buffer): void {
    if (((page[0] ?? 0) & 0x3f) !== TAPE_ALERT_PAGE) return;
    let rest = bodyOf(page);
    while (rest.length > HEADER_BYTES) {
      if ((rest.readUInt8(HEADER_BYTES) & 1) !== 0) this.flags.add(rest.readUInt16BE(0));
      rest = rest.subarray(HEADER_BYTES + rest.readUInt8(3));
    }
  }

  addHardwareError(): void {
    this.flags.add(HARDWARE_A);
  }

  report(): Omit<DriveHealth, 'serial'> {
    const set = FLAGS.filter(([flag]) => this.flags.has(flag));
    const has = (wanted: TapeFault): boolean => set.some(([, fault]) => fault === wanted);
    return {
      needsCleaning: this.flags.has(CLEAN_NOW) || this.flags.has(CLEAN_PERIODIC),
      fault: has('drive') ? 'drive' : has('cartridge') ? 'cartridge' : 'unknown',
      alerts: set.map(([, , text]) => text),
    };
  }
}

export function parseSerial(page: Buffer): string | null {
  const serial = bodyOf(page).toString('latin1').replace(/[^!-~]/g, '');
  return page[1] === SERIAL_PAGE && serial !== '' ? serial : null;
}
