/**
 * Streams one source to several targets at once.
 *
 * The source is read once, at the pace of the slowest target that has not failed, and at most one
 * chunk is held. A target that fails drops out and does not disturb the others.
 */
import type { Chunks, PutOptions, Target } from './target.js';

/** A one-chunk channel from the source to one `put`. */
class Branch {
  private item: IteratorResult<Uint8Array, undefined> | { error: unknown } | null = null;
  private wake: (() => void) | null = null;
  open = true;

  /** Resolves when the receiver has taken the item or has stopped. */
  async send(item: NonNullable<Branch['item']>): Promise<void> {
    this.item = item;
    this.signal();
    while (this.open && this.item === item) await this.changed();
  }

  async *chunks(): AsyncGenerator<Uint8Array> {
    for (;;) {
      while (this.item === null) await this.changed();
      const { item } = this;
      this.item = null;
      this.signal();
      if ('error' in item) throw item.error;
      if (item.done === true) return;
      yield item.value;
    }
  }

  close(): void {
    this.open = false;
    this.signal();
  }

  private changed(): Promise<void> {
    const earlier = this.wake;
    return new Promise((resolve) => { this.wake = () => { earlier?.(); resolve(); }; });
  }

  private signal(): void {
    const { wake } = this;
    this.wake = null;
    wake?.();
  }
}

/**
 * Puts `data` on every target. Stops reading it when all targets have failed.
 * @returns the outcome for each target, in order
 * @throws what the source throws, after all targets have discarded their uploads
 */
export async function putAll(targets: readonly Target[], key: string, data: Chunks,
  options?: PutOptions): Promise<PromiseSettledResult<void>[]> {
  const branches: Branch[] = [];
  const outcomes = Promise.allSettled(targets.map(async (target) => {
    const branch = new Branch();
    branches.push(branch);
    try {
      await target.put(key, branch.chunks(), options);
    } finally {
      branch.close();
    }
  }));
  try {
    for await (const value of data) {
      await Promise.all(branches.map((branch) => branch.send({ value })));
      if (!branches.some((branch) => branch.open)) break;
    }
  } catch (error) {
    await Promise.all(branches.map((branch) => branch.send({ error })));
    await outcomes;
    throw error;
  }
  await Promise.all(branches.map((branch) => branch.send({ done: true, value: undefined })));
  return outcomes;
}
