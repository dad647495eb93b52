/**
 * Finds out whether a leader whose heartbeats have stopped is still alive on the metadata device.
 *
 * Such a leader has only lost its network, and stops cleanly if that returns soon. The probe runs
 * during the pre-vote, so it adds nothing to the failover from a dead leader.
 *
 * Invariants
 *   - an answer can only delay fencing, and nothing waits for one
 *   - there is one probe for each loss of heartbeats, and it writes nothing after the member stops
 *
 * Source: quorum.md 6.
 */
import { QUORUM_EVENT_ELECT } from '../../core/constants.js';
import { MountProbe } from '../../disk/mount_probe.js';
import type { Clock } from '../../env/clock.js';
import type { Device } from '../../env/device.js';
import { LeasedDevice } from '../../env/device/leased_device.js';
import type { Random } from '../../env/random.js';
import { ScoutfsError, errnoError } from '../../observe/errors.js';
import { quorumEvent, readQuorumBlockOrError, servedTerm } from './quorum_block.js';

/** The length of the pre-vote. */
const ANSWER_WAIT_MS = 2000;
/** An older answer says nothing about the present. */
const ANSWER_VALID_MS = 5000;

interface LeaderProbeDeps {
  clock: Clock;
  random: Random;
  device: Device;
  fsid: bigint;
}

export class LeaderProbe {
  /** The leader's slot, from its last heartbeat until it is probed. */
  private slot: number | null = null;
  private answer: { rid: bigint; atMs: number } | null = null;

  constructor(private readonly d: LeaderProbeDeps, private readonly isStopping: () => boolean) {}

  /** The rid of the silent leader, if it has just answered. */
  get liveLeader(): bigint | null {
    const { answer, d } = this;
    if (answer === null || d.clock.monotonicMs() - answer.atMs > ANSWER_VALID_MS) return null;
    return answer.rid;
  }

  heartbeatReceived(slot: number): void {
    this.slot = slot;
    this.answer = null;
  }

  heartbeatsMissed(): void {
    // After an error, the leader is fenced without a wait.
    if (this.slot !== null) void this.probe(this.slot).catch(() => undefined);
    this.slot = null;
  }

  private async probe(slot: number): Promise<void> {
    const { d } = this;
    const block = await readQuorumBlockOrError(d.device, slot, d.fsid);
    if (block instanceof ScoutfsError || servedTerm(block) === 0) return;

    const { rid } = quorumEvent(block, QUORUM_EVENT_ELECT);
    const device = new LeasedDevice(d.device, {
      renewal: () => this.isStopping() ? Promise.reject(errnoError('ESHUTDOWN')) : null,
    });
    const probe = new MountProbe(d, device, [rid]);
    await probe.staysSilent(ANSWER_WAIT_MS, () => Promise.resolve(this.isStopping()));
    if (probe.answered.length > 0) this.answer = { rid, atMs: d.clock.monotonicMs() };
  }
}
