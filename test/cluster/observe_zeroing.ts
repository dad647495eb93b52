/**
 * Applies each transaction of a punch or a zero range to the model, as a change that may be lost.
 * `zero_steps.ts` validates the transactions, and later reads are compared with the model.
 */
import { offlineBlocks } from '../lib/archive_steps.js';
import type { SimMount } from '../lib/simmount.js';
import type { Bytes, ZeroStep, ZeroWatcher } from '../lib/zero_steps.js';
import { textOf } from '../lib/zero_steps.js';
import type { Model, ModelInode, ModelMount } from './model.js';
import { BLOCK_BYTES } from './model.js';
import { attributes, clear, grow, together } from './model_archive.js';
import type { ArchiveChecks } from './observe_archive.js';

export class ZeroObserver implements ZeroWatcher {
  constructor(private readonly model: Model, private readonly m: SimMount,
    private readonly life: ModelMount, private readonly checks: ArchiveChecks) {}

  hasData(ino: number, { from, to }: Bytes): boolean | null {
    const inode = this.model.get(ino);
    if (inode === undefined) return null;

    const block = Math.floor(from / BLOCK_BYTES);
    const start = block * BLOCK_BYTES;
    const end = Math.max(from, Math.min(to, inode.data.length));
    const answers = [inode.data.subarray(start), ...inode.maybe.get(block) ?? []]
      .map((bytes) => bytes.subarray(from - start, end - start).some((b) => b !== 0));
    return new Set(answers).size === 1 ? answers.includes(true) : null;
  }

  step({ call, before, after, cleared, edge }: ZeroStep): void {
    const { model } = this;
    const inode = model.get(call.ino);
    if (inode?.version !== before.version || inode.data.length !== before.size) {
      this.wrong(`${textOf(call)} finds size ${before.size} and data version ${before.version}`);
      return;
    }

    const undos = [
      attributes(inode, after.version),
      grow(model, inode, after.size),
      clear(model, inode, cleared, !call.punches),
    ];
    if (edge !== null && edge.from < inode.data.length) undos.push(this.rewrite(inode, edge));

    inode.offline = offlineBlocks(after);
    for (const b of inode.offline) {
      if (after.blocks.get(b)?.blkno !== 0) (inode.reserved ??= new Set()).add(b);
    }

    if (cleared.length > 0) this.checks.zeroed += 1;
    model.changed(this.life, this.m.client.trans.seq, textOf(call), [inode], together(undos));
  }

  wrong(what: string): void {
    this.model.violated(`${this.life.name}: ${what}`);
  }

  private rewrite(inode: ModelInode, { from, to }: Bytes): () => void {
    const end = Math.min(to, inode.data.length);
    return this.model.setData(inode, Buffer.from(inode.data).fill(0, from, end), from, end);
  }
}
