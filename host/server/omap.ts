/**
 * The server's side of the open inode map. A client that wants to delete an unlinked inode queries
 * which inodes of its group the other mounts have in use.
 *
 *   A --request--> server --request--> every other client --bits--> server --union--> A
 *
 * Invariants
 *   - a request is forwarded to exactly the members at the time it is handled
 *   - nothing is handled while a client of the previous server has not greeted: its
 *     bits would be missing
 *   - a member that is reclaimed counts as having responded
 *
 * Source: recovery.md 5; vectors `omap_server_traces`.
 */
import type { OpenInoMap, OpenInoMapArgs } from '../core/format.js';
import { OPEN_INO_MAP_LE64S } from '../core/constants.js';
import type { Steps } from '../env/turns.js';
import { StepQueue } from '../env/turns.js';
import { errnoError } from '../observe/errors.js';

export interface OmapServerDeps<Request> {
  /** Responds to the requesting client, which may be gone. */
  respond(rid: bigint, request: Request, map: OpenInoMap): void;
  /** Requests a client's bits; one that is not connected is ignored. */
  request(rid: bigint, args: OpenInoMapArgs): void;
  /** Has a client of the previous server not greeted yet? */
  greetingsOutstanding(): boolean;
}

/** Limit on one client's concurrent requests; more than any mount makes. */
const REQUESTS_MAX = 16_384;

interface Gathering<Request> {
  rid: bigint;
  request: Request;
  args: OpenInoMapArgs;
  awaited: Set<bigint>;
  bits: bigint[];
}

export class OmapServer<Request> {
  private readonly members = new Set<bigint>();
  private readonly gatherings = new Map<number, Gathering<Request>>();
  private readonly inFlight = new Map<bigint, number>();
  /** waiting for greetings, oldest first */
  private queued: Gathering<Request>[] = [];
  private nextReqId = 1;

  constructor(private readonly deps: OmapServerDeps<Request>,
    private readonly queue = new StepQueue()) {}

  /** A client can have inodes in use from now on. */
  add(rid: bigint): void {
    this.members.add(rid);
  }

  /** A client left or was fenced; one that never connected is fine. */
  remove(rid: bigint): void {
    this.members.delete(rid);
    this.inFlight.delete(rid);
    this.queued = this.queued.filter((g) => g.rid !== rid);
    this.queue.add(this.stopAwaiting(rid));
  }

  private *stopAwaiting(rid: bigint): Steps {
    for (const g of this.gatherings.values()) {
      if (g.rid === rid) this.gatherings.delete(g.args.reqId);
      else if (g.awaited.delete(rid)) this.finishIfComplete(g);
      yield;
    }
  }

  /** A client wants the map of a group. @throws EBADMSG above REQUESTS_MAX */
  request(rid: bigint, request: Request, groupNr: number): void {
    const inFlight = (this.inFlight.get(rid) ?? 0) + 1;
    if (inFlight > REQUESTS_MAX) throw errnoError('EBADMSG', 'more open map requests than inodes');
    this.inFlight.set(rid, inFlight);
    this.queued.push({
      rid, request, args: { groupNr, reqId: this.nextReqId++ }, awaited: new Set(),
      bits: Array.from({ length: OPEN_INO_MAP_LE64S }, () => 0n),
    });
    this.handleQueued();
  }

  /** A client's bits; unexpected responses are ignored. */
  response(rid: bigint, map: OpenInoMap): void {
    const g = this.gatherings.get(map.args.reqId);
    if (g?.awaited.delete(rid) !== true) return;
    g.bits = g.bits.map((b, i) => b | (map.bits[i] ?? 0n));
    this.finishIfComplete(g);
  }

  /** Recovery of the clients is complete. */
  recoveryFinished(): void {
    this.handleQueued();
  }

  private handleQueued(): void {
    if (this.deps.greetingsOutstanding()) return;
    const now = this.queued;
    this.queued = [];
    this.queue.add(this.gatherAll(now.reverse()));
  }

  private *gatherAll(all: readonly Gathering<Request>[]): Steps {
    for (const g of all) {
      this.gather(g);
      // One step for each message.
      for (let sent = g.awaited.size; sent > 0; sent--) yield;
      yield;
    }
  }

  private gather(g: Gathering<Request>): void {
    for (const rid of this.members) if (rid !== g.rid) g.awaited.add(rid);
    this.gatherings.set(g.args.reqId, g);
    for (const rid of [...g.awaited]) this.deps.request(rid, g.args);
    this.finishIfComplete(g);
  }

  private finishIfComplete(g: Gathering<Request>): void {
    if (g.awaited.size > 0 || !this.gatherings.delete(g.args.reqId)) return;
    this.inFlight.set(g.rid, Math.max(0, (this.inFlight.get(g.rid) ?? 0) - 1));
    this.deps.respond(g.rid, g.request, { args: g.args, bits: g.bits });
  }
}
