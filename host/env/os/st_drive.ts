/**
 * A tape drive through Linux's st driver (Documentation/scsi/st.rst).
 *
 * The device is opened with O_NONBLOCK, which succeeds without a cartridge and with a
 * write-protected one. The driver checks for a cartridge only in open(2).
 *
 * st does not report the end of data reliably. A blank cartridge and an unreadable block both give
 * EIO, and its EOD flag survives close(2), even if another host then moves the tape. If the drive
 * also sets the EOM bit, read(2) returns 0 as at a file mark, or (tgt) a buffer of stale bytes.
 * So every suspected end of data is confirmed by a READ command of our own (SG_IO), whose sense key
 * must be BLANK CHECK. Without CAP_SYS_RAWIO, spacing over one block provides that evidence.
 *
 * st also gives EIO for a hardware error, and hides the sense data. The TapeAlert log page (SG_IO)
 * tells the two apart. A drive reports a deferred write error or a reset only once, to any command,
 * so one that st may have missed blocks writes here.
 */
import { constants } from 'node:fs';
import { open, readFile, stat } from 'node:fs/promises';
import type { ErrnoName } from '../../observe/errors.js';
import { asScoutfsError, errnoError, errnoName } from '../../observe/errors.js';
import { lazyBindings } from '../ffi.js';
import type { DriveHealth, DriveStatus, TapeDrive, TapeFailure } from '../tape.js';
import { DriveBusy, TAPE_BLOCK_BYTES, TapeError } from '../tape.js';
import { TapeAlerts, parseSerial } from './tape_pages.js';

const ST_MAJOR = 9n;
const MINOR_NO_REWIND = 0x80n;
/**
 * The size of every read(2). None of our blocks fills it, so a full buffer is never data. It is
 * twice a block because tgt 1.0.85 transfers at most (request - block) bytes of a shorter block.
 */
const READ_BYTES = 2 * TAPE_BLOCK_BYTES;

/** From linux/mtio.h, for 64-bit little-endian hosts. */
const MTIOCTOP = 0x40086d01;
const MTIOCGET = 0x80306d02;
const MTGET = { bytes: 48, dsreg: 16, gstat: 24, fileno: 40, blkno: 44 } as const;
const BLOCK_SIZE_MASK = 0xffffff;
const GMT = {
  EOT: 0x20000000, EOD: 0x08000000, WR_PROT: 0x04000000, ONLINE: 0x01000000, DR_OPEN: 0x40000,
  CLN: 0x8000,
} as const;
export const MT = {
  FSF: 1, BSF: 2, FSR: 3, WEOF: 5, REW: 6, OFFL: 7, EOM: 12, SETBLK: 20, WEOFI: 35,
} as const;
/** MTEOM spaces over this many marks. The driver counts them all if the drive gives no residue. */
const SPACE_COUNT_MAX = 0x7fffff;
/** Options that move the tape at close(2), or make MTWEOF return early. The names are mt's. */
const UNSAFE_OPTIONS = { 'sysv': 0x1000, 'weof-no-wait': 0x8000 } as const;

/** From scsi/sg.h. */
const SG_IO = 0x2285;
const SG_DXFER_FROM_DEV = -3;
const SG_HEADER = {
  bytes: 88, id: 0, direction: 4, commandLength: 8, senseLength: 9, dataLength: 12, data: 16,
  command: 24, sense: 32, timeoutMs: 40,
} as const;
const SG_DATA_BYTES = 1024;
const SG_TIMEOUT_MS = 900_000;
const READ_6 = [0x08, 0, 0, SG_DATA_BYTES >> 8, 0, 0];
/** LOG SENSE for the current values of page 0x2e. */
const LOG_SENSE_TAPE_ALERT = [0x4d, 0, 0x40 | 0x2e, 0, 0, 0, 0, SG_DATA_BYTES >> 8, 0, 0];
const SENSE_BYTES = 64;
const SENSE_KEY = { HARDWARE_ERROR: 4, UNIT_ATTENTION: 6, BLANK_CHECK: 8 } as const;

interface ScsiReply {
  /** 0 without sense data. */
  senseKey: number;
  data: Buffer;
}

export interface StStatus {
  /** The GMT bits. */
  flags: number;
  /** 0 in variable-block mode. */
  blockBytes: number;
  file: number;
  block: number;
}

/** The system calls on an open st device. They throw errors that have an errno. */
export interface StCalls {
  operate(operation: number, count: number): Promise<void>;
  status(): Promise<StStatus>;
  read(buffer: Uint8Array): Promise<number>;
  write(block: Uint8Array): Promise<number>;
  /** Sends a READ past the driver. @returns its sense key, 0 if it has none */
  probe(): Promise<number>;
  /** Reads the TapeAlert log page, which clears its flags. */
  tapeAlert(): Promise<ScsiReply>;
  /** The kernel's copy of VPD page 0x80. */
  serialPage(): Promise<Buffer>;
  close(): Promise<void>;
}

const FAILURES: Partial<Record<ErrnoName, readonly [TapeFailure, string]>> = {
  ENOSPC: ['end-of-medium', 'the cartridge is full'],
  ENOMEDIUM: ['no-medium', 'the drive is empty; load a cartridge'],
  EACCES: ['write-protected', 'the cartridge is write-protected; reset its switch'],
};
const OPEN_FAILURES: Partial<Record<ErrnoName, string>> = {
  ENOENT: 'no such device; check the path, and that the st module is loaded',
  ENXIO: 'the drive is not connected; check its power and cable',
  EBUSY: 'another process has the drive open; fuser(1) shows which',
  EACCES: 'permission denied; run as root or as a member of the group "tape"',
};

class StDrive implements TapeDrive {
  /** The tape has moved in a way that the driver has not counted. */
  private isPositionLost = false;
  /** The last operation has confirmed the end of data. */
  private isAtEnd = false;
  private hasUnflushedWrites = false;
  /** Buffered data or the position may be lost. */
  private isWriteBlocked = false;
  private readonly alerts = new TapeAlerts();
  private readonly input = Buffer.alloc(READ_BYTES);

  constructor(private readonly path: string, private readonly calls: StCalls) {}

  async status(): Promise<DriveStatus> {
    const { flags, file, block } = await this.guard('read the status', this.calls.status());
    const isKnown = !this.isPositionLost && file >= 0 && file < SPACE_COUNT_MAX;
    return {
      hasMedium: (flags & GMT.ONLINE) !== 0,
      isEmpty: (flags & GMT.DR_OPEN) !== 0,
      isWriteProtected: (flags & GMT.WR_PROT) !== 0,
      file: isKnown ? file : null,
      block: isKnown && block >= 0 && !this.isAtEnd ? block : null,
      isAtEndOfData: this.isAtEnd || (flags & GMT.EOD) !== 0,
    };
  }

  async health(): Promise<DriveHealth> {
    const { flags } = await this.guard('read the status', this.calls.status());
    if (!this.hasUnflushedWrites) await this.readAlerts();
    const report = this.alerts.report();
    return { ...report, needsCleaning: report.needsCleaning || (flags & GMT.CLN) !== 0,
      serial: await this.calls.serialPage().then(parseSerial, () => null) };
  }

  async rewind(): Promise<void> {
    await this.guard('rewind', this.operate(MT.REW, 1));
    this.isPositionLost = this.hasUnflushedWrites = this.isWriteBlocked = false;
  }

  async spaceFiles(count: number): Promise<void> {
    if (count === 0) return;
    try {
      await this.operate(count > 0 ? MT.FSF : MT.BSF, Math.abs(count));
    } catch (e) {
      this.noteError(e);
      // Only a drive that reports the end of data also reports how many marks were left.
      if (!(await this.status()).isAtEndOfData) this.isPositionLost = true;
      if (count > 0 && isIoError(e) && await this.confirmEndOfData()) {
        throw new TapeError('end-of-data', `${this.path}: the recorded data ends before that file`);
      }
      if (isIoError(e)) await this.readAlerts();
      throw this.failure(`space over ${count} file marks`, e);
    }
  }

  async seekEndOfData(): Promise<void> {
    await this.guard('space to the end of data', this.operate(MT.EOM, 1));
  }

  async read(buffer: Uint8Array): Promise<number | 'file-mark' | 'end-of-data'> {
    this.isAtEnd = false;
    const before = await this.status();
    let error: unknown = errnoError('EIO');
    try {
      const length = await this.calls.read(this.input);
      if (length > 0 && length < READ_BYTES) {
        if (length > buffer.length) throw errnoError('ENOMEM');
        buffer.set(this.input.subarray(0, length));
        return length;
      }
      if (((await this.calls.status()).flags & (GMT.EOD | GMT.EOT)) === 0) {
        if (length === 0) return 'file-mark';
        throw errnoError('ENOMEM');
      }
    } catch (e) {
      this.noteError(e);
      if (asScoutfsError(e).errno === 'ENOMEM') {
        throw new TapeError('medium', `${this.path}: a block is too large; another program has ` +
          'written this cartridge', 'cartridge');
      }
      if (!isIoError(e)) throw this.failure('read', e);
      error = e;
    }
    // A failed read can pass the bad block. A cartridge with only that block is not blank.
    if (before.file === 0 && before.block === 0) await this.rewind();
    if (await this.confirmEndOfData()) return 'end-of-data';
    throw await this.transferFailure('read', error, before);
  }

  async write(block: Uint8Array): Promise<void> {
    await this.writing('write', async () => {
      if (await this.calls.write(block) !== block.length) throw errnoError('ENOSPC');
    });
  }

  async writeFileMark(flush: boolean): Promise<void> {
    await this.writing('write a file mark', () => this.operate(flush ? MT.WEOF : MT.WEOFI, 1));
    this.hasUnflushedWrites = !flush;
  }

  async flush(): Promise<void> {
    await this.writing('flush', () => this.operate(MT.WEOF, 0).catch((e: unknown) => {
      // st reports the early warning of an asynchronous write instead of sending the command.
      if (asScoutfsError(e).errno !== 'ENOSPC') throw e;
      return this.operate(MT.WEOF, 0);
    }));
    this.hasUnflushedWrites = false;
  }

  async eject(): Promise<void> {
    // Without a unit attention from the drive, st keeps its counts for the next cartridge.
    await this.rewind();
    await this.guard('eject', this.operate(MT.OFFL, 1));
  }

  async close(): Promise<void> {
    await this.guard('close', this.calls.close());
  }

  async useVariableBlocks(): Promise<void> {
    const { flags, blockBytes } = await this.calls.status().catch(async (e: unknown) => {
      // After a reset, older kernels refuse even MTIOCGET until the tape is rewound.
      if (isIoError(e)) await this.rewind();
      return this.guard('read the status', this.calls.status());
    });
    if ((flags & GMT.ONLINE) === 0 || blockBytes === 0) return;
    // After a reset the driver refuses this until the tape is rewound.
    await this.operate(MT.SETBLK, 0).catch(async () => {
      await this.rewind();
      await this.guard('select variable-block mode', this.operate(MT.SETBLK, 0));
    });
  }

  /** The tape moves if this is not the end of data. */
  private async confirmEndOfData(): Promise<boolean> {
    const isEnd = await this.calls.probe().then((key) => {
      this.noteSense(key);
      return key === SENSE_KEY.BLANK_CHECK;
    }, async (e: unknown) => {
      if (asScoutfsError(e).errno !== 'EPERM') return false;
      const hasMoved = await this.operate(MT.FSR, 1).then(() => true, () => false);
      return !hasMoved && (await this.status()).isAtEndOfData;
    });
    if (!isEnd) this.isPositionLost = true;
    // Spacing by 0 clears the driver's EOT flag, which would fail the next write with ENOSPC.
    else await this.operate(MT.FSR, 0).catch(() => undefined);
    this.isAtEnd = isEnd;
    return isEnd;
  }

  private async writing(action: string, call: () => Promise<void>): Promise<void> {
    if (this.isWriteBlocked) {
      throw new TapeError('device', `${this.path}: cannot ${action}: an earlier error or reset ` +
        'may have lost buffered data; see the kernel log');
    }
    this.isAtEnd = false;
    this.hasUnflushedWrites = true;
    await call().catch(async (e: unknown) => { throw await this.transferFailure(action, e); });
  }

  /** Learns nothing without CAP_SYS_RAWIO, or from a drive without TapeAlert. */
  private async readAlerts(): Promise<void> {
    const reply = await this.calls.tapeAlert().catch(() => null);
    if (reply === null) return;
    this.noteSense(reply.senseKey);
    this.alerts.addPage(reply.data);
  }

  /** For the result of a command that st has not seen. */
  private noteSense(key: number): void {
    if (key === SENSE_KEY.HARDWARE_ERROR) this.alerts.addHardwareError();
    if (key === SENSE_KEY.UNIT_ATTENTION) this.isPositionLost = this.isWriteBlocked = true;
  }

  private noteError(e: unknown): void {
    if (this.hasUnflushedWrites && asScoutfsError(e).errno !== 'ENOSPC') this.isWriteBlocked = true;
  }

  private operate(operation: number, count: number): Promise<void> {
    this.isAtEnd = false;
    return this.calls.operate(operation, count);
  }

  /** EIO is a medium error, unless the drive is not ready, was reset or reports its own fault. */
  private async transferFailure(action: string, e: unknown, before?: DriveStatus):
  Promise<TapeError> {
    if (!isIoError(e)) return this.failure(action, e);
    const { flags, file } = await this.guard(action, this.calls.status());
    await this.readAlerts();
    const wasReset = file < 0 && before?.file !== null;
    return this.failure(action, e, (flags & GMT.ONLINE) === 0 || wasReset ? 'device' : 'medium');
  }

  private failure(action: string, e: unknown, otherwise: TapeFailure = 'device'): TapeError {
    this.noteError(e);
    const { errno } = asScoutfsError(e);
    const { fault, alerts } = this.alerts.report();
    if (errno === 'EIO' && fault !== 'unknown') {
      return new TapeError(fault === 'drive' ? 'device' : otherwise,
        `${this.path}: cannot ${action}: the drive reports: ${alerts.join(', ')}`, fault);
    }
    const [kind, cause] = FAILURES[errno] ?? [otherwise, `${errno}; see the kernel log`];
    return new TapeError(kind, `${this.path}: cannot ${action}: ${cause}`);
  }

  private guard<T>(action: string, call: Promise<T>): Promise<T> {
    return call.catch((e: unknown) => { throw this.failure(action, e); });
  }
}

function isIoError(e: unknown): boolean {
  return asScoutfsError(e).errno === 'EIO';
}

/** A drive on top of `calls`, which it closes if it cannot be set up. */
export async function stDriveOn(path: string, calls: StCalls): Promise<TapeDrive> {
  const drive = new StDrive(path, calls);
  await drive.useVariableBlocks().catch(async (e: unknown) => {
    await calls.close().catch(() => undefined);
    throw e;
  });
  return drive;
}

const libc = lazyBindings((ffi) => {
  const call = ffi.func('int ioctl(int fd, ulong request, void *arg)');
  return {
    address: (bytes: Uint8Array) => ffi.address(bytes),
    // In the thread pool, because spacing and rewinding take minutes.
    ioctl: (fd: number, request: number, arg: Uint8Array) => new Promise<void>((done, fail) => {
      call.async(fd, request, arg, (error, result) => {
        if (error === null && result >= 0) done();
        else fail(error ?? errnoError(errnoName(ffi.errno())));
      });
    }),
  };
});
type Libc = NonNullable<ReturnType<typeof libc>>;

async function sendCommand(c: Libc, fd: number, cdb: readonly number[]): Promise<ScsiReply> {
  const header = Buffer.alloc(SG_HEADER.bytes);
  // One allocation, so that reading the sense data afterwards keeps all of it alive.
  const memory = Buffer.alloc(SG_DATA_BYTES + SENSE_BYTES + cdb.length);
  const sense = memory.subarray(SG_DATA_BYTES, SG_DATA_BYTES + SENSE_BYTES);
  const command = memory.subarray(SG_DATA_BYTES + SENSE_BYTES);
  command.set(cdb);
  header.write('S', SG_HEADER.id);
  header.writeInt32LE(SG_DXFER_FROM_DEV, SG_HEADER.direction);
  header.writeUInt8(command.length, SG_HEADER.commandLength);
  header.writeUInt8(SENSE_BYTES, SG_HEADER.senseLength);
  header.writeUInt32LE(SG_DATA_BYTES, SG_HEADER.dataLength);
  header.writeBigUInt64LE(c.address(memory), SG_HEADER.data);
  header.writeBigUInt64LE(c.address(command), SG_HEADER.command);
  header.writeBigUInt64LE(c.address(sense), SG_HEADER.sense);
  header.writeUInt32LE(SG_TIMEOUT_MS, SG_HEADER.timeoutMs);
  await c.ioctl(fd, SG_IO, header);
  // Response codes 0x72 and 0x73 are the descriptor format, 0x70 and 0x71 the fixed one.
  const senseKey = sense.readUInt8((sense.readUInt8(0) & 0x7e) === 0x72 ? 1 : 2) & 0x0f;
  return { senseKey, data: memory.subarray(0, SG_DATA_BYTES) };
}

async function openCalls(c: Libc, path: string, rdev: bigint): Promise<StCalls> {
  const file = await open(path, constants.O_RDWR | constants.O_NONBLOCK);
  return {
    operate: (operation, count) =>
      c.ioctl(file.fd, MTIOCTOP, new Uint8Array(Int32Array.of(operation, count).buffer)),
    status: async () => {
      const reply = Buffer.alloc(MTGET.bytes);
      await c.ioctl(file.fd, MTIOCGET, reply);
      return {
        flags: reply.readUInt32LE(MTGET.gstat),
        blockBytes: reply.readUInt32LE(MTGET.dsreg) & BLOCK_SIZE_MASK,
        file: reply.readInt32LE(MTGET.fileno),
        block: reply.readInt32LE(MTGET.blkno),
      };
    },
    read: async (buffer) => (await file.read(buffer, 0, buffer.length, null)).bytesRead,
    write: async (block) => (await file.write(block, 0, block.length, null)).bytesWritten,
    probe: async () => (await sendCommand(c, file.fd, READ_6)).senseKey,
    tapeAlert: () => sendCommand(c, file.fd, LOG_SENSE_TAPE_ALERT),
    serialPage: () => serialPageOf(rdev),
    close: () => file.close(),
  };
}

/**
 * Why a device must not be used; null if it may be.
 * @param rdev of a character device, else null @param options its st options, from sysfs
 */
export function whyUnusable(rdev: bigint | null, options: number): string | null {
  if (rdev === null || (rdev >> 8n & 0xfffn) !== ST_MAJOR) {
    return 'not a SCSI tape device; use one such as /dev/nst0';
  }
  if ((rdev & MINOR_NO_REWIND) === 0n) {
    return 'this device rewinds when it is closed; use the no-rewind device, such as /dev/nst0';
  }
  const [name] = Object.entries(UNSAFE_OPTIONS).find(([, bit]) => (options & bit) !== 0) ?? [];
  return name === undefined ? null
    : `the st option ${name} is not supported; clear it with: mt -f DEVICE stclearoptions ${name}`;
}

function sysfsDir(rdev: bigint): string {
  return `/sys/dev/char/${ST_MAJOR}:${rdev & 0xffn | rdev >> 12n & 0xfff00n}`;
}

async function optionsOf(rdev: bigint): Promise<number> {
  return Number(await readFile(`${sysfsDir(rdev)}/options`, 'utf8').catch(() => '0'));
}

const serialPageOf = (rdev: bigint): Promise<Buffer> =>
  readFile(`${sysfsDir(rdev)}/device/vpd_pg80`);

export function stSerialOf(path: string): Promise<string | null> {
  return stat(path, { bigint: true }).then(({ rdev }) => serialPageOf(rdev))
    .then(parseSerial, () => null);
}

/** The device is checked before it is opened: closing a rewinding device would move the tape. */
export async function openStDrive(path: string): Promise<TapeDrive> {
  const refuse = (cause: string): TapeError => new TapeError('device', `${path}: ${cause}`);
  const openFailed = (e: unknown): never => {
    const { errno } = asScoutfsError(e);
    const why = OPEN_FAILURES[errno] ?? `cannot open the drive: ${errno}; see the kernel log`;
    throw errno === 'EBUSY' ? new DriveBusy(`${path}: ${why}`) : refuse(why);
  };
  const found = await stat(path, { bigint: true }).catch(openFailed);
  const cause = whyUnusable(found.isCharacterDevice() ? found.rdev : null,
    await optionsOf(found.rdev));
  if (cause !== null) throw refuse(cause);
  const c = libc();
  if (c === null) throw refuse('ioctl(2) cannot be called on this platform (no koffi)');
  return stDriveOn(path, await openCalls(c, path, found.rdev).catch(openFailed));
}
