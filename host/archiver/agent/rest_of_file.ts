/**
 * Ends the background stage of the rest of a file once a process has stopped waiting without its
 * data, and no other process waits for the file or has it open.
 *
 * Invariant: a close alone does not end it. Scripts read one byte to stage a file, and file servers
 * close a file between two range reads, each of which would otherwise load a cartridge.
 */
import type { Context } from '../store/context.js';

/** In units of `tuning.pollMs`. A process may repeat an interrupted read. */
const UNUSED_POLLS = 5;

export class RestOfFile {
  private readonly files = new Map<bigint, { usedMs: number; isAbandoned: boolean }>();
  private checkedMs = -Infinity;

  constructor(private readonly ctx: Context) {}

  get isActive(): boolean {
    return this.files.size > 0;
  }

  /** One call per file at a time. */
  async run(ino: bigint, stage: (isWanted: () => boolean) => Promise<unknown>): Promise<void> {
    const { clock, tuning } = this.ctx;
    const file = { usedMs: clock.monotonicMs(), isAbandoned: false };
    this.files.set(ino, file);
    await stage(() => this.checkedMs - file.usedMs < UNUSED_POLLS * tuning.pollMs)
      .finally(() => this.files.delete(ino));
  }

  noteWaiter(ino: bigint): void {
    const file = this.files.get(ino);
    if (file !== undefined) [file.usedMs, file.isAbandoned] = [this.ctx.clock.monotonicMs(), false];
  }

  noteAbandoned(ino: bigint): void {
    const file = this.files.get(ino);
    if (file !== undefined) file.isAbandoned = true;
  }

  async check(): Promise<void> {
    const { clock, volume } = this.ctx;
    const startMs = clock.monotonicMs();
    await Promise.all([...this.files].map(async ([ino, file]) => {
      const isUsed = !file.isAbandoned || (await volume.openFor?.(ino) ?? null) !== null;
      if (isUsed) file.usedMs = clock.monotonicMs();
    }));
    this.checkedMs = startMs;
  }
}
