/**
 * Dispatch of clients' requests.
 *
 * Handlers run concurrently and respond in any order. A failure is returned as its errno, except
 * while the server is stopping. Then no response is sent, because an error would reach the
 * application although the next server could handle the request. Source: server.md 4, net.md 6.
 */
import * as F from '../core/format.js';
import { FileLockRequestCodec, FileLockResponseCodec } from '../net/file_lock_messages.js';
import { GrowthReportCodec } from '../net/growth_messages.js';
import { HoldRequestCodec, HoldResponseCodec } from '../net/hold_messages.js';
import type { MemberConnection } from '../net/member_messages.js';
import { MemberConnections } from '../net/member_messages.js';
import {
  LockPlain, NET_CMD_FILE_LOCK, NET_CMD_GET_MEMBERS, NET_CMD_GROW_VOLUME, NET_CMD_HOLD,
  NET_CMD_PUSH_SIZE, NET_CMD_SYNC_LOG_LEASE, U64, commandName, decode, encode,
} from '../net/messages.js';
import type { NetRequest } from '../net/peer.js';
import { PushedSizeCodec } from '../net/size_messages.js';
import { C } from '../observe/counters.js';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import { viewOf } from '../util/bytes.js';
import type { ServerContext } from './context.js';
import type { FarewellWorker } from './farewell_worker.js';
import type { LogMerges } from './log_merge.js';
import type { LogTreesService } from './log_trees.js';
import { growVolume, resizeDevices } from './resize.js';
import type { ClientServices } from './services.js';
import type { SnapshotHolds } from './snapshot_holds.js';
import type { SrchCompactions } from './srch.js';
import { statfs } from './statfs.js';
import type { SyncLogRecovery } from './sync_log_recovery.js';
import { clearVolopt, getVolopt, setVolopt } from './volopt.js';

export interface RequestParts {
  trees: LogTreesService;
  srch: SrchCompactions;
  merges: LogMerges;
  services: ClientServices;
  farewells: FarewellWorker;
  holds: SnapshotHolds;
  syncLogs: SyncLogRecovery | null;
}

export interface RequestHooks {
  members(): MemberConnection[];
  /** Whether error responses may be sent. */
  answering(): boolean;
  /** For the log: a request got an error response. */
  refused(rid: bigint, why: string): void;
}

/** Limit on one client's requests in progress; more than any mount makes. */
const IN_PROGRESS_MAX = 16_384;

type Handler = (rid: bigint, payload: Uint8Array) => Promise<Uint8Array | undefined>;

const COMMITS: readonly number[] =
  [F.NET_CMD_COMMIT_LOG_TREES, F.NET_CMD_SRCH_COMMIT_COMPACT, F.NET_CMD_COMMIT_LOG_MERGE];

const NOTHING = new Uint8Array(0);

export class Requests {
  private readonly table: Readonly<Record<number, Handler>>;
  private readonly inProgress = new Set<Promise<void>>();
  private readonly inProgressOf = new Map<bigint, number>();

  constructor(private readonly s: ServerContext, private readonly parts: RequestParts,
    private readonly hooks: RequestHooks) {
    const { trees, srch, merges, syncLogs } = parts;
    this.table = {
      [F.NET_CMD_ALLOC_INODES]: (_rid, p) => trees.allocInodes(viewOf(p).getBigUint64(0, true)),
      [F.NET_CMD_GET_LOG_TREES]: (rid) => trees.get(rid),
      [F.NET_CMD_COMMIT_LOG_TREES]: (rid, p) => nothing(trees.commit(rid, p)),
      [F.NET_CMD_GET_LAST_SEQ]: async () => encode(U64, await trees.lastSeq()),
      [F.NET_CMD_SRCH_GET_COMPACT]: (rid) => srch.get(rid),
      [F.NET_CMD_SRCH_COMMIT_COMPACT]: (rid, p) => nothing(srch.commit(rid, p)),
      [F.NET_CMD_GET_LOG_MERGE]: (rid) => merges.get(rid),
      [F.NET_CMD_COMMIT_LOG_MERGE]: (rid, p) => nothing(merges.commit(rid, p)),
      [F.NET_CMD_GET_VOLOPT]: () => Promise.resolve(getVolopt(s)),
      [F.NET_CMD_SET_VOLOPT]: (_rid, p) => nothing(setVolopt(s, p)),
      [F.NET_CMD_CLEAR_VOLOPT]: (_rid, p) => nothing(clearVolopt(s, p)),
      [F.NET_CMD_RESIZE_DEVICES]: (_rid, p) =>
        nothing(resizeDevices(s, decode(F.NetResizeDevices, p))),
      [NET_CMD_GROW_VOLUME]: async (_rid, p) =>
        encode(GrowthReportCodec, await growVolume(s, decode(F.NetResizeDevices, p))),
      [F.NET_CMD_STATFS]: () => statfs(s),
      [NET_CMD_GET_MEMBERS]: () => Promise.resolve(encode(MemberConnections, hooks.members())),
      [NET_CMD_HOLD]: async (rid, p) =>
        encode(HoldResponseCodec, await parts.holds.request(rid, decode(HoldRequestCodec, p))),
      ...syncLogs !== null && {
        [NET_CMD_SYNC_LOG_LEASE]: async (rid) => encode(U64, Number(await syncLogs.lease(rid))),
      },
    };
  }

  /** A request with a payload of the right length. @throws to break the client's socket */
  handle(rid: bigint, request: NetRequest): void {
    const { services, farewells } = this.parts;
    switch (request.cmd) {
      case F.NET_CMD_LOCK:
        services.locks.request(rid, request, decode(LockPlain, request.payload));
        return;
      case F.NET_CMD_GET_ROOTS:
        // Clients rely on these roots being newer than every grant that was sent before them.
        request.respond(null, this.parts.trees.getRoots());
        return;
      case F.NET_CMD_OPEN_INO_MAP:
        services.omap.request(rid, request, decode(F.OpenInoMapArgs, request.payload).groupNr);
        return;
      case NET_CMD_PUSH_SIZE:
        services.sizes.request(rid, decode(PushedSizeCodec, request.payload),
          () => { request.respond(null); });
        return;
      case NET_CMD_FILE_LOCK:
        services.fileLocks.request(rid, decode(FileLockRequestCodec, request.payload),
          (response) => { request.respond(null, encode(FileLockResponseCodec, response)); });
        return;
      case F.NET_CMD_FAREWELL:
        // A member may have to wait indefinitely, and has no open files any more.
        services.fileLocks.reclaim(rid);
        this.parts.holds.release(rid);
        farewells.add(rid, request);
        return;
      default: this.begin(rid, request);
    }
  }

  private begin(rid: bigint, request: NetRequest): void {
    const n = (this.inProgressOf.get(rid) ?? 0) + 1;
    if (n > IN_PROGRESS_MAX) throw errnoError('EBADMSG', 'too many concurrent requests');
    this.inProgressOf.set(rid, n);
    const work = this.reply(rid, request).finally(() => {
      this.inProgress.delete(work);
      const left = (this.inProgressOf.get(rid) ?? 1) - 1;
      if (left === 0) this.inProgressOf.delete(rid);
      else this.inProgressOf.set(rid, left);
    });
    this.inProgress.add(work);
  }

  /** Waits for all handlers. */
  async stop(): Promise<void> {
    await Promise.allSettled([...this.inProgress]);
  }

  private async reply(rid: bigint, request: NetRequest): Promise<void> {
    try {
      const handler = this.table[request.cmd];
      if (handler === undefined) {
        throw errnoError('EINVAL', `unexpected ${commandName(request.cmd)}`);
      }
      request.respond(null, await handler(rid, request.payload) ?? NOTHING);
    } catch (e) {
      const error = asScoutfsError(e);
      // A commit names the client's blocks, so it may be the request that is wrong.
      if (!COMMITS.includes(request.cmd)) {
        this.s.failedOnBlock?.(error, request.cmd === F.NET_CMD_GET_LOG_TREES);
      }
      if (!this.hooks.answering()) return;
      // ENOENT means that there is nothing to do, or that it is done.
      if (error.errno !== 'ENOENT') {
        this.s.counters.inc(C.net_refused_requests);
        this.hooks.refused(rid, `${commandName(request.cmd)}: ${error.message}`);
      }
      request.respond(error.errno);
    }
  }
}

async function nothing(work: Promise<void>): Promise<undefined> {
  await work;
  return undefined;
}
