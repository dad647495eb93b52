/**
 * The quorum member of a mount that has a slot: its thread, its control files and its failures.
 *
 * A failure of the member or of its server ends only a mount that is still starting. On a mount
 * without a slot, every method does nothing. Source: super.md 4, 7.
 */
import type { SharedBlocks } from '../core/shared_blocks.js';
import { SYNC_LOG_CORRUPT } from '../disk/sync_log/read.js';
import type { Env } from '../env/env.js';
import type { MountOptions } from '../mount/options.js';
import type { KeyRing } from '../net/key/key_ring.js';
import type { ControlTree } from '../observe/control.js';
import type { CorruptionLog } from '../observe/corruption_log.js';
import { ScoutfsError, asScoutfsError, errnoError } from '../observe/errors.js';
import type { Log } from '../observe/log.js';
import type { Pending } from '../observe/pending.js';
import { MemberFiles } from '../server/quorum/member_files.js';
import { MemberHandle } from '../server/quorum/member_thread.js';
import type { SlotClaim } from '../server/quorum/own_block.js';
import { checkSlotsInside, presentSlots } from '../server/quorum/quorum_block.js';
import type { Volume } from './volume.js';

/** A starting mount fails after this many failures of its own server. */
const SERVER_STARTS_MAX = 3;

interface OwnMemberDeps {
  readonly env: Env;
  readonly log: Log;
  readonly vol: Volume;
  readonly control: ControlTree;
  readonly keys: KeyRing | null;
  readonly corruption: CorruptionLog;
  readonly shown: SharedBlocks;
  /** Fails the mount if it is still starting. */
  failStart(error: ScoutfsError): void;
}

export class OwnMember {
  handle: MemberHandle | null = null;
  private files: MemberFiles | null = null;
  private serverFailures = 0;
  /** Why the member no longer takes part in elections. */
  private lost: Pending | null = null;

  constructor(private readonly d: OwnMemberDeps) {}

  async start(claim: SlotClaim): Promise<void> {
    const { vol } = this.d;
    checkSlotsInside(presentSlots(vol.metaSuper.qconf), vol.options.peerNetworks);
    if (vol.options.quorumSlotNr === null) return;
    this.handle = await this.startThread(vol.options.quorumSlotNr, claim);
    // They may have been changed while it started.
    this.optionChanged('quorumHeartbeatTimeoutMs');
    this.optionChanged('logMergeWaitTimeoutMs');
    this.optionChanged('serverDataFillTargetBlocks');
  }

  optionChanged(key: keyof MountOptions): void {
    const { options } = this.d.vol;
    if (key === 'quorumHeartbeatTimeoutMs') {
      this.handle?.setOption('heartbeatTimeoutMs', options.quorumHeartbeatTimeoutMs);
    }
    if (key === 'logMergeWaitTimeoutMs') {
      this.handle?.setOption('logMergeWaitTimeoutMs', options.logMergeWaitTimeoutMs);
    }
    if (key === 'serverDataFillTargetBlocks') {
      this.handle?.setOption('dataFillTargetBlocks', options.serverDataFillTargetBlocks);
    }
  }

  pending(): Pending[] {
    return this.lost === null ? [] : [this.lost];
  }

  force(): void {
    void this.handle?.force();
    this.files?.close();
  }

  /** Logs a failure instead of throwing it. */
  async stop(): Promise<void> {
    try {
      await this.handle?.stop();
    } catch (e) {
      this.d.log.error(`quorum: ${asScoutfsError(e).message}`);
    }
    this.handle = null;
    this.files?.close();
  }

  private async startThread(slotNr: number, claim: SlotClaim): Promise<MemberHandle> {
    const { d } = this;
    const { env, vol, log, keys } = d;
    const files = new MemberFiles(d.control, env.clock);
    this.files = files;
    const member = await MemberHandle.start(env, {
      metaPath: vol.metaDevice.path, dataPath: vol.dataDevice.path, fsid: vol.metaSuper.hdr.fsid,
      rid: vol.rid, slotNr, claim, silenceTimeoutMs: vol.options.tcpKeepaliveTimeoutMs,
      coreMemoryBytes: vol.memory.serverBytes, logLevel: log.level, shown: d.shown.memory,
      metaReuse: vol.options.metaReuse, readOnly: vol.options.readOnly,
      peerNetworks: vol.options.peerNetworks, clusterKeys: keys?.keys ?? null,
      heartbeatTimeoutMs: vol.options.quorumHeartbeatTimeoutMs,
      logMergeWaitTimeoutMs: vol.options.logMergeWaitTimeoutMs,
      dataFillTargetBlocks: vol.options.serverDataFillTargetBlocks,
    }, log, {
      fences: (requests) => { files.fences(requests); },
      corrupt: (c) => {
        d.corruption.note(c);
        if (c.id !== SYNC_LOG_CORRUPT) return;
        d.failStart(errnoError('EIO', 'the sync log of a failed mount cannot be replayed'));
      },
      serverFailed: (e) => { this.serverFailed(e); },
      failed: (e) => {
        log.error(`quorum: ${e.message}`);
        this.lost = {
          kind: 'member', sinceMs: env.clock.monotonicMs(),
          text: `this mount no longer takes part in elections: ${e.message}`,
        };
        d.failStart(e);
      },
    });
    if (keys !== null) member.followKeys(keys);
    files.show(member);
    return member;
  }

  /**
   * Our own server could not start, or stopped with an error. A running mount continues elections
   * indefinitely, because a device may come back. A starting mount has nothing to lose, so it
   * fails: on a corrupt volume every server would hit the same error, each after a full recovery.
   */
  private serverFailed(e: ScoutfsError): void {
    this.serverFailures += 1;
    const isCorrupt = this.d.corruption.blocks.some((b) => b.isVital);
    if (this.serverFailures < SERVER_STARTS_MAX && !isCorrupt) return;
    this.d.failStart(new ScoutfsError('NO_SERVER', e.errno, {
      message: `no server can run: ${e.message}`, cause: e,
    }));
  }
}
