/**
 * A reference count for what listings share: scratch files, and the connections to the targets.
 *
 * Invariant: the resource is disposed of once, when its last holder releases it.
 */
import { assert } from '../../../observe/errors.js';

export class Shared {
  /** The creator is the first. */
  private holders = 1;

  constructor(private readonly resource: AsyncDisposable) {}

  get isOpen(): boolean {
    return this.holders > 0;
  }

  hold(): this {
    assert(this.isOpen, 'only an open resource is held');
    this.holders++;
    return this;
  }

  async release(): Promise<void> {
    assert(this.isOpen, 'a resource is released once by each holder');
    if (--this.holders === 0) await this.resource[Symbol.asyncDispose]();
  }
}
