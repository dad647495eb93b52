/**
 * The server of an elected leader.
 *
 *   down --start--> starting --> up --stop, or anything fatal--> stopping --> down
 *
 * Starting follows a strict order: nothing shared is read before every earlier leader is fenced,
 * and no client is accepted before the lock service knows which clients of the previous server may
 * still hold locks. While up, requests are handled concurrently; tree changes go through the
 * commits (commit.ts), one handler at a time.
 *
 * When no further commit is possible, or a mount cannot be reclaimed, the server stops itself.
 * Outstanding requests then get no response: clients resend them to the next server, which
 * recognises completed ones. Source: server.md 1, 4, 8, 9; recovery.md 2, 3.4.
 */
import { storedVersion, type SuperBlock } from '../core/format.js';
import type { Core } from '../core/core.js';
import type { Device } from '../env/device.js';
import { readMetaSuper, readOfflineSuper } from '../disk/super.js';
import type { Clock } from '../env/clock.js';
import type { Env } from '../env/env.js';
import { endpointString } from '../env/net.js';
import type { Net, TcpListener, TcpSocket } from '../env/net.js';
import { TurnBudget } from '../env/turns.js';
import { NetServer } from '../net/net_server.js';
import { corruptionOf, type Corruption } from '../observe/corruption_log.js';
import type { Counters } from '../observe/counters.js';
import { C } from '../observe/counters.js';
import { QUORUM_EVENT_FENCE, QUORUM_FENCE_TO_MS } from '../core/constants.js';
import { asScoutfsError, errnoError, type ScoutfsError } from '../observe/errors.js';
import type { Log } from '../observe/log.js';
import type { Pending } from '../observe/pending.js';
import { Refusals } from '../observe/refusals.js';
import { Triggers } from '../observe/triggers.js';
import { hex16 } from '../util/text.js';
import { Commits } from './commit.js';
import { SERVER_OPTIONS, type ServerContext, type ServerOptions } from './context.js';
import { FarewellWorker } from './farewell_worker.js';
import { FeedWatch } from './feed_watch.js';
import type { FenceRequests } from './fence.js';
import { FreeingWorker } from './freeing.js';
import { KnownMounts } from './known_mounts.js';
import { LogMerges } from './log_merge.js';
import { LogTreesService } from './log_trees.js';
import { allLogTrees } from './log_trees_items.js';
import type { ServerView } from './quorum/member_protocol.js';
import { MountedClients } from './mounted_clients.js';
import { votesNeeded, type ServerStatus } from './quorum/quorum_agent.js';
import { readOldLeaders, type FenceTarget } from './quorum/old_leaders.js';
import { latestElection, type Slot } from './quorum/quorum_block.js';
import { reclaimMount } from './reclaim.js';
import { RECOV_GREETING, RECOV_LOCKS, Recovery } from './recov.js';
import { Requests } from './requests.js';
import { RollbackGuard } from './rollback_guard.js';
import { ClientServices } from './services.js';
import { SnapshotHolds } from './snapshot_holds.js';
import { SrchCompactions } from './srch.js';
import { SyncLogRecovery } from './sync_log_recovery.js';

const SERVER_LISTS_BLOCKS = 2 * 8185;
/** Transaction lists, srch compaction, merge request, and a log tree of height 3. */
const CLIENT_RESERVED_BLOCKS = 8185 + 8185 + 1028 + 913;
const RECLAIM_POLL_MS = 1000;
/** How long a superseded server may take to stop before it is fenced. */
const LEAVE_MAX_MS = 10_000;
const LEAVE_POLL_MS = 50;
/** Limit on connections that arrive while the server is starting. */
const EARLY_SOCKETS_MAX = 1024;

export interface ServerDeps {
  env: { clock: Clock; net: Net };
  /** an instance of its own */
  core: Core;
  metaDevice: Device;
  dataDevice: Device;
  /** Opens the data device for writing. Absent on a read-only mount. */
  openData?: (() => Promise<Device>) | undefined;
  fsid: bigint;
  fmtVers: number;
  /** Given if, and only if, the volume has the sync log. */
  replayEnv?: Pick<Env, 'random' | 'openDevice'> | undefined;
  /** configured quorum slots, and ours */
  slots: readonly Slot[];
  slotNr: number;
  /** of the election that starts this server */
  term: number;
  /** of our own mount */
  rid: bigint;
  /** Owned by the server while it runs; its `changed` callback must call `fencesChanged`. */
  fences: FenceRequests;
  options?: ServerOptions;
  /** A client's socket is closed after this time without a response. */
  silenceTimeoutMs: number;
  /** An earlier leader is not fenced for this long after its election; default 0. */
  heartbeatTimeoutMs?: number;
  log: Log;
  counters: Counters;
  triggers?: Triggers;
  /** Called after every change of `status`. */
  changed?(status: ServerStatus): void;
  /** The server stops by itself. */
  failed?(error: ScoutfsError): void;
  /** It has met a corrupt block. Nothing else writes its trees, so a stale block is corrupt. */
  corrupt?: ((corruption: Corruption) => void) | undefined;
}

/** The parts that exist once the volume has been read. */
interface Running {
  context: ServerContext;
  net: NetServer;
  services: ClientServices;
  trees: LogTreesService;
  srch: SrchCompactions;
  merges: LogMerges;
  freeing: FreeingWorker;
  feed: FeedWatch;
  recovery: Recovery;
  requests: Requests;
  farewells: FarewellWorker;
  known: KnownMounts;
  holds: SnapshotHolds;
  syncLogs: SyncLogRecovery | null;
  rollbacks: RollbackGuard;
}

/** Blocks reserved for commits while `clients` are connected. */
export function reservedMetaBlocks(clients: number): number {
  return SERVER_LISTS_BLOCKS + Math.max(1, clients) * CLIENT_RESERVED_BLOCKS;
}

export class Server {
  private state: ServerStatus = 'down';
  private listener: TcpListener | null = null;
  private early: TcpSocket[] | null = [];
  private running: Running | null = null;
  private stopReason: ScoutfsError | null = null;
  private stopped: Promise<void> | null = null;
  private fenceWork: Promise<void> | null = null;
  private fenceAgain = false;

  constructor(private readonly deps: ServerDeps) {}

  get status(): ServerStatus { return this.state; }
  /** Why the server stopped by itself, null when it stopped on request. */
  get failure(): ScoutfsError | null { return this.stopReason; }
  /** Mounts that are connected, for the reserve that df shows. */
  get clientCount(): number { return this.running?.net.clientCount ?? 0; }
  /** The lines of a debug view; none while nothing is served. */
  view(name: ServerView): Iterable<string> {
    const { running } = this;
    if (running === null) return [];
    switch (name) {
      case 'server_locks': return running.services.locks.describe((request) => request.id);
      case 'server_lock_stats': return running.services.locks.describeStats();
      case 'server_file_locks': return running.services.fileLocks.describe();
      case 'connections': return running.net.describe();
      case 'messages': return running.net.describeMessages();
      case 'mounts': return running.known.describe({
        isFencing: (rid) => this.deps.fences.has(rid),
        isRecovering: (rid) => running.recovery.pending(RECOV_GREETING | RECOV_LOCKS, rid),
        isConnected: (rid) => running.net.isConnected(rid),
      });
    }
  }

  /** Pending waits for other mounts or for a fence agent. */
  *pending(): Generator<Pending, void> {
    const { running } = this;
    yield* this.deps.fences.pending();
    if (running === null) return;
    yield* running.syncLogs?.pending() ?? [];
    yield* [...running.recovery.pendingClients(), ...running.farewells.pending()];
    yield* running.services.locks.pending();
  }

  /** The parts, for tests and debug views. */
  get parts(): Running | null { return this.running; }

  /**
   * Starts serving. @throws why it could not; the server is down then
   * @param liveLeader an earlier leader that is given time to stop (quorum/leader_probe.ts)
   */
  async start(liveLeader: bigint | null = null): Promise<void> {
    if (this.state !== 'down' || this.stopped !== null) throw errnoError('EBUSY');
    this.setState('starting');
    try {
      await this.fenceLeaders(liveLeader);
      await this.listen();
      await this.load().catch((e: unknown) => {
        this.failedOnBlock(e, true);
        throw e;
      });
      this.serve();
    } catch (e) {
      await this.stop();
      throw asScoutfsError(e);
    }
  }

  /** Stops serving; unwritten changes are dropped. Clients are not notified. */
  stop(): Promise<void> {
    this.stopped ??= this.shutDown();
    return this.stopped;
  }

  /** Stops at once: nothing more is written, and a commit in progress is abandoned. */
  kill(): Promise<void> {
    this.running?.context.commits.fatal(errnoError('ENOLINK', 'forced to stop'));
    return this.stop();
  }

  /** A fence request has changed. */
  fencesChanged(): void {
    if (this.state === 'up') this.processFences();
  }

  // ---- starting ----

  private setState(state: ServerStatus): void {
    this.state = state;
    this.deps.changed?.(state);
  }

  private checkNotStopped(): void {
    if (this.stopped !== null) throw this.stopReason ?? errnoError('ESHUTDOWN');
  }

  /** Fences earlier leaders, except those that are stopping cleanly and about to record it. */
  private async fenceLeaders(liveLeader: bigint | null): Promise<void> {
    const { fences, log, counters } = this.deps;
    this.requestFences(await this.leadersThatStay(liveLeader));
    try {
      await fences.allFenced(QUORUM_FENCE_TO_MS, () => this.stopped !== null, async () => {
        // A block that has become readable may name a leader: request before withdrawing its slot.
        const targets = await readOldLeaders(this.deps);
        this.checkNotStopped();
        this.requestFences(targets);
        const left = targets.map((old) => old.rid);
        for (const { rid, fenced } of fences.list()) {
          if (fenced || left.includes(rid)) continue;
          log.info(`server: the earlier leader ${hex16(rid)} has stopped: not fencing it`);
          fences.withdraw(rid);
        }
      });
    } catch (e) {
      counters.inc(C.quorum_fence_error);
      throw e;
    }
    this.checkNotStopped();
  }

  private requestFences(targets: readonly FenceTarget[]): void {
    const { fences, log, counters } = this.deps;
    for (const { rid, slot, addr, cause } of targets) {
      if (fences.has(rid)) continue;
      log.warn(cause === undefined
        ? `server: fencing the earlier leader ${hex16(rid)} of slot ${slot}`
        : `server: fencing ${hex16(rid)}, which may have led in slot ${slot}: ${cause.message}`);
      counters.inc(C.quorum_fence_leader);
      fences.create(rid, addr, 'quorum_block_leader');
    }
  }

  /** The earlier leaders, after waiting a limited time for stopping ones to record their stop. */
  private async leadersThatStay(liveLeader: bigint | null): Promise<FenceTarget[]> {
    const { env: { clock }, log } = this.deps;
    const endMs = clock.monotonicMs() + LEAVE_MAX_MS;
    let logged = false;
    for (;;) {
      const all = await readOldLeaders(this.deps);
      this.checkNotStopped();
      const leaving = all.find((old) =>
        old.isLeaving || old.rid === liveLeader || this.isJustElected(old));
      if (leaving === undefined || clock.monotonicMs() >= endMs) return all;
      if (!logged) {
        log.info(`server: waiting for ${leaving.cause === undefined
          ? `the server of slot ${leaving.slot} to stop`
          : `slot ${leaving.slot} to rewrite its block: ${leaving.cause.message}`}`);
      }
      logged = true;
      await clock.sleep(LEAVE_POLL_MS);
    }
  }

  /**
   * No member can have missed that leader's heartbeats yet, so its election and ours overlapped,
   * and it is about to learn of our term. Clock skew can shorten or lengthen this wait, but never
   * affects safety.
   */
  private isJustElected({ slot, since }: FenceTarget): boolean {
    const { env, slotNr, heartbeatTimeoutMs = 0 } = this.deps;
    const now = env.clock.now();
    const agoMs = (now.sec - since.sec) * 1000 + (now.nsec - since.nsec) / 1e6;
    return slot !== slotNr && Math.abs(agoMs) < heartbeatTimeoutMs;
  }

  private async listen(): Promise<void> {
    const { env, slots, slotNr, silenceTimeoutMs } = this.deps;
    const at = slots.find((s) => s.nr === slotNr)?.at;
    if (at === undefined) throw errnoError('EINVAL', `quorum slot ${slotNr} is not configured`);
    this.listener = await env.net.listen(at, silenceTimeoutMs,
      (socket) => { this.accept(socket); });
    this.checkNotStopped();
  }

  private accept(socket: TcpSocket): void {
    if (this.early === null && this.running !== null) {
      this.running.net.accept(socket);
    } else if (this.early !== null && this.early.length < EARLY_SOCKETS_MAX) {
      this.early.push(socket);
    } else {
      refuse(socket);
    }
  }

  private async load(): Promise<void> {
    const { metaDevice, dataDevice, fmtVers, core, fsid } = this.deps;
    const syncLog = this.deps.replayEnv !== undefined;
    const sb = await readMetaSuper(metaDevice, dataDevice, { fmtVers, syncLog });
    // The next server may have written since: what was read must not be written again.
    this.checkNotStopped();
    if (sb.hdr.fsid !== fsid) throw errnoError('EINVAL', 'the device holds another volume');
    core.setVolume(metaDevice, fsid, sb.totalMetaBlocks);
    core.lookupBudget = new TurnBudget(this.deps.env.clock);
    const running = this.assemble(sb);
    this.running = running;
    const { commits, mounted } = running.context;
    await commits.inspect(async () => {
      for await (const { lt } of allLogTrees(commits.space, commits.sup.logsRoot)) {
        commits.raiseSeq(Math.max(lt.maxItemSeq, lt.getTransSeq, lt.finalizeSeq));
      }
    });
    for (const { rid, addr, quorum } of await mounted.list()) {
      running.recovery.add(rid);
      running.known.add(rid, addr, quorum);
    }
    await running.rollbacks.start();
    this.checkNotStopped();
  }

  private assemble(sb: SuperBlock): Running {
    const { core, metaDevice, dataDevice, env, log, counters, fsid, replayEnv, term } = this.deps;
    const refusals = new Refusals(log, 'server', () => env.clock.monotonicMs());
    const net: NetServer = new NetServer(env.clock, { fsid, fmtVers: storedVersion(sb), term }, {
      record: (rid, from, quorum) => mounted.record(rid, from, quorum).catch((e: unknown) => {
        // a server that cannot record mounts is useless; another one may be able to
        this.fail('cannot record a new mount', e);
        throw e;
      }),
      greeted: ({ rid, firstContact, quorum, fileLocks, from, isLeaving }) => {
        if (!isLeaving) known.add(rid, from, quorum);
        if (firstContact && !fileLocks) {
          log.info(`server: file locks of ${net.nameOf(rid)} are local to that mount`);
        }
        services.greeted(rid, firstContact, fileLocks);
        farewells.kick();
      },
      request: (rid, request) => { requests.handle(rid, request); },
      isMounted: (rid) => commits.inspect(() => mounted.has(rid)),
      lost: (rid, from) => { this.clientLost(rid, from.addr); },
      disconnected: (rid) => { known.disconnected(rid); holds.release(rid); },
      refused: (from, why) => { refusals.note(endpointString(from), why); },
      note: (message) => { log.info(`server: ${message}`); },
    }, counters);
    const reservedBlocks = (): number => reservedMetaBlocks(net.clientCount);
    const triggers = this.deps.triggers ?? new Triggers();
    const commits = new Commits({
      core, device: metaDevice, counters, reservedBlocks,
      reusesFirst: (this.deps.options?.metaReuse ?? Number(!metaDevice.isBlockDevice)) === 1,
      fillsFreed: () => triggers.fires('alloc_fill_freed_list'),
      committed: () => { rollbacks.committed(); },
      failed: (e) => { this.fail('cannot commit', e); },
    }, sb);
    const mounted = new MountedClients(core, commits);
    const known = new KnownMounts(env.clock);
    const context: ServerContext = {
      core, metaDevice, dataDevice, commits, mounted, clock: env.clock, log, counters,
      options: this.deps.options ?? SERVER_OPTIONS, reservedBlocks,
      triggers, failedOnBlock: (e, isVital) => { this.failedOnBlock(e, isVital); },
      knowsGrowth: (rid) => net.knowsGrowth(rid),
      send: (rid, cmd, payload, done) => { net.send(rid, cmd, payload, done); },
    };
    const rollbacks = new RollbackGuard(context, this.deps.openData);
    const recovery = new Recovery(env.clock, () => { services.recoveryFinished(); },
      (rids) => { this.recoveryExpired(rids); });
    const services = new ClientServices(context, recovery, net, this.deps.silenceTimeoutMs,
      () => { farewells.kick(); });
    const trees = new LogTreesService(context,
      (rid) => { this.clientLost(rid, known.addrOf(rid), 'was evicted by an earlier leader'); });
    const syncLogs = replayEnv === undefined ? null
      : new SyncLogRecovery(context, trees, replayEnv, () => this.checkMayLease());
    const freeing = new FreeingWorker(context);
    const feed = new FeedWatch(context, (rid) => { services.requestCommit(rid); });
    const srch = new SrchCompactions(context);
    const merges = new LogMerges(context, freeing);
    const farewells = new FarewellWorker(mounted, {
      votesNeeded: votesNeeded(this.deps.slots.length),
      recovering: (rid) => recovery.pending(RECOV_LOCKS, rid),
      connected: (rid) => net.isConnected(rid),
      nowMs: () => env.clock.monotonicMs(),
      syncLogs,
      reclaim: (rid) => this.reclaim(rid),
      endTransaction: (rid) => trees.endLastTransaction(rid),
      failed: (e) => { this.fail('cannot process a farewell', e); },
    });
    const holds = new SnapshotHolds(context, (rid) => known.addrOf(rid));
    const parts = { trees, srch, merges, services, farewells, holds, syncLogs };
    const requests = new Requests(context, parts, {
      members: () => known.members(net),
      answering: () => this.state === 'up' && commits.failure === null,
      refused: (rid, why) => { refusals.note(net.nameOf(rid), why); },
    });
    return { ...parts, context, net, freeing, recovery, requests, known, feed, rollbacks };
  }

  private serve(): void {
    const { running } = this;
    if (running === null) return;
    running.recovery.start();
    const early = this.early ?? [];
    this.early = null;
    this.setState('up');
    for (const socket of early) running.net.accept(socket);
    running.freeing.kick();
    running.feed.start();
    this.processFences();
  }

  // ---- clients that are gone ----

  private clientLost(rid: bigint, addr: number, why = 'reconnect timed out'): void {
    const { running } = this;
    if (running === null) return;
    // A mount whose farewell was processed, but which missed the response, needs no fencing.
    this.checkElected().then(() => running.context.mounted.list()).then((all) => {
      if (this.state === 'up' && all.some((m) => m.rid === rid)) {
        this.deps.log.warn(`server: client ${hex16(rid)} ${why}, fencing`);
        this.deps.fences.create(rid, addr, 'client_reconnect');
      }
    }, (e: unknown) => { this.fail('cannot look up a lost client', e); });
  }

  private recoveryExpired(rids: bigint[]): void {
    const { running } = this;
    if (running === null) return;
    this.checkElected().then(() => running.context.mounted.list()).then((all) => {
      if (this.state !== 'up') return;
      for (const rid of rids) {
        const item = all.find((m) => m.rid === rid);
        if (item === undefined) throw errnoError('ENOENT', `no mounted client ${hex16(rid)}`);
        this.deps.log.warn(`server: client ${hex16(rid)} has not recovered, fencing`);
        this.deps.fences.create(rid, item.addr.addr, 'client_recovery');
      }
    }).catch((e: unknown) => { this.fail('cannot fence a client that did not recover', e); });
  }

  /**
   * Call before fencing mounts. A server that has received nothing for a while, because it was
   * stopped or partitioned, may have been replaced, and its clients may belong to another server.
   * @throws ESTALE if it was replaced
   */
  private async checkElected(): Promise<void> {
    const { metaDevice, slots, fsid, term, slotNr } = this.deps;
    const latest = await latestElection(metaDevice, slots, fsid, slotNr);
    if (latest === null || latest.term <= term) return;
    throw errnoError('ESTALE', `slot ${latest.slot} was elected in term ${latest.term}`);
  }

  /** @throws ESTALE if it was replaced; EIO without access to the device */
  private async checkMayLease(): Promise<void> {
    const { metaDevice, slots, fsid, term, slotNr } = this.deps;
    // `latestElection` skips unreadable blocks, so it finds none on a host that is fenced off.
    await readOfflineSuper(metaDevice, fsid);
    // A host that replaces this one uses the same slot.
    const latest = await latestElection(metaDevice, slots, fsid, null);
    if (latest === null || latest.term <= term) return;
    const error = errnoError('ESTALE', `slot ${latest.slot} was elected in term ${latest.term}`);
    // A stop would cancel the fencing of this host, and the successor would then wait for its
    // partitioned mount until the recovery timeout.
    const serving = await latestElection(metaDevice, slots, fsid, null, QUORUM_EVENT_FENCE);
    if (latest.slot === slotNr || (serving?.term ?? 0) > term) {
      this.fail('cannot grant a sync log lease', error);
    }
    throw error;
  }

  /** Reclaims fenced mounts one after the other, now and once a second. */
  private processFences(): void {
    if (this.fenceWork !== null) {
      this.fenceAgain = true;
      return;
    }
    this.fenceWork = this.reclaimFenced()
      .catch((e: unknown) => { this.fail('cannot reclaim a fenced mount', e); })
      .finally(() => {
        this.fenceWork = null;
        if (this.state !== 'up') return;
        if (this.fenceAgain) this.processFences();
        else this.deps.env.clock.after(RECLAIM_POLL_MS, () => { this.fencesChanged(); });
      });
  }

  private async reclaimFenced(): Promise<void> {
    const { fences } = this.deps;
    this.fenceAgain = false;
    for (;;) {
      if (this.state !== 'up' || this.running === null) return;
      if (fences.failed) {
        throw errnoError('EIO', `a mount could not be fenced: ${fences.failedMounts()}`);
      }
      const rid = fences.nextFenced();
      if (rid === null) return;
      const { syncLogs } = this.running;
      const retryMs = syncLogs === null ? null : await syncLogs.afterFence(rid);
      if (retryMs !== null) {
        fences.defer(rid, retryMs);
        this.running.farewells.kick();
        continue;
      }
      await this.reclaim(rid);
      this.running.net.forget(rid);
      fences.remove(rid);
      this.running.recovery.finish(rid, RECOV_GREETING | RECOV_LOCKS);
      // Members that want to leave may have waited for this one.
      this.running.farewells.kick();
    }
  }

  private async reclaim(rid: bigint): Promise<void> {
    const { running } = this;
    if (running === null) return;
    const { services, srch, merges, trees, context } = running;
    running.net.reclaim(rid);
    trees.evicted.add(rid);
    // A process that opens a file next must not take the dead mount's locks for a live user's.
    services.fileLocks.reclaim(rid);
    await reclaimMount(context, {
      locks: services.locks, omap: services.omap, finalizer: trees.finalizer, srch, merges,
    }, rid);
    services.sizes.reclaim(rid);
    running.holds.release(rid);
    running.known.delete(rid);
    trees.fillTargets.forget(rid);
    trees.evicted.delete(rid);
  }

  // ---- stopping ----

  private failedOnBlock(e: unknown, isVital: boolean): void {
    const corruption = corruptionOf(e, isVital);
    if (corruption !== null) this.deps.corrupt?.(corruption);
  }

  private fail(what: string, e: unknown): void {
    const error = asScoutfsError(e);
    if (this.stopped !== null) return;
    this.stopReason = error;
    this.deps.log.error(`server: ${what}, stopping: ${error.message}`);
    this.failedOnBlock(error, true);
    this.deps.failed?.(error);
    void this.stop();
  }

  private async shutDown(): Promise<void> {
    if (this.state !== 'down') this.setState('stopping');
    const { running } = this;
    running?.recovery.stop();
    running?.feed.stop();
    running?.services.stop();
    running?.net.close();
    const early = this.early ?? [];
    this.early = null;
    for (const socket of early) refuse(socket);
    await this.listener?.close();
    if (running !== null) {
      // The last members leave together: the one that runs us must not strand the others.
      await running.farewells.stop();
      const isClean = this.stopReason === null && running.context.commits.failure === null;
      // From here on, no handler can start a new change to the trees.
      const committed = running.context.commits.stop();
      await this.fenceWork;
      await running.requests.stop();
      await running.freeing.stop();
      await running.holds.stop();
      await committed;
      await running.rollbacks.stop(isClean);
    }
    this.deps.fences.removeAll();
    this.setState('down');
  }
}

function refuse(socket: TcpSocket): void {
  socket.start({ data: () => undefined, closed: () => undefined });
  socket.destroy();
}
