/**
 * A mount's request for the growth of its volume.
 *
 * Invariant: GROW_VOLUME goes only to a leader that has confirmed it. After a failover the command
 * is chosen again; repeating it is safe, because equal totals change nothing.
 *
 * Spec: server.md 4.7.
 */
import type { NetResizeDevices } from '../core/format.js';
import type { Client } from '../mount/client.js';
import type { DeviceSizes, GrowthReport, UnconfirmedMount } from '../net/growth_messages.js';
import { NO_SIZES, growthReport } from '../net/growth_messages.js';
import { asScoutfsError } from '../observe/errors.js';
import { growthLine } from '../observe/growth_lines.js';
import type { Log } from '../observe/log.js';
import { UNVERIFIED_ADVICE, growthRefusal, growthWarning } from '../server/growth_text.js';
import type { MountedClient } from '../server/mounted_clients.js';
import { hasRoomFor } from '../server/resize.js';

const LEADER_UNSUPPORTED = "the leader runs upstream's module or an earlier release, " +
  'and checks only its own devices';

export interface GrowthDeps {
  log: Log;
  rid: bigint;
  client: Client;
  /** Reads the sizes of this mount's devices, and lets the mount use them. */
  sizes(): DeviceSizes;
  /** The mounts in the last commit. */
  mounts(): Promise<MountedClient[]>;
}

interface GrowthResult {
  report: GrowthReport;
  warning: string | null;
}

export class MountGrowth {
  /** The contents of `debug/growth`. */
  lastOutcome = '';

  constructor(private readonly d: GrowthDeps) {}

  /** @throws EINVAL, EAGAIN */
  async grow(totals: NetResizeDevices): Promise<void> {
    const { newTotalMetaBlocks: metaBlocks, newTotalDataBlocks: dataBlocks } = totals;
    const record = (isRefused: boolean, text: string): void => {
      this.lastOutcome = growthLine({ metaBlocks, dataBlocks, isRefused, text });
      if (text !== '') this.d.log.warn(`resize-devices: ${text}`);
    };

    this.lastOutcome = '';
    const { report, warning } = await this.request(totals);
    if (!report.isRefused) {
      record(false, warning ?? '');
      return;
    }

    const refusal = growthRefusal(totals, report);
    record(true, refusal.message);
    throw refusal;
  }

  private async request(totals: NetResizeDevices): Promise<GrowthResult> {
    const { client } = this.d;
    for (;;) {
      try {
        if (!client.serverHasGrowth) return await this.requestUnverified(totals);

        const report = await client.growVolume(totals);
        return { report, warning: growthWarning(report) };
      } catch (e) {
        if (asScoutfsError(e).errno !== 'ECONNRESET') throw e;
      }
    }
  }

  /** For a leader that asks no mount. This mount can still check its own devices. */
  private async requestUnverified(totals: NetResizeDevices): Promise<GrowthResult> {
    const { client, rid } = this.d;
    const sizes = this.d.sizes();
    if (!hasRoomFor(sizes, totals)) {
      const report = growthReport(true, [{ rid, addr: 0, state: 'tooSmall', sizes }]);
      return { report, warning: null };
    }

    await client.resizeDevices(totals);

    // The volume has grown, so a read that a commit overtakes must not fail the request.
    const all = await this.d.mounts().catch(() => this.d.mounts()).catch(() => null);
    const others = (all ?? []).filter((m) => m.rid !== rid).map((m): UnconfirmedMount =>
      ({ rid: m.rid, addr: m.addr.addr, state: 'unsupported', sizes: NO_SIZES }));
    const report = growthReport(false, others);
    if (totals.newTotalMetaBlocks === 0 && totals.newTotalDataBlocks === 0) {
      return { report, warning: null };
    }

    return { report, warning: all !== null ? growthWarning(report, LEADER_UNSUPPORTED)
      : `the new sizes were not verified on other hosts, because ${LEADER_UNSUPPORTED}; ${
        UNVERIFIED_ADVICE}` };
  }
}
