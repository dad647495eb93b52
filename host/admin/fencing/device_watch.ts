/**
 * The fencing daemon's status tests of its fence devices: at its start, after a reload, and hourly.
 *
 * Invariants
 *   - no fence request waits for a test: a request cancels the tests, and none starts beside one
 *   - a failed test is retried only once before the next hour. A BMC locks an account after a few
 *     consecutive failed logins, so one member's outdated password would lock out all members.
 */
import { setMaxListeners } from 'node:events';
import type { Env } from '../../env/env.js';
import type { FenceDevice } from './agent_table.js';
import { testDevices } from './check.js';
import type { FenceSetup } from './jobs.js';

export const TEST_INTERVAL_MS = 3_600_000;
/** After the first failure, as when the network is not up yet, and after a cancelled test. */
const RETRY_MS = 60_000;

export interface DeviceWatchDeps {
  env: Pick<Env, 'clock' | 'net' | 'random'>;
  /** The current configuration. A reload replaces its devices, which are then due. */
  setup(): FenceSetup;
  out(text: string): void;
  err(text: string): void;
}

export class DeviceWatch {
  private readonly schedule = new WeakMap<FenceDevice, { dueMs: number; hasFailed: boolean }>();
  private round: { cancel: AbortController; ended: Promise<void> } | null = null;

  constructor(private readonly d: DeviceWatchDeps) {}

  /** Starts the tests that are due, and does not wait for them. */
  poll(): void {
    const nowMs = this.d.env.clock.monotonicMs();
    const due = this.d.setup().devices
      .filter((device) => (this.schedule.get(device)?.dueMs ?? nowMs) <= nowMs);
    if (this.round !== null || due.length === 0) return;

    const cancel = new AbortController();
    // Every running agent listens.
    setMaxListeners(0, cancel.signal);
    const ended = this.test(due, cancel.signal).finally(() => { this.round = null; });
    this.round = { cancel, ended };
  }

  cancel(): void {
    this.round?.cancel.abort();
  }

  async ended(): Promise<void> {
    await this.round?.ended;
  }

  private async test(due: readonly FenceDevice[], cancel: AbortSignal): Promise<void> {
    const { env } = this.d;
    const { exported, timeoutMs, parallelMax } = this.d.setup();
    const context = { clock: env.clock, env: exported, timeoutMs, cancel };
    const untested = new Set(due);

    try {
      for await (const { device, failure } of testDevices(env.net, due, context, parallelMax)) {
        untested.delete(device);
        this.tested(device, failure);
      }
    } catch (e) {
      this.d.err(`error: cannot test the fence devices: ${String(e)}`);
    }

    for (const device of untested) {
      this.plan(device, RETRY_MS, this.schedule.get(device)?.hasFailed === true);
    }
  }

  private tested(device: FenceDevice, failure: string | null): void {
    const hadFailed = this.schedule.get(device)?.hasFailed === true;
    if (failure === null) {
      if (hadFailed) this.d.out(`${device.where}: the fence device responds again`);
      this.plan(device, TEST_INTERVAL_MS, false);
      return;
    }

    if (!hadFailed) this.d.err(`warning: ${device.where}: ${failure}`);
    this.plan(device, hadFailed ? TEST_INTERVAL_MS : RETRY_MS, true);
  }

  /** Up to a tenth early, so that members that booted together do not keep asking together. */
  private plan(device: FenceDevice, delayMs: number, hasFailed: boolean): void {
    const { clock, random } = this.d.env;
    const dueMs = clock.monotonicMs() + delayMs - random.below(delayMs / 10);
    this.schedule.set(device, { dueMs, hasFailed });
  }
}
