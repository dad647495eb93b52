/**
 * Everything that the manager's steps work with: the effects, the volume's state, and one policy
 * with its targets. A context never changes its policy; the agent makes a new context instead.
 */
import { asScoutfsError } from '../../observe/errors.js';
import { NOT_INITIALIZED, State } from '../state/state.js';
import { Stats } from '../stats.js';
import { Stop } from '../stop.js';
import { MINUTE_MS } from '../tuning.js';
import { AgentWatch } from './heartbeat.js';
import { Mender } from './mender.js';
import type { Effects, Mode, OpenOptions } from './store.js';
import { Store } from './store.js';
import { TargetFiles } from './target_files.js';
import { Unreadable } from './unreadable.js';

export type { Effects, Mode };

/** An ownership check is valid for this multiple of its duration. */
const OWNER_CHECK_FACTOR = 20;

/** Whether a target, or an agent's loop that frees space, is failing. */
export function isAiling({ targets, stats }: Context): boolean {
  return targets.problems().length > 0 || stats.errors.has('copy') || stats.errors.has('release');
}

export class Context extends Store implements AsyncDisposable {
  readonly unreadable = new Unreadable(this, this.mode === 'agent');
  readonly mender = new Mender(this);
  readonly targetFiles = new TargetFiles(this);
  private ownedUntilMs = -Infinity;

  /** @throws NOT_INITIALIZED */
  static open(effects: Effects, o: OpenOptions = {}): Promise<Context> {
    return Context.openOnce(effects, o).catch((e: unknown) => {
      // A file that was lost during the first attempt is restored by the second.
      const { code, errno } = asScoutfsError(e);
      if (code !== NOT_INITIALIZED && errno !== 'ESTALE') throw e;
      return Context.openOnce(effects, o);
    });
  }

  private static async openOnce(effects: Effects, o: OpenOptions): Promise<Context> {
    const { stats = new Stats(), mode = 'command', agentWatch = new AgentWatch(effects.clock) } = o;
    const state = await State.open(effects.volume);
    try {
      const [archive, policy] = [await state.archiveId(), await state.policy()];
      return new Context(effects, state, archive, policy, stats, mode, agentWatch, o.markers);
    } catch (e) {
      await state[Symbol.asyncDispose]();
      throw e;
    }
  }

  /**
   * Call it before every write. Some targets can only list all parts, so a slow check stays valid
   * for a while. Release and deletion check for themselves (`Catalogue.survey`).
   * @throws NOT_OWNER
   */
  async checkOwner(): Promise<void> {
    const startMs = this.clock.monotonicMs();
    if (startMs < this.ownedUntilMs) return;
    await this.catalogue.checkOwner();
    const tookMs = this.clock.monotonicMs() - startMs;
    this.ownedUntilMs = startMs + Math.min(MINUTE_MS, OWNER_CHECK_FACTOR * tookMs);
  }

  /** Stops the context if the volume has another policy by now. @throws the stop error */
  async checkPolicy(): Promise<void> {
    const { text, hold, revision } = await this.state.policy();
    if (text === this.policyText) {
      this.keepHold = hold;
      this.policyRevision = revision;
    } else {
      if (this.mode === 'agent') this.log.info('the policy has changed');
      this.stop.stop('the policy has changed; run the command again');
    }
    this.stop.check();
  }

  /**
   * For a command that copies. It can run for days, and has no task that notices a new policy.
   * @throws the stop error, also if the policy has changed just before the end of `work`
   */
  async whilePolicyHolds<T>(work: () => Promise<T>): Promise<T> {
    await this.checkPolicy();

    const end = new Stop(this.clock);
    const polling = this.pollPolicy(end);
    try {
      const result = await work();
      await this.checkPolicy();
      return result;
    } finally {
      end.stop();
      await polling;
      // The stop cancels the transfers, whose errors would hide the cause.
      this.stop.check();
    }
  }

  private async pollPolicy(end: Stop): Promise<void> {
    for (;;) {
      await end.sleep(this.tuning.pollMs);
      if (end.stopped || this.stop.stopped) return;
      await this.checkPolicy().catch(() => undefined);
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.stop.stop();
    await this.state[Symbol.asyncDispose]();
  }
}
