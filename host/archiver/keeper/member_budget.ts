/**
 * Bounds the memory of the repairs in progress. A run on tape has hundreds of containers, and each
 * can have thousands of members.
 *
 * Invariant: a repair waits here before it announces its upload, so the run ends without it.
 */
import { Gate } from '../../util/async.js';
import type { PooledTarget } from '../pool/target_pool.js';
import type { Context } from '../store/context.js';
import type { Placed } from './allotment.js';
import { placedMembers } from './allotment.js';

export class MemberBudget {
  private readonly loading = new Gate(1);
  private held = 0;
  private wake = (): void => undefined;

  constructor(private readonly ctx: Context) {}

  /** The members of a container that is to be copied to `targets`. They count until disposal. */
  async load(id: bigint, targets: readonly PooledTarget[]): Promise<Placed & Disposable> {
    const { ctx } = this;
    if (targets.every(({ announced }) => announced.queue === 0)) return this.hold(id);
    return this.loading.run(async () => {
      while (this.held >= ctx.tuning.batchMembers) {
        await new Promise<void>((resolve) => { this.wake = resolve; });
      }
      // The result is cached. Concurrent checks would each start a process.
      await ctx.checkOwner();
      return this.hold(id);
    });
  }

  private async hold(id: bigint): Promise<Placed & Disposable> {
    const members = await placedMembers(this.ctx, id);
    const { length } = members.files;
    this.held += length;
    return { ...members, [Symbol.dispose]: () => {
      this.held -= length;
      this.wake();
    } };
  }
}
