/** A request slot for simulations. It is overwritten once it is free, so a later use shows. */
import type { LentSlot } from '../../host/env/fuse/slots.js';
import { assert } from '../../host/observe/errors.js';

export class PoisonedSlot implements LentSlot {
  readonly payload: Uint8Array;
  holds = 1;

  constructor(data: Uint8Array, private readonly poison = 0xdb) {
    this.payload = new Uint8Array(data);
  }

  hold(): void {
    assert(this.holds > 0, 'a free slot is not held again');
    this.holds += 1;
  }

  unhold(): void {
    assert(this.holds > 0, 'slot is held');
    this.holds -= 1;
    if (this.holds === 0) this.payload.fill(this.poison);
  }
}
