/**
 * A mount's presence on the devices: it takes its slot, starts its write lease, and answers probes.
 *
 * Invariant: the lease starts only after the slot is taken, and that only after the mounts that it
 * would displace have stayed silent (takeover.ts).
 */
import type { ProbeScope } from '../disk/probe_block.js';
import { replyToProbes } from '../disk/probe_block.js';
import type { Env } from '../env/env.js';
import type { Client } from '../mount/client.js';
import { errnoError } from '../observe/errors.js';
import type { Log } from '../observe/log.js';
import type { Pending } from '../observe/pending.js';
import { hostTagOf } from '../server/quorum/host_tag.js';
import type { SlotClaim } from '../server/quorum/own_block.js';
import type { WriteLease } from '../server/quorum/write_lease.js';
import type { MountedLookup } from './lookup.js';
import type { OwnMember } from './own_member.js';
import { prepareTakeover } from './takeover.js';
import type { Volume } from './volume.js';

interface MountPresenceDeps {
  env: Env;
  log: Log;
  vol: Volume;
  lookup: MountedLookup;
  client: Client;
  lease: WriteLease;
  member: OwnMember;
  isForced(): boolean;
}

export class MountPresence {
  takeoverWait: Pending | null = null;
  private stopReplies: (() => void)[] = [];

  constructor(private readonly d: MountPresenceDeps) {}

  /** Takes the mount's slot, if it has one, unless that would displace another host's mount. */
  async start(givingUp: AbortSignal | undefined): Promise<void> {
    const { env, log, vol, lookup } = this.d;
    const claim = await prepareTakeover({
      env, vol, lookup, givingUp,
      waiting: (text) => {
        log.info(`${text}: probing the metadata device`);
        this.takeoverWait = { kind: 'takeover', sinceMs: env.clock.monotonicMs(), text };
      },
    });
    if (this.d.isForced()) throw errnoError('ENOLINK', 'the mount was aborted');
    await this.occupy(claim);
  }

  /** Continues after a restart of the daemon. @throws SLOT_IN_USE if the slot has a new user */
  resume(): Promise<void> {
    return this.occupy({ lastRid: this.d.vol.rid, replaced: [], isTakeover: false });
  }

  private async occupy(claim: SlotClaim): Promise<void> {
    const { env, vol, client, lease, member } = this.d;

    const rid = (scope: ProbeScope): bigint | null =>
      scope === 'current' && client.wasGreeted && lease.isOutdated ? null : vol.rid;
    this.stopReplies = [vol.metaDevice, vol.dataDevice]
      .map((device) => replyToProbes(env.clock, device, () => !this.d.isForced(), rid));

    const hostTag = hostTagOf(env.localMounts(vol.metaDevice.path), vol.rid);
    await member.start({ ...claim, hostTag });
    this.takeoverWait = null;
    lease.start();
  }

  /**
   * Records the end of a start that failed before it joined a leader. Otherwise the next mount in
   * the slot would have to probe, and an election would suspend an earlier leader's lease.
   */
  async leaveSlot(): Promise<void> {
    const { client, member } = this.d;
    if (!client.wasGreeted && member.handle?.serverStatus !== 'up') await member.stop();
  }

  async stop(): Promise<void> {
    await this.d.member.stop();
    for (const stop of this.stopReplies) stop();
  }
}
