/**
 * Asks through a device whether particular mounts are alive (probe_block.ts).
 *
 * Several askers and the mounts share one block without a lock, so a write can undo another. A lost
 * question is asked again, and a lost answer is given again. The probe only spares a live mount
 * from being replaced. The write lease is what protects the volume.
 *
 * Invariants
 *   - silence is reported only after a read that began at the end of the wait
 *   - an asker never zeroes the block, because that is how a mount of 0.4.0 replies
 */
import type { Device } from '../env/device.js';
import type { Env } from '../env/env.js';
import { asScoutfsError } from '../observe/errors.js';
import { newBlock } from './block.js';
import type { ProbeScope, Question } from './probe_block.js';
import { PROBE_OFFSET, QUESTIONS_MAX, isProbe, probeBlock, questionNonce, questionsIn } from
  './probe_block.js';

/** Our mounts look for a probe once per second. */
export const REPLY_WAIT_MS = 5000;
const CHECK_MS = 250;
/** The same once a mount of 0.4.0 is known to erase questions and answers. */
const QUICK_CHECK_MS = 25;
/** An I/O error starts the wait again, this often. */
const RETRIES_MAX = 2;
/** One erasure can come from a mount that had read the block before our question was in it. */
const ERASURES_MIN = 2;

export class MountProbe {
  /** The mounts whose answers have ended the wait. */
  answered: readonly bigint[] = [];
  /** How often the questions were zeroed. */
  private erasures = 0;
  private readonly block = newBlock('small');
  private readonly nonce: number;
  private readonly rids: readonly bigint[];

  constructor(private readonly env: Pick<Env, 'clock' | 'random'>, private readonly meta: Device,
    rids: readonly bigint[], scope: ProbeScope = 'current') {
    this.nonce = questionNonce(scope, Number(env.random.u64() >> 32n));
    this.rids = rids.slice(0, QUESTIONS_MAX);
  }

  /** Whether a mount of 0.4.0 has replied. */
  get wasErased(): boolean {
    return this.erasures >= ERASURES_MIN;
  }

  /**
   * @param hasOtherSign looks for other signs of life; what it throws ends the wait
   * @returns whether all the mounts have been silent for `waitMs`
   * @throws EIO
   */
  async staysSilent(waitMs: number, hasOtherSign?: () => Promise<boolean>): Promise<boolean> {
    try {
      for (let retries = 0; ; retries++) {
        try {
          return await this.listen(waitMs, hasOtherSign);
        } catch (e) {
          if (retries === RETRIES_MAX || asScoutfsError(e).errno !== 'EIO') throw e;
          await this.env.clock.sleep(CHECK_MS);
        }
      }
    } finally {
      // Questions that stay are harmless.
      await this.withdraw().catch(() => undefined);
    }
  }

  private async listen(waitMs: number, hasOtherSign?: () => Promise<boolean>): Promise<boolean> {
    const { clock } = this.env;
    // Writing a bad sector makes it readable again.
    await this.askMissing(await this.read().catch(() => []));
    const endMs = clock.monotonicMs() + waitMs;

    for (;;) {
      await clock.sleep(this.erasures === 0 ? CHECK_MS : QUICK_CHECK_MS);
      const isLast = clock.monotonicMs() >= endMs;
      const questions = await this.read();
      this.answered =
        questions.filter((q) => q.nonce === this.nonce && q.isAnswered).map((q) => q.rid);
      if (this.answered.length > 0) return false;
      if (!isProbe(this.block)) this.erasures += 1;
      await this.askMissing(questions);

      if (await hasOtherSign?.() === true) return false;
      if (isLast) return true;
    }
  }

  private async read(): Promise<Question[]> {
    await this.meta.read(PROBE_OFFSET, this.block);
    return questionsIn(this.block);
  }

  private async askMissing(present: readonly Question[]): Promise<void> {
    const { nonce } = this;
    const asked = new Set(present.filter((q) => q.nonce === nonce).map((q) => q.rid));
    const missing = this.rids.filter((rid) => !asked.has(rid));
    if (missing.length === 0) return;

    const added = missing.map((rid) => ({ rid, nonce, isAnswered: false }));
    await this.meta.write(PROBE_OFFSET, probeBlock(0n, [...present, ...added]));
  }

  private async withdraw(): Promise<void> {
    const present = await this.read();
    const others = present.filter((q) => q.nonce !== this.nonce);
    if (others.length < present.length) await this.meta.write(PROBE_OFFSET, probeBlock(0n, others));
  }
}
