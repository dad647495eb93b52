/**
 * What a client reads from the devices itself: where the server is, and whether a
 * mounted client item still exists.
 *
 * Both work on devices that are smaller than the volume. A mount that waits for a rescan must keep
 * its lease and follow a new leader, or it would be fenced.
 */
import type { Device } from '../env/device.js';
import type { Env } from '../env/env.js';
import { Core } from '../core/core.js';
import type { BlockRef, SuperBlock } from '../core/format.js';
import { BLOCK_SM_SIZE, SUPER_BLKNO } from '../core/format.js';
import { newBlock, readBlock } from '../disk/block.js';
import { decodeMetaSuper } from '../disk/super.js';
import type { FoundServer } from '../mount/client.js';
import { isMarkedRid } from '../net/rid_mark.js';
import { errnoError } from '../observe/errors.js';
import type { MountedClient } from '../server/mounted_clients.js';
import { readMountedClients } from '../server/mounted_clients.js';
import { findLeader, presentSlots } from '../server/quorum/quorum_block.js';
import { hex16 } from '../util/text.js';
import type { Volume } from './volume.js';

/** Memory of the small core that looks an item up. */
const LOOKUP_MEMORY_BYTES = 16 * 1024 * 1024;
const FENCE_POLL_MS = 250;

/**
 * The leader's address according to the quorum blocks, or null if there is none. It may be stale,
 * which a connection attempt reveals. @throws if the super block or all quorum blocks are bad
 */
export async function findServer(meta: Device, known: SuperBlock): Promise<FoundServer | null> {
  const sb = decodeMetaSuper(meta, known, await readBlock(meta, 'small', SUPER_BLKNO));
  const leader = await findLeader(meta, presentSlots(sb.qconf), sb.hdr.fsid);
  if (leader === null) return null;
  return { ...leader.at, term: leader.term, isForeign: !isMarkedRid(leader.rid) };
}

/**
 * Looks up whether the volume still records a mount as a client. That can happen for each fsync, so
 * the core that reads the tree is created once, and an unchanged tree is not read again.
 */
export class MountedLookup {
  private core: Core | null = null;
  private last: { ref: BlockRef; mounts: MountedClient[] } | null = null;
  /** A logged fsync does not change the super block, and comparing it is faster than decoding. */
  private lastSuper: { bytes: Uint8Array; sb: SuperBlock } | null = null;
  /** Null while a read uses it. */
  private buffer: Uint8Array | null = null;

  constructor(private readonly env: Env, private readonly vol: Volume) {}

  /** @throws when it cannot be read */
  async isMounted(rid = this.vol.rid): Promise<boolean> {
    return (await this.list()).some((m) => m.rid === rid);
  }

  /** The mounts in the last commit. @throws when they cannot be read */
  async list(): Promise<MountedClient[]> {
    return this.listIn(await this.readSuper());
  }

  /**
   * Whether the last commit has reached `seqMin` and does not list our mount.
   * @throws when it cannot be read
   */
  async isRemoved(seqMin: number): Promise<boolean> {
    const sb = await this.readSuper();
    return sb.seq >= seqMin && !(await this.listIn(sb)).some((m) => m.rid === this.vol.rid);
  }

  private async listIn(sb: SuperBlock): Promise<MountedClient[]> {
    const { vol, last } = this;
    if (sb.mountedClients.height === 0) return [];

    const { ref } = sb.mountedClients;
    if (last?.ref.blkno === ref.blkno && last.ref.seq === ref.seq) return last.mounts;

    this.core ??= new Core(this.env.random, { memoryBytes: LOOKUP_MEMORY_BYTES });
    // The volume can grow.
    this.core.setVolume(vol.metaDevice, sb.hdr.fsid, sb.totalMetaBlocks);
    const mounts = await readMountedClients(this.core, sb.mountedClients);
    this.last = { ref, mounts };
    return mounts;
  }

  private async readSuper(): Promise<SuperBlock> {
    const { metaDevice, metaSuper } = this.vol;
    const buffer = this.buffer ?? newBlock('small');
    this.buffer = null;
    await metaDevice.read(SUPER_BLKNO * BLOCK_SM_SIZE, buffer);
    this.buffer = buffer;

    if (this.lastSuper === null || Buffer.compare(buffer, this.lastSuper.bytes) !== 0) {
      const bytes = buffer.slice();
      this.lastSuper = { bytes, sb: decodeMetaSuper(metaDevice, metaSuper, buffer) };
    }
    return this.lastSuper.sb;
  }
}

/**
 * Waits until the leader has fenced and reclaimed a dead mount of this host. Fencing can power the
 * host off, which would discard whatever applications had written to a new mount by then.
 * @throws EINTR
 */
export async function waitUntilFenced(env: Env, vol: Volume, rid: bigint,
  o: { givingUp?: AbortSignal; waiting?: (line: string) => void }): Promise<void> {
  const lookup = new MountedLookup(env, vol);
  // A read can fail because a commit has replaced the blocks.
  for (let polls = 0; await lookup.isMounted(rid).catch(() => true); polls++) {
    if (polls === 0) o.waiting?.(`waiting for the dead mount ${hex16(rid)} to be fenced`);
    await env.clock.sleep(FENCE_POLL_MS);
    if (o.givingUp?.aborted === true) {
      throw errnoError('EINTR', `cancelled ${String(o.givingUp.reason)}`);
    }
  }
}
