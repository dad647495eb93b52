/**
 * Brings a mount to the point at which another program can take it over, or lets it continue.
 *
 *   shed     while serving: finish background jobs, and release idle locks one by one
 *   quieten  stop requests, then background operations, which the requests may have needed;
 *            release the remaining locks and commit; stop the control tree, which fencing needs
 *
 * Invariants
 *   - at the cut there is no cluster lock, dirty transaction, merge, notification or request to
 *     the leader, and every unanswered request can run again
 *   - until then, `resume` undoes everything
 */
import type { Clock } from '../../env/clock.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { votesNeeded } from '../../server/quorum/quorum_agent.js';
import { presentSlots } from '../../server/quorum/quorum_block.js';
import { withTimeout } from '../../util/async.js';
import { hex16 } from '../../util/text.js';
import type { MountClient } from '../mount_client.js';
import { lockScopeRisk } from './lock_scope.js';

const POLL_MS = 2;
/** Longer than the delay after which the inodes of a released lock are pruned. */
const PRUNE_POLL_MS = 150;
/** Fewer inodes than this do not lengthen the pause noticeably. */
const FEW_INODES = 1000;

/** A source of requests. */
export interface Pausable {
  /** Stops new requests. @returns what has not come to rest yet; null if nothing */
  quieten(): string | null;
  resume(): void;
}

export interface PauseDeps {
  clock: Clock;
  client: MountClient;
  volume: Pausable & { readonly inodes: number };
  control: Pausable | null;
  /** The limit for each wait of `shed`, and for all of `cut`. */
  timeoutMs: number;
  /** A further reason not to restart now; null if there is none. */
  refusal(): string | null;
}

export class Pause {
  constructor(private readonly d: PauseDeps) {}

  /** @throws EBUSY if a restart is not safe now; ETIMEDOUT */
  async requireSafe(): Promise<void> {
    const { client: c } = this.d;
    this.requireRunning();

    const members = await this.fromLeader(c.client.members());
    const lost = members.find((member) => member.lostMs !== null);
    if (lost !== undefined) {
      refuse(`quorum member ${hex16(lost.rid)} has no connection; see scoutfs cluster`);
    }

    const votes = votesNeeded(presentSlots(c.vol.metaSuper.qconf).length);
    if (c.client.isServerHere && members.length < votes) {
      refuse('too few quorum members are mounted to elect a leader again; mount another one first');
    }

    await this.requireLockScope();

    if (!c.client.serverHasHolds) return;
    const { holds } = await this.fromLeader(c.holds.list());
    if (holds.length > 0) refuse('an online dump or check is running; wait until it has ended');
  }

  /** A drain costs one notification for each cached inode, so most happen before the pause. */
  async shed(): Promise<void> {
    const { clock, client: c, volume } = this.d;
    await this.awaiting('a log merge or an orphan scan', c.loops.pause());
    await this.awaiting('access times', c.fs.atimes?.store());

    for (const released of c.locks.releaseOneByOne()) {
      await this.awaiting('a cluster lock', released);
      this.requireRunning();
    }

    for (let before = Infinity; volume.inodes > FEW_INODES && volume.inodes < before;) {
      before = volume.inodes;
      await clock.sleep(PRUNE_POLL_MS);
    }
  }

  /**
   * Calls `save` in the tick in which the mount is at rest. If that returns, the client sends and
   * writes nothing more. @throws EBUSY, ETIMEDOUT, and the errors of `save`
   */
  async cut<T>(save: () => T): Promise<T> {
    const { clock, client, timeoutMs } = this.d;
    const endMs = clock.monotonicMs() + timeoutMs;

    for (;;) {
      let obstacle = this.quieten();
      if (obstacle === null) {
        // Other mounts can take file locks throughout the pause.
        await this.requireLockScope();
        obstacle = this.quieten();
      }

      this.requireRunning();
      if (obstacle === null) break;
      if (clock.monotonicMs() >= endMs) throw this.timedOut(obstacle);
      await clock.sleep(POLL_MS);
    }

    const saved = save();
    client.silence();
    return saved;
  }

  resume(): void {
    const { client, volume, control } = this.d;
    control?.resume();
    client.ops.resume();
    client.loops.resume();
    volume.resume();
  }

  private quieten(): string | null {
    const { volume, control } = this.d;
    // A request of the control tree can make one to the leader, so the client is checked again.
    return volume.quieten() ?? this.quietenClient() ?? control?.quieten() ?? this.quietenClient();
  }

  private quietenClient(): string | null {
    const { client: c } = this.d;
    c.ops.pause();
    if (c.ops.running > 0) return 'a deletion or another background operation';

    c.locks.releaseIdle();
    if (c.locks.lockCount > 0) return 'a cluster lock';

    if (c.trans.isDirty) {
      // It fails only if the mount has been aborted.
      c.trans.commit().catch(() => undefined);
      return 'a commit';
    }
    return c.client.hasRequests || c.fileLocks?.isBusy === true ? 'the leader' : null;
  }

  private requireRunning(): void {
    const { client: c } = this.d;
    if (c.vol.options.noRecovery) refuse('a norecovery mount cannot restart; mount it again');
    if (c.isEnding) refuse('the volume is being unmounted');
    if (!c.client.isConnected) refuse('the mount has no leader; see scoutfs cluster');
    if ((c.member?.fences.length ?? 0) > 0) refuse('a mount is being fenced; see scoutfs cluster');

    const reason = this.d.refusal();
    if (reason !== null) refuse(reason);
  }

  private async requireLockScope(): Promise<void> {
    const { member } = this.d.client;
    if (member?.isLeader !== true) return;

    const views = Promise.all([member.view('mounts'), member.view('server_file_locks')]);
    const risk = lockScopeRisk(...await this.awaiting('the leader', views));
    if (risk?.isRefusal === true) refuse(risk.text);
  }

  /** These requests fail if the leader is lost or replaced. */
  private fromLeader<T>(response: Promise<T>): Promise<T> {
    return this.awaiting('the leader', response.catch((e: unknown) => {
      this.requireRunning();
      const { code, errno } = asScoutfsError(e);
      if (code !== 'NO_HOLD' && errno !== 'ECONNRESET') throw e;
      return refuse('the leader has just changed; run the command again');
    }));
  }

  private async awaiting<T>(what: string, work: T | Promise<T>): Promise<T> {
    const { clock, timeoutMs } = this.d;
    const done = await withTimeout(clock, timeoutMs, Promise.all([work]));
    if (done === null) throw this.timedOut(what);
    return done[0];
  }

  private timedOut(obstacle: string): Error {
    return errnoError('ETIMEDOUT', `still waiting for ${obstacle} after ${
      this.d.timeoutMs / 1000} s; see scoutfs cluster, or raise --timeout`);
  }
}

function refuse(reason: string): never {
  throw errnoError('EBUSY', reason);
}
