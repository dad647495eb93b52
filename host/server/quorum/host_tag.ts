/**
 * The host tag in a quorum block tells which host runs the mount of the BEGIN event. A host that
 * has rebooted can thereby tell its own dead mount from one that is paused on another host.
 *
 * Upstream's module and release 0.7.0 ignore the tag, because it occupies padding. The module can
 * leave the tag of an earlier mount in place, and 0.7.0 writes zero.
 *
 * Invariant: a tag is never zero. Spec: quorum.md 4.
 */
import { hash } from 'node:crypto';
import { QUORUM_EVENT_BEGIN } from '../../core/format.js';
import type { LocalMounts } from '../../env/os/local_mounts.js';
import { isMarkedRid } from '../../net/rid_mark.js';
import { hex16 } from '../../util/text.js';
import type { TaggedQuorumBlock } from './quorum_block.js';
import { quorumEvent } from './quorum_block.js';

type Host = Pick<LocalMounts, 'hostId'>;

/** The rid salts the hash, so that tags do not identify a host to a reader of dumps. */
export function hostTagOf(host: Host, rid: bigint): number | undefined {
  if (host.hostId === undefined) return undefined;

  const digest = hash('sha256', `scoutfs host tag ${hex16(rid)} ${host.hostId()}`, 'buffer');
  return digest.readUInt32LE(0) || 1;
}

/** False if the block does not tell where its last mount ran. */
export function isOfOtherHost(host: Host, block: TaggedQuorumBlock): boolean {
  const { rid } = quorumEvent(block, QUORUM_EVENT_BEGIN);
  if (block.hostTag === undefined || !isMarkedRid(rid)) return false;
  return block.hostTag !== hostTagOf(host, rid);
}
