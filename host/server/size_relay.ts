/**
 * Passes a file's new size on to the other mounts, and responds when they all have.
 *
 *   A --PUSH_SIZE--> server --PUSH_SIZE--> every other mount that knows the command
 *
 * Invariants
 *   - nothing is forwarded while a client of the previous server has not greeted: it would miss it
 *   - a mount that is being fenced, or has left, counts as having responded
 *
 * Spec: net.md 2.2.
 */
import type { PushedSize } from '../net/size_messages.js';
import { errnoError } from '../observe/errors.js';

/** More than the requests that all mounts have in progress. */
const QUEUED_MAX = 65_536;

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

  constructor(private readonly d: SizeRelayDeps) {}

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
      const others = this.d.receivers().filter((rid) => rid !== push.rid);
      const responses = others.map((rid) => this.d.send(rid, push.pushed));
      void Promise.all(responses).then(() => { push.respond(); });
    }
  }
}
