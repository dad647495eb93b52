/**
 * Asks through a device whether any mount uses it (probe_block.ts). To ask particular mounts, see
 * mount_probe.ts.
 *
 * Invariant: only a zeroed block counts as a reply, and only a block that every mount would have
 * zeroed counts as silence.
 */
import type { Device } from '../env/device.js';
import type { Env } from '../env/env.js';
import { errnoError } from '../observe/errors.js';
import { newBlock } from './block.js';
import { PROBE_OFFSET, PROBE_POLL_MS, isProbe, probeBlock, questionsIn } from './probe_block.js';

const REPLY_WAIT_MS = 4 * PROBE_POLL_MS;
const CHECK_MS = 250;
/** These last longer than the probes of a fence agent. */
const ROUNDS_MAX = 30;

/** `shared`: another host's probe for all mounts has replaced ours. `displaced`: questions have. */
type ProbeState = 'waiting' | 'answered' | 'shared' | 'displaced';

export class BroadcastProbe {
  private readonly sent: Uint8Array;
  private readonly found = newBlock('small');

  constructor(private readonly env: { clock: Pick<Env['clock'], 'sleep'>; random: Env['random'] },
    private readonly device: Device) {
    this.sent = probeBlock(env.random.u64());
  }

  /** The next mount erases a probe that stays. */
  send(): Promise<void> {
    return this.device.write(PROBE_OFFSET, this.sent);
  }

  async state(): Promise<ProbeState> {
    const { found } = this;
    await this.device.read(PROBE_OFFSET, found);
    if (!isProbe(found)) return 'answered';
    if (questionsIn(found).length > 0) return 'displaced';
    return Buffer.compare(found, this.sent) === 0 ? 'waiting' : 'shared';
  }

  /** Sends the probe, and waits for a reply or for silence. @throws EIO, EAGAIN */
  async findsMount(): Promise<boolean> {
    for (let round = 0; round < ROUNDS_MAX; round++) {
      await this.send();

      let wasDisplaced = false;
      for (let waitedMs = 0; waitedMs < REPLY_WAIT_MS; waitedMs += CHECK_MS) {
        await this.env.clock.sleep(CHECK_MS);
        const state = await this.state();
        if (state === 'answered') return true;
        wasDisplaced ||= state === 'displaced';
      }
      if (!wasDisplaced) return false;
    }
    throw errnoError('EAGAIN',
      `${this.device.path}: another host keeps probing it; try again when that one has mounted`);
  }
}
