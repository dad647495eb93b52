/**
 * Passes a file's new size on to the other mounts, and responds when they all have.
 *
 *   A --PUSH_SIZE--> server --PUSH_SIZE--> every other mount that can have the file open
 *
 * An open needs the file's lock. A mount that hangs or dies therefore blocks no writer, unless it
 * has had that lock, or was a client of the previous server.
 *
 * Invariants
 *   - nothing is forwarded while a client of the previous server has not greeted: it would miss it
 *   - a mount that is being fenced, or has left, counts as having responded
 *
 * Spec: net.md 2.2.
 */
import { FS_ZONE, LOCK_INODE_GROUP_NR } from '../core/constants.js';
import type { Key } from '../core/format.js';
import type { PushedSize } from '../net/size_messages.js';
import { errnoError } from '../observe/errors.js';

/** More than the requests that all mounts have in progress. */
const QUEUED_MAX = 65_536;
/** Groups of inodes that are this far apart share a record. */
const GROUP_SLOTS = 1 << 14;

function slotOf(ino: number): number {
  return Math.floor(ino / LOCK_INODE_GROUP_NR) % GROUP_SLOTS;
}

export interface SizeRelayDeps {
  /** The mounts whose latest greeting has `GREETING_FLAG_SIZES`. */
  receivers(): bigint[];
  /** Resolves when the mount has responded or is gone. */
  send(rid: bigint, pushed: PushedSize): Promise<void>;
  greetingsOutstanding(): boolean;
}

interface Push {
  rid: bigint;
  pushed: PushedSize;
  respond(): void;
}

export class SizeRelay {
  private readonly queued: Push[] = [];
  /** For each mount that has joined this server: whether it has had the lock of each slot. */
  private readonly granted = new Map<bigint, Uint8Array>();

  constructor(private readonly d: SizeRelayDeps) {}

  /** A new mount has greeted, and so has no open file. */
  joined(rid: bigint): void {
    this.granted.set(rid, new Uint8Array(GROUP_SLOTS));
  }

  noteGrant(rid: bigint, key: Key): void {
    const slots = this.granted.get(rid);
    if (slots !== undefined && key.zone === FS_ZONE) slots[slotOf(Number(key.first))] = 1;
  }

  reclaim(rid: bigint): void {
    this.granted.delete(rid);
  }

  /** @throws EBADMSG above QUEUED_MAX */
  request(rid: bigint, pushed: PushedSize, respond: () => void): void {
    if (this.queued.length >= QUEUED_MAX) throw errnoError('EBADMSG', 'too many pushed sizes');

    this.queued.push({ rid, pushed, respond });
    this.forwardQueued();
  }

  /** Call when the recovery of the clients is complete. */
  forwardQueued(): void {
    if (this.d.greetingsOutstanding()) return;

    for (const push of this.queued.splice(0)) {
      const slot = slotOf(push.pushed.ino);
      const others = this.d.receivers()
        .filter((rid) => rid !== push.rid && this.granted.get(rid)?.[slot] !== 0);
      const responses = others.map((rid) => this.d.send(rid, push.pushed));
      void Promise.all(responses).then(() => { push.respond(); });
    }
  }
}
