/**
 * One incarnation of the server, built from the resources of a thread or a simulation.
 *
 * Each election creates a new incarnation, which is never restarted. It has its own core, fence
 * requests and write lease, so no state of an earlier one remains.
 * Source: server.md 1, 9; recovery.md 3.
 */
import type { Device } from '../env/device.js';
import { LeasedDevice } from '../env/device/leased_device.js';
import type { Env } from '../env/env.js';
import { Core } from '../core/core.js';
import type { Corruption } from '../observe/corruption_log.js';
import type { Counters } from '../observe/counters.js';
import type { Log } from '../observe/log.js';
import { errnoError, type ScoutfsError } from '../observe/errors.js';
import type { Pending } from '../observe/pending.js';
import type { Triggers } from '../observe/triggers.js';
import type { ServerOptions } from './context.js';
import type { FenceView, LocalFenceAgent } from './fence.js';
import { FenceRequests } from './fence.js';
import type { ServerView } from './quorum/member_protocol.js';
import type { Slot } from './quorum/quorum_block.js';
import { LEASE_MS, WriteLease } from './quorum/write_lease.js';
import { Server, type ServerDeps } from './server.js';

export interface ServerRun {
  /** Resolves when it is up. Rejects when it could not start; its resources are released then. */
  start(liveLeader?: bigint | null): Promise<void>;
  /** Stops it, also while it starts. Resolves when it is down and writes nothing any more. */
  stop(): Promise<void>;
  /** The administrator's agent has fenced a mount, or failed to. */
  setFenced(rid: bigint): void;
  setFenceError(rid: bigint): void;
  /** It is still working on the request. */
  noteFenceProgress(rid: bigint): void;
  /** Mounts that are connected. */
  readonly clientCount: number;
  /** Brings the counters up to date with what its core has counted. */
  takeCounts(): void;
  /** Pending waits for other mounts or for a fence agent. */
  pending(): Iterable<Pending>;
  /** The lines of a debug view. */
  view(name: ServerView): Iterable<string>;
}

/** A server's event callbacks. */
export interface ServerEvents {
  /** It cannot continue and stops. */
  failed(error: ScoutfsError): void;
  /** The fence requests have changed. */
  fences(requests: FenceView[]): void;
}

export interface ServerParts {
  env: Pick<Env, 'clock' | 'net' | 'random'>;
  log: Log;
  counters: Counters;
  metaDevice: Device;
  dataDevice: Device;
  fsid: bigint;
  fmtVers: number;
  openData?: ServerDeps['openData'];
  replayEnv?: ServerDeps['replayEnv'];
  /** of the mount this server belongs to */
  rid: bigint;
  slotNr: number;
  slots: readonly Slot[];
  /** read whenever it is used: can change while the server runs */
  options: Readonly<ServerOptions & { heartbeatTimeoutMs: number }>;
  /** `tcp_keepalive_timeout_ms` */
  silenceTimeoutMs: number;
  coreMemoryBytes: number;
  /** fences mounts of this host */
  fenceAgent: LocalFenceAgent | null;
  triggers: Triggers;
  corrupt?: (corruption: Corruption) => void;
}

function serverLease(p: ServerParts, term: number, events: ServerEvents): WriteLease {
  const lease: WriteLease = new WriteLease({
    clock: p.env.clock, metaDevice: p.metaDevice, fsid: p.fsid, slots: p.slots, slotNr: p.slotNr,
    rid: p.rid, pollMs: LEASE_MS / 2, flushTrustMs: 0,
    term: () => term,
    // While its successor is only starting, the server just waits. A stop would cancel the fencing
    // of this host, and the successor would wait for a partitioned mount until recovery times out.
    read: ({ established }) => {
      if (established <= term) return;
      lease.lose(errnoError('ESTALE', `the server of term ${established} has replaced this one`));
    },
    lost: (error) => { events.failed(error); },
  });
  return lease;
}

/** A server for the election of `term`. */
export function makeServer(p: ServerParts, term: number, events: ServerEvents): ServerRun {
  const fences = new FenceRequests(p.env.clock, p.fenceAgent, () => {
    server.fencesChanged();
    events.fences(fences.list());
  });
  const core = new Core(p.env.random, {
    memoryBytes: p.coreMemoryBytes,
    staleNext: () => p.triggers.fires('block_remove_stale'),
  });
  const lease = serverLease(p, term, events);
  const { openData, replayEnv } = p;
  const server: Server = new Server({
    env: p.env, core,
    replayEnv: replayEnv && {
      ...replayEnv,
      openDevice: async (...args) => new LeasedDevice(await replayEnv.openDevice(...args), lease),
    },
    openData: openData && (async () => new LeasedDevice(await openData(), lease)),
    metaDevice: new LeasedDevice(p.metaDevice, lease),
    dataDevice: p.dataDevice, fsid: p.fsid, fmtVers: p.fmtVers,
    slots: p.slots, slotNr: p.slotNr, term, rid: p.rid, fences, options: p.options,
    silenceTimeoutMs: p.silenceTimeoutMs, log: p.log, counters: p.counters, triggers: p.triggers,
    heartbeatTimeoutMs: p.options.heartbeatTimeoutMs, corrupt: p.corrupt,
    failed: (error) => { events.failed(error); },
  });
  return {
    async start(liveLeader) {
      try {
        await server.start(liveLeader);
      } catch (e) {
        lease.end();
        throw e;
      }
      lease.start();
    },
    async stop() {
      lease.stopWaitingForLeader();
      await server.stop().finally(() => { lease.end(); });
      core.addCounts(p.counters);
    },
    takeCounts: () => { core.addCounts(p.counters); },
    setFenced: (rid) => { fences.setFenced(rid); },
    setFenceError: (rid) => { fences.setError(rid); },
    noteFenceProgress: (rid) => { fences.noteProgress(rid); },
    get clientCount() { return server.clientCount; },
    pending: () => server.pending(),
    view: (name) => server.view(name),
  };
}
