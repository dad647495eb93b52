/**
 * The lock services, the open map and recovery, connected to clients.
 *
 * They only make decisions; this module turns them into messages and delivers the clients'
 * responses. A client that is not connected is skipped silently: it is about to be fenced or has
 * left. An invalid response throws, which closes its socket. A client joins the open map before its
 * greeting counts as recovered, so that no map is gathered without it (recovery.md trap 17).
 * Source: lock.md 6, recovery.md 2 and 5.
 */
import {
  NET_CMD_LOCK, NET_CMD_LOCK_RECOVER, NET_CMD_OPEN_INO_MAP, NET_CMD_SYNC_LOG_TREES, OpenInoMap,
  OpenInoMapArgs,
} from '../core/format.js';
import { keyBytes } from '../core/keys.js';
import { StepQueue, TurnBudget } from '../env/turns.js';
import type { NetServer } from '../net/net_server.js';
import {
  LockGrant, LockPlain, LockRecover, NET_CMD_PUSH_SIZE, decode, encode,
} from '../net/messages.js';
import type { NetRequest, ResponseFn } from '../net/peer.js';
import { PushedSizeCodec } from '../net/size_messages.js';
import { asScoutfsError } from '../observe/errors.js';
import type { ServerContext } from './context.js';
import { FileLockServer } from './file_locks.js';
import { Liveness } from './liveness.js';
import { LockServer } from './lock_server.js';
import { OmapServer } from './omap.js';
import { RECOV_GREETING, RECOV_LOCKS, type Recovery } from './recov.js';
import { SizeRelay } from './size_relay.js';
import { SEQ_AHEAD_MAX } from './untrusted.js';

/** A dummy request for liveness probes; real request ids start at 1. */
const PROBE_MAP: OpenInoMapArgs = { groupNr: 0, reqId: 0 };

export class ClientServices {
  readonly locks: LockServer<NetRequest>;
  readonly fileLocks: FileLockServer;
  readonly omap: OmapServer<NetRequest>;
  readonly sizes: SizeRelay;
  private readonly liveness: Liveness;
  /** One for each service, so that long work of one does not delay the others. */
  private readonly queues: StepQueue[] = [];

  /**
   * `patienceMs` is how long a client may take for a request that needs an immediate response;
   * `lockRecovered` is called when a client has reported its locks.
   */
  constructor(s: ServerContext, private readonly recovery: Recovery,
    private readonly net: NetServer, patienceMs: number, lockRecovered: () => void) {
    const newQueue = (): StepQueue => {
      const queue = new StepQueue(new TurnBudget(s.clock));
      this.queues.push(queue);
      return queue;
    };
    this.liveness = new Liveness({
      clock: s.clock, patienceMs, isConnected: (rid) => net.isConnected(rid),
      probe: (rid) => { this.requestOpenMap(rid, PROBE_MAP); },
      disconnect: (rid) => {
        s.log.warn(`server: ${net.nameOf(rid)} has not responded for ${patienceMs / 1000
        } s: closing its socket`);
        net.breakSocket(rid);
      },
    });
    this.locks = new LockServer<NetRequest>({
      grant: (rid, request, lock) => {
        this.sizes.noteGrant(rid, lock.key);
        request.respond(null, encode(LockGrant, lock));
      },
      invalidate: (rid, lock) => {
        this.request(rid, NET_CMD_LOCK, encode(LockPlain, lock), (payload) => {
          this.locks.invalidated(rid, decode(LockPlain, payload));
        });
      },
      requestRecover: (rid, key) => {
        this.request(rid, NET_CMD_LOCK_RECOVER, keyBytes(key), (payload) => {
          this.locks.recoverResponse(rid, decode(LockRecover, payload));
        });
      },
      nextSeq: () => s.commits.nextSeq(),
      raiseSeq: (seq) => { s.commits.raiseSeq(seq); },
      nowMs: () => s.clock.monotonicMs(),
      seqIsPossible: (seq) => seq <= s.commits.seq + SEQ_AHEAD_MAX,
      recovering: (rid) => recovery.pending(RECOV_LOCKS, rid),
      recovered: (rid) => {
        recovery.finish(rid, RECOV_LOCKS);
        lockRecovered();
      },
    }, newQueue());
    this.fileLocks = new FileLockServer((rid) => recovery.pending(RECOV_LOCKS, rid), newQueue());
    this.omap = new OmapServer<NetRequest>({
      respond: (_rid, request, map) => { request.respond(null, encode(OpenInoMap, map)); },
      request: (rid, args) => { this.requestOpenMap(rid, args); },
      greetingsOutstanding: () => recovery.pending(RECOV_GREETING),
    }, newQueue());
    this.sizes = new SizeRelay({
      receivers: () => net.sizeReceivers(),
      send: (rid, pushed) => new Promise((done) => {
        this.request(rid, NET_CMD_PUSH_SIZE, encode(PushedSizeCodec, pushed), () => { done(); },
          done);
      }),
      greetingsOutstanding: () => recovery.pending(RECOV_GREETING),
    });
  }

  /** A client's messages may flow. */
  greeted(rid: bigint, firstContact: boolean, hasFileLocks: boolean): void {
    this.liveness.connected(rid);
    if (firstContact) {
      if (!this.recovery.pending(RECOV_GREETING, rid)) this.sizes.joined(rid);
      this.omap.add(rid);
      this.fileLocks.greeted(rid, hasFileLocks);
      this.locks.greeted(rid);
    }
    this.recovery.finish(rid, RECOV_GREETING);
  }

  /** Every client of the previous server has reported or was reclaimed. */
  recoveryFinished(): void {
    this.omap.recoveryFinished();
    this.sizes.forwardQueued();
    this.locks.recoveryFinished();
    this.fileLocks.recoveryFinished();
  }

  /** Sends a commit request to a client. One that does not respond in time is disconnected. */
  requestCommit(rid: bigint): void {
    if (!this.net.isConnected(rid)) return;
    this.request(rid, NET_CMD_SYNC_LOG_TREES, new Uint8Array(0), () => undefined);
  }

  /** The server stops. */
  stop(): void {
    this.liveness.stop();
    for (const queue of this.queues) queue.stop();
  }

  private requestOpenMap(rid: bigint, args: OpenInoMapArgs): void {
    this.request(rid, NET_CMD_OPEN_INO_MAP, encode(OpenInoMapArgs, args), (payload) => {
      this.omap.response(rid, decode(OpenInoMap, payload));
    });
  }

  /** @param failed called instead of `replied` if no valid response will come */
  private request(rid: bigint, cmd: number, payload: Uint8Array,
    replied: (payload: Uint8Array) => void, failed?: () => void): void {
    const open = this.liveness.sent(rid, cmd !== NET_CMD_LOCK);
    const done: ResponseFn = (errno, response) => {
      this.liveness.replied(open);
      if (errno === null) {
        replied(response);
        return;
      }
      // ENOTCONN means that the client is being reclaimed. Any other error violates the protocol.
      if (errno !== 'ENOTCONN') this.net.breakSocket(rid);
      failed?.();
    };
    try {
      this.net.send(rid, cmd, payload, done);
    } catch (e) {
      this.liveness.replied(open);
      failed?.();
      if (asScoutfsError(e).errno !== 'ENOTCONN') throw e;
    }
  }
}
