/**
 * A tape drive and changer in a directory, shared by processes, that behave like st and mtx.
 *
 *   library.json      slots, drive position, switches, faults and counters
 *   NAME.index        8 bytes per block or file mark: the end of its data in NAME.data
 *   NAME.data         the blocks
 *
 * A write discards all that follows. Closing, rewinding or spacing backward after a write adds a
 * file mark, and so does the death of the writer. The drive opens only once at a time.
 */
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import type { DriveStatus, TapeChanger, TapeDevices, TapeDrive } from '../../../host/env/tape.js';
import { TapeError } from '../../../host/env/tape.js';

export interface Counters {
  loads: number;
  /** Rewinds and backward spacing that moved the tape; not the rewind of an eject. */
  backwardMotions: number;
  /** Every operation that needs a cartridge. */
  operations: number;
}

export interface FakeState extends Counters {
  slots: (string | null)[];
  loaded: { name: string; sourceSlot: number | null; isEjected: boolean } | null;
  capacityBytes: Record<string, number>;
  writeProtected: string[];
  /** Files, as NAME:NUMBER, whose blocks cannot be read or written. */
  badFiles: string[];
  /** The index of the next block or mark. */
  position: number;
  /** The error of the driver's file number, as after another host has moved the tape. */
  fileSkew: number;
  /** After a bus reset, only a rewind works. */
  isReset: boolean;
  isBroken: boolean;
  isWriting: boolean;
  openedBy: number | null;
  /** Stops the writer before this many more blocks and marks have been written. */
  crash: { after: number; how: 'kill' | 'power-loss' } | null;
}

export function readState(dir: string): FakeState {
  return JSON.parse(fs.readFileSync(join(dir, 'library.json'), 'utf8')) as FakeState;
}

export function writeState(dir: string, state: FakeState): void {
  const temporary = join(dir, `library.${process.pid}`);
  fs.writeFileSync(temporary, JSON.stringify(state));
  fs.renameSync(temporary, join(dir, 'library.json'));
}

export function changeState<T>(dir: string, change: (state: FakeState) => T): T {
  const state = readState(dir);
  try {
    return change(state);
  } finally {
    writeState(dir, state);
  }
}

/** The recording on one cartridge. An item of length 0 is a file mark. */
export class Medium {
  private readonly ends: number[];
  private readonly path: string;

  constructor(dir: string, name: string) {
    this.path = join(dir, name);
    const index = fs.readFileSync(`${this.path}.index`, { flag: 'a+' });
    this.ends = Array.from({ length: index.length / 8 }, (_, i) => index.readDoubleLE(8 * i));
  }

  get length(): number {
    return this.ends.length;
  }

  start(item: number): number {
    return this.ends[item - 1] ?? 0;
  }

  isMark(item: number): boolean {
    return this.ends[item] === this.start(item);
  }

  place(item: number): { file: number; block: number } {
    let [file, block] = [0, 0];
    for (let i = 0; i < item; i++) [file, block] = this.isMark(i) ? [file + 1, 0] : [file, block + 1];
    return { file, block };
  }

  read(item: number): Buffer {
    const block = Buffer.alloc(this.start(item + 1) - this.start(item));
    const fd = fs.openSync(`${this.path}.data`, 'r');
    fs.readSync(fd, block, 0, block.length, this.start(item));
    fs.closeSync(fd);
    return block;
  }

  write(item: number, block: Uint8Array): void {
    const end = Buffer.alloc(8);
    end.writeDoubleLE(this.start(item) + block.length);
    for (const [suffix, size, bytes] of
      [['data', this.start(item), block], ['index', 8 * item, end]] as const) {
      const fd = fs.openSync(`${this.path}.${suffix}`, 'a');
      fs.ftruncateSync(fd, size);
      fs.writeFileSync(fd, bytes);
      fs.closeSync(fd);
    }
    this.ends.splice(item, Infinity, end.readDoubleLE());
  }

  /** The contents of each file; the last one has no mark. */
  files(): Buffer[] {
    const files: Buffer[][] = [[]];
    for (let i = 0; i < this.length; i++) {
      if (this.isMark(i)) files.push([]);
      else files.at(-1)?.push(this.read(i));
    }
    return files.map((blocks) => Buffer.concat(blocks));
  }
}

const MARK = new Uint8Array(0);

/** Adds the file mark that the driver owes after a write. */
export function finishWrite(dir: string, s: FakeState): void {
  if (s.isWriting && s.loaded !== null) new Medium(dir, s.loaded.name).write(s.position++, MARK);
  s.isWriting = false;
}

function isOpen(s: FakeState): boolean {
  if (s.openedBy === null) return false;
  try {
    return !/\) [ZX] /.test(fs.readFileSync(`/proc/${s.openedBy}/stat`, 'utf8'));
  } catch {
    return false;
  }
}

const later = <T>(action: () => T): Promise<T> => Promise.resolve().then(action);

class FakeDrive implements TapeDrive {
  private isAtEndOfData = false;

  constructor(private readonly dir: string) {
    changeState(dir, (s) => {
      if (s.isBroken) throw new TapeError('device', 'fake drive: Input/output error');
      if (isOpen(s)) throw new TapeError('device', 'fake drive: Device or resource busy');
      finishWrite(dir, s);
      s.openedBy = process.pid;
    });
  }

  status(): Promise<DriveStatus> {
    return later(() => {
      const s = readState(this.dir);
      const name = s.loaded?.isEjected === false ? s.loaded.name : null;
      const at = name === null || s.isReset ? null : new Medium(this.dir, name).place(s.position);
      return { hasMedium: name !== null, isWriteProtected: s.writeProtected.includes(name ?? ''),
        file: at === null ? null : Math.max(0, at.file + s.fileSkew), block: at?.block ?? null,
        isAtEndOfData: this.isAtEndOfData };
    });
  }

  rewind(): Promise<void> {
    return this.operate((s) => {
      finishWrite(this.dir, s);
      if (s.position > 0) s.backwardMotions++;
      Object.assign(s, { position: 0, fileSkew: 0, isReset: false });
    }, true);
  }

  spaceFiles(count: number): Promise<void> {
    return this.operate((s, _, name) => {
      if (count < 0) {
        // st does not count the mark that it adds.
        if (s.isWriting) count--;
        finishWrite(this.dir, s);
        if (s.position > 0) s.backwardMotions++;
      }
      s.isWriting = false;
      const medium = new Medium(this.dir, name);
      while (count > 0) {
        this.isAtEndOfData = s.position === medium.length;
        if (this.isAtEndOfData) throw new TapeError('end-of-data', 'fake drive: end of data');
        if (medium.isMark(s.position++)) count--;
      }
      while (count < 0) {
        if (s.position === 0) throw new TapeError('device', 'fake drive: beginning of tape');
        if (medium.isMark(--s.position)) count++;
      }
    });
  }

  seekEndOfData(): Promise<void> {
    return this.operate((s, medium) => {
      s.position = medium.length;
      this.isAtEndOfData = true;
    });
  }

  read(buffer: Uint8Array): Promise<number | 'file-mark' | 'end-of-data'> {
    return this.operate((s, medium, name) => {
      this.isAtEndOfData = s.position === medium.length;
      if (this.isAtEndOfData) return 'end-of-data';
      if (medium.isMark(s.position++)) return 'file-mark';
      const block = medium.read(s.position - 1);
      if (block.length > buffer.length || (s.badFiles.length > 0 &&
        s.badFiles.includes(`${name}:${medium.place(s.position).file}`))) {
        throw new TapeError('medium', 'fake drive: medium error');
      }
      buffer.set(block);
      return block.length;
    });
  }

  write(block: Uint8Array): Promise<void> {
    return this.operate((s, medium, name) => {
      if (s.writeProtected.includes(name)) {
        throw new TapeError('write-protected', 'fake drive: write-protected');
      }
      if (s.crash !== null && s.crash.after-- === 0) {
        writeState(this.dir,
          { ...s, crash: null, isWriting: s.isWriting && s.crash.how === 'kill' });
        process.kill(process.pid, 'SIGKILL');
      }
      if (block.length > 0) {
        if (medium.start(s.position) + block.length > (s.capacityBytes[name] ?? Infinity)) {
          throw new TapeError('end-of-medium', 'fake drive: No space left on device');
        }
        if (s.badFiles.length > 0 && s.badFiles.includes(`${name}:${medium.place(s.position).file}`)) {
          throw new TapeError('medium', 'fake drive: medium error');
        }
      }
      medium.write(s.position++, block);
      s.isWriting = block.length > 0;
    });
  }

  writeFileMark(): Promise<void> {
    return this.write(MARK);
  }

  eject(): Promise<void> {
    return this.operate((s) => {
      finishWrite(this.dir, s);
      if (s.loaded !== null) s.loaded.isEjected = true;
    }, true);
  }

  close(): Promise<void> {
    return later(() => {
      changeState(this.dir, (s) => {
        finishWrite(this.dir, s);
        s.openedBy = null;
      });
    });
  }

  private operate<T>(action: (s: FakeState, medium: Medium, name: string) => T,
    clearsReset = false): Promise<T> {
    return later(() => changeState(this.dir, (s) => {
      if (s.loaded?.isEjected !== false) throw new TapeError('no-medium', 'fake drive: no medium');
      if (s.isReset && !clearsReset) throw new TapeError('device', 'fake drive: position lost');
      s.operations++;
      this.isAtEndOfData = false;
      return action(s, new Medium(this.dir, s.loaded.name), s.loaded.name);
    }));
  }
}

function fakeChanger(dir: string): TapeChanger {
  const move = (action: (s: FakeState) => boolean): Promise<void> => later(() => {
    if (!changeState(dir, action)) throw new TapeError('device', 'fake changer: illegal move');
  });
  return {
    inventory: () => later(() => {
      const { loaded, slots } = readState(dir);
      return { drive: loaded === null ? null : { barcode: loaded.name, sourceSlot: loaded.sourceSlot },
        slots: slots.map((barcode, i) => ({ slot: i + 1, isFull: barcode !== null, barcode })) };
    }),
    load: (slot) => move((s) => {
      const name = s.slots[slot - 1] ?? null;
      if (name === null || s.loaded !== null) return false;
      s.slots[slot - 1] = null;
      Object.assign(s, { loaded: { name, sourceSlot: slot, isEjected: false }, position: 0 });
      s.loads++;
      return true;
    }),
    unload: (slot) => move((s) => {
      if (s.loaded?.isEjected !== true || s.slots[slot - 1] !== null) return false;
      s.slots[slot - 1] = s.loaded.name;
      s.loaded = null;
      return true;
    }),
  };
}

/** A device path names any file in the directory of the library. */
export const fakeDevices: TapeDevices = {
  openDrive: (path) => later(() => new FakeDrive(dirname(path))),
  changer: (path) => fakeChanger(dirname(path)),
};
