/**
 * An open drive of the fake library, with the behaviour of the st driver.
 *
 * A drive opens only once at a time, and notices a cartridge only then. Closing, rewinding or
 * spacing backward after a write adds a file mark, and so does the death of the writer.
 */
import * as fs from 'node:fs';
import type { DriveHealth, DriveStatus, TapeDrive, TapeFailure, TapeFault } from '../../../../host/env/tape.js';
import { DriveBusy, TapeError } from '../../../../host/env/tape.js';
import { drain, loseWrites, release } from './buffer.js';
import { MARK, Medium } from './medium.js';
import type { Address, Completion, FakeProcess } from './process.js';
import type { DriveState, FakeState } from './state.js';
import { driveOf } from './state.js';
import { changeState } from './storage.js';
import type { Operation, Place } from './timing.js';
import { costOf, schedule } from './timing.js';

const LABEL_BYTES = 1024;
const WRITES: readonly Operation[] = ['write', 'mark', 'flush-mark', 'flush'];

type Readiness = 'ready' | 'not-ready' | 'empty';
type Action<T> = (s: FakeState, d: DriveState, medium: Medium) => T;

const failed = (kind: TapeFailure, why: string, fault?: TapeFault): TapeError =>
  new TapeError(kind, `fake drive: ${why}`, fault);

function isOpen(d: DriveState): boolean {
  if (d.openedBy === null) return false;
  try {
    return !/\) [ZX] /.test(fs.readFileSync(`/proc/${d.openedBy}/stat`, 'utf8'));
  } catch {
    return false;
  }
}

function readinessOf(s: FakeState, d: DriveState, nowMs: number): Readiness {
  if (d.loaded?.isEjected !== false) return 'empty';
  if (s.rejected[d.loaded.name] === 'open-fails') throw failed('device', 'Input/output error');
  return d.loaded.name in s.rejected || nowMs < d.calibratedAtMs ? 'not-ready' : 'ready';
}

function switchHost(dir: string, d: DriveState, host: string): void {
  if (d.lastHost !== null && d.lastHost !== host && d.loaded !== null) {
    const { file } = new Medium(dir, d.loaded.name).place(d.position);
    d.driverFiles[d.lastHost] = file + d.fileSkew;
    d.fileSkew = (d.driverFiles[host] ?? 0) - file;
  }
  d.lastHost = host;
}

function checkTransfer(s: FakeState, d: DriveState, medium: Medium, block: Uint8Array): void {
  const isDriveFault = d.isFaulty && block.length > LABEL_BYTES;
  if (isDriveFault && d.hasTapeAlert) throw failed('device', 'hardware fault', 'drive');
  if (isDriveFault ||
    (s.badFiles.length > 0 && s.badFiles.includes(`${medium.name}:${medium.place(d.position).file}`))) {
    throw failed('medium', 'medium error', d.hasTapeAlert ? 'cartridge' : 'unknown');
  }
}

export class FakeDrive implements TapeDrive {
  /** In one object, so that a wrapper from Object.create shares them. */
  private readonly flags =
    { isAtEndOfData: false, isClosed: false, isBusy: false, hasUnflushedWrites: false, isWriteBlocked: false };

  private constructor(private readonly caller: FakeProcess, private readonly address: Address,
    private readonly readiness: Readiness) {
    caller.onKill.add(this.onKill);
  }

  static open(caller: FakeProcess, address: Address): Promise<TapeDrive> {
    return caller.command(address, 'open', (s) => {
      const d = driveOf(s, address.drive);
      if (d.hosts?.includes(caller.host) === false) throw failed('device', 'no such device');
      if (d.isBroken) throw failed('device', 'Input/output error');
      if (isOpen(d)) throw new DriveBusy('fake drive: Device or resource busy');
      release(address.dir, d);
      const readiness = readinessOf(s, d, caller.nowMs());
      switchHost(address.dir, d, caller.host);
      d.openedBy = process.pid;
      return new FakeDrive(caller, address, readiness);
    });
  }

  status(): Promise<DriveStatus> {
    return this.command('status', (s, d) => {
      const name = this.readiness === 'ready' && d.loaded?.isEjected === false ? d.loaded.name : null;
      const at = name === null || d.isReset ? null : new Medium(this.address.dir, name).place(d.position);
      return { hasMedium: name !== null, isEmpty: name === null && this.readiness !== 'not-ready',
        isWriteProtected: s.writeProtected.includes(name ?? ''),
        file: at === null ? null : Math.max(0, at.file + d.fileSkew), block: at?.block ?? null,
        isAtEndOfData: this.flags.isAtEndOfData };
    });
  }

  health(): Promise<DriveHealth> {
    return this.command('health', (s, d) => {
      const cause = d.isFaulty ? 'drive' : (d.loaded?.name ?? '') in s.rejected ? 'cartridge' : 'unknown';
      const fault = d.hasTapeAlert ? cause : 'unknown';
      return { serial: `FAKE${this.address.drive}`, needsCleaning: d.needsCleaning, fault,
        alerts: { drive: ['hardware fault'], cartridge: ['cartridge memory failure'], unknown: [] }[fault] };
    });
  }

  rewind(): Promise<void> {
    return this.operate('rewind', (s, d) => {
      if (d.position > 0) s.counters.backwardMotions++;
      this.moveToStart(d);
    });
  }

  async spaceFiles(count: number): Promise<void> {
    if (count === 0) return;
    await this.operate('space', (s, d, medium) => {
      // st does not count the mark that it adds.
      if (count < 0 && d.isWriting) medium.write(d.position, MARK);
      if (count < 0 && d.position > 0) s.counters.backwardMotions++;
      d.isWriting = false;
      while (count > 0) {
        if (this.checkEnd(s, d, medium, 'device')) throw failed('end-of-data', 'end of data');
        if (medium.isMark(d.position++)) count--;
      }
      while (count < 0) {
        if (d.position === 0) throw failed('device', 'beginning of tape');
        if (medium.isMark(--d.position)) count++;
      }
    });
  }

  seekEndOfData(): Promise<void> {
    return this.operate('space', (s, d, medium) => {
      d.position = medium.length;
      d.isWriting = false;
      this.checkEnd(s, d, medium, 'device');
    });
  }

  read(buffer: Uint8Array): Promise<number | 'file-mark' | 'end-of-data'> {
    return this.operate('read', (s, d, medium) => {
      if (this.checkEnd(s, d, medium, 'medium')) return 'end-of-data';
      if (medium.isMark(d.position++)) return 'file-mark';
      const block = medium.read(d.position - 1);
      checkTransfer(s, d, medium, block);
      if (block.length > buffer.length) throw failed('medium', 'a block is too large', 'cartridge');
      buffer.set(block);
      s.counters.bytesRead += block.length;
      return block.length;
    });
  }

  write(block: Uint8Array): Promise<void> {
    return this.append('write', block);
  }

  async writeFileMark(flush: boolean): Promise<void> {
    await this.append(flush ? 'flush-mark' : 'mark', MARK);
    if (flush) await this.completeFlush();
  }

  async flush(): Promise<void> {
    await this.operate('flush', (_, d) => { d.isWriting = false; });
    await this.completeFlush();
  }

  eject(): Promise<void> {
    return this.operate('eject', (_, d) => {
      this.moveToStart(d);
      if (d.loaded !== null) d.loaded.isEjected = true;
    });
  }

  close(): Promise<void> {
    return this.caller.command(this.address, 'close', (s) => { this.release(s); });
  }

  private readonly onKill = (): void => { changeState(this.address.dir, (s) => { this.release(s); }); };

  private release(s: FakeState): void {
    if (!this.flags.isClosed) release(this.address.dir, driveOf(s, this.address.drive));
    this.flags.isClosed = true;
    this.caller.onKill.delete(this.onKill);
  }

  private moveToStart(d: DriveState): void {
    if (d.isReset) d.isWriting = false;
    drain(this.address.dir, d);
    Object.assign(d, { position: 0, fileSkew: 0, isReset: false, streaming: null });
    this.flags.hasUnflushedWrites = this.flags.isWriteBlocked = false;
  }

  /** @returns whether the tape is at the end of data @throws `kind` at a torn end */
  private checkEnd(s: FakeState, d: DriveState, medium: Medium, kind: TapeFailure): boolean {
    if (d.position < medium.length) return false;
    if (s.torn.includes(medium.name)) throw failed(kind, 'end of data not found');
    return this.flags.isAtEndOfData = true;
  }

  private append(op: Operation, block: Uint8Array): Promise<void> {
    return this.operate(op, (s, d, medium) => {
      if (block.length > 0) {
        if (medium.start(d.position) + block.length > (s.capacityBytes[medium.name] ?? Infinity)) {
          throw failed('end-of-medium', 'No space left on device');
        }
        checkTransfer(s, d, medium, block);
      }
      medium.write(d.position++, block);
      d.isWriting = block.length > 0;
      d.unflushedItems++;
      s.torn = s.torn.filter((name) => name !== medium.name);
      s.counters.bytesWritten += block.length;
    });
  }

  /** A separate step, so that a power cut during the flush still loses data. */
  private completeFlush(): Promise<void> {
    return this.caller.step(this.address.dir, (s) => {
      const d = driveOf(s, this.address.drive);
      if (d.isReset) throw failed('device', 'position lost');
      d.unflushedItems = 0;
      this.flags.hasUnflushedWrites = false;
    });
  }

  /** A command that needs a cartridge, and takes time. */
  private operate<T>(op: Operation, action: Action<T>): Promise<T> {
    const { dir, drive } = this.address;
    return this.command(op, (s, d, done) => {
      if (this.readiness === 'not-ready') throw failed('device', 'not ready');
      if (this.readiness === 'empty' || d.loaded?.isEjected !== false) throw failed('no-medium', 'no medium');
      if (d.isReset && op !== 'rewind' && op !== 'eject') throw failed('device', 'position lost');
      s.counters.operations++;
      this.flags.isAtEndOfData = false;
      const medium = new Medium(dir, d.loaded.name);
      if (WRITES.includes(op)) {
        if (this.flags.isWriteBlocked) throw failed('device', 'an earlier error may have lost buffered data');
        this.flags.hasUnflushedWrites = true;
        if (s.writeProtected.includes(medium.name)) throw failed('write-protected', 'write-protected');
      } else {
        d.unflushedItems = 0;
      }
      const place = (): Place => ({ item: d.position, byte: medium.start(d.position) * s.scale });
      const from = place();
      try {
        return action(s, d, medium);
      } finally {
        const cost = costOf(op, from, place());
        if (cost !== null) {
          done.atMs = schedule(dir, s, { ...cost, drive, cartridge: medium.name }, this.caller.clock?.monotonicMs());
        }
      }
    });
  }

  private async command<T>(op: Operation, action: (s: FakeState, d: DriveState, done: Completion) => T): Promise<T> {
    const { flags, address } = this;
    if (flags.isBusy) throw new Error(`fake drive: ${op} overlaps another call`);
    flags.isBusy = true;
    try {
      return await this.caller.command(address, op, (s, done) => {
        if (flags.isClosed) throw new Error(`fake drive: ${op} after close`);
        const d = driveOf(s, address.drive);
        if (d.deferredError !== null && d.unflushedItems > 0 && d.deferredError.after-- === 0) {
          loseWrites(address.dir, d, d.deferredError.lostItems);
          d.deferredError = null;
          throw failed('medium', 'deferred write error');
        }
        return action(s, d, done);
      });
    } catch (e) {
      if (flags.hasUnflushedWrites && e instanceof TapeError && e.kind !== 'end-of-medium') flags.isWriteBlocked = true;
      throw e;
    } finally {
      flags.isBusy = false;
    }
  }
}
