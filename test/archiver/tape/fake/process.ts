/**
 * A program's access to the fake library: its host, its clock, and its death.
 *
 * Invariant: after `kill`, no command starts and none returns a result.
 */
import { dirname } from 'node:path';
import type { Clock } from '../../../../host/env/clock.js';
import type { TapeDevices } from '../../../../host/env/tape.js';
import { cutPower } from './buffer.js';
import { fakeChanger } from './changer.js';
import { FakeDrive } from './drive.js';
import type { FakeState } from './state.js';
import { drivesOf } from './state.js';
import { changeState } from './storage.js';
import type { Operation } from './timing.js';

export interface ProcessOptions {
  /** Each host has its own driver, which counts only its own motions. */
  host?: string | undefined;
  /** Commands take LTO-9's times on it. All users of a library need the same clock, or none. */
  clock?: Clock;
  /** Runs before each command, numbered from 0. It may kill, cut the power or throw a TapeError. */
  onCommand?: (command: { op: Operation; drive: number; number: number }) => void;
  /** `throw` (default) lets the program unwind and free its locks. `hang` runs none of its handlers. */
  whenDead?: 'throw' | 'hang';
}

/** A drive of a library, or the changer that is bound to it. */
export interface Address {
  dir: string;
  drive: number;
}

/** A command sets the time at which it returns or fails. */
export interface Completion {
  atMs: number;
}

export class ProcessKilled extends Error {}

/** Counts a command towards `crash`. @returns whether the process dies now */
function crashes(dir: string, s: FakeState, op: Operation): boolean {
  const { crash } = s;
  if (crash === null) return false;
  const counts = crash.unit === 'commands' || ['write', 'mark', 'flush-mark'].includes(op);
  if (!counts || crash.after-- > 0) return false;
  s.crash = null;
  if (crash.how === 'power-loss') cutPower(dir, s, { lostItems: crash.lostItems ?? 0 });
  return true;
}

export class FakeProcess {
  readonly host: string;
  readonly clock: Clock | undefined;
  /** Called by `kill`, to free what the kernel would. */
  readonly onKill = new Set<() => void>();
  isDead = false;
  commands = 0;
  readonly devices: TapeDevices = {
    hasDrive: (path) => changeState(dirname(path), (s) => {
      const drive = drivesOf(s)[Number(/nst(\d+)$/.exec(path)?.[1])];
      return drive !== undefined && drive.hosts?.includes(this.host) !== false;
    }),
    serialOf: (path) => Promise.resolve(path.replace(/.*nst/, 'FAKE')),
    openDrive: (path) =>
      FakeDrive.open(this, { dir: dirname(path), drive: Number(/nst(\d+)$/.exec(path)?.[1]) }),
    changer: (path, drive) => fakeChanger(this, { dir: dirname(path), drive }),
  };

  constructor(private readonly options: ProcessOptions = {}) {
    this.host = options.host ?? 'localhost';
    this.clock = options.clock;
  }

  /** Like SIGKILL: its drives are closed, and keep their buffers. */
  kill(): void {
    this.isDead = true;
    for (const free of this.onKill) free();
    this.onKill.clear();
  }

  nowMs(): number {
    return this.clock?.monotonicMs() ?? Date.now();
  }

  /** Starts a command of a device. */
  async command<T>({ dir, drive }: Address, op: Operation, action: (s: FakeState, done: Completion) => T):
  Promise<T> {
    if (!this.isDead) {
      const number = this.commands++;
      this.options.onCommand?.({ op, drive, number });
    }
    const outcome = await this.step(dir, (s, done) => {
      if (!crashes(dir, s, op)) return { result: action(s, done) };
      // The signal has to wait until the state is saved.
      this.isDead = true;
      queueMicrotask(() => process.kill(process.pid, 'SIGKILL'));
      return null;
    });
    return outcome === null ? this.refuse() : outcome.result;
  }

  /** Changes the state atomically, then waits for the completion. */
  async step<T>(dir: string, action: (s: FakeState, done: Completion) => T): Promise<T> {
    const done = { atMs: 0 };
    try {
      return this.isDead ? await this.refuse() : changeState(dir, (s) => action(s, done));
    } finally {
      if (done.atMs > this.nowMs()) await this.clock?.sleep(done.atMs - this.nowMs());
      if (this.isDead) await this.refuse();
    }
  }

  private refuse(): Promise<never> {
    return new Promise((_, reject) => {
      if (this.options.whenDead !== 'hang') reject(new ProcessKilled('the process was killed'));
    });
  }
}
