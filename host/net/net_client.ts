/**
 * The client side of the cluster connection: one connection for the lifetime of a mount.
 *
 * `serve` runs one TCP socket. It sends the greeting, waits for the response, then exchanges the
 * peer's messages until the socket closes. The term in the response identifies the server: a
 * different term means a new incarnation, which has no connection state for this client.
 *
 * A socket that is lost before anything but the greeting came counts as a failed attempt, so a
 * server that responds and then disconnects cannot cause a reconnect loop (net.md trap 18). Source:
 * net.md 7.2; client.md 2.
 */
import type { TcpSocket } from '../env/net.js';
import * as F from '../core/format.js';
import { C, Counters } from '../observe/counters.js';
import type { ErrnoName } from '../observe/errors.js';
import { ScoutfsError } from '../observe/errors.js';
import { FramedSocket } from './frame.js';
import type { Header } from './messages.js';
import {
  COMMANDS, GREETING_FLAG_FILE_LOCKS, GREETING_FLAG_GROWTH, GREETING_FLAG_HOLDS,
  GREETING_FLAG_MEMBERS, GREETING_FLAG_SIZES, commandName, commandOf, decode, encode, encodeMessage,
} from './messages.js';
import type { NetRequest, ResponseFn } from './peer.js';
import { Peer } from './peer.js';
import type { Saved } from '../util/saved.js';

export interface ClientIdentity {
  fsid: bigint;
  fmtVers: number;
  rid: bigint;
  /** mounted with a quorum slot */
  quorum: boolean;
  /** wants cluster-wide file locks */
  fileLocks?: boolean;
  /** wants GET_MEMBERS and HOLD */
  members?: boolean;
  /** wants GROW_VOLUME, and answers GET_DEVICE_SIZES */
  growth?: boolean;
  /** sends and answers PUSH_SIZE */
  sizes?: boolean;
}

export interface ClientHooks {
  /** A request of the server with a payload of the right length; throwing closes the socket. */
  request(request: NetRequest): void;
  /** The server accepted the greeting. `newServer`: it differs from the previous server. */
  greeted(term: number, newServer: boolean): void;
}

/** How a socket ended: `useful` when messages flowed after the greeting. */
export interface SocketEnd {
  useful: boolean;
  error: ScoutfsError | null;
}

interface ConnectionState {
  serverTerm: number;
  serverHasFileLocks: boolean;
  serverHasMembers: boolean;
  serverHasHolds: boolean;
  peer: Saved<Peer>;
}

export class NetClient {
  readonly peer: Peer;
  /** Term of the last server that accepted us; 0 before the first. */
  serverTerm = 0;
  /** That server accepts FILE_LOCK requests. */
  serverHasFileLocks = false;
  /** That server accepts GET_MEMBERS requests. */
  serverHasMembers = false;
  /** That server accepts HOLD requests. */
  serverHasHolds = false;
  /** That server accepts GROW_VOLUME requests. */
  serverHasGrowth = false;
  /** That server forwards PUSH_SIZE. */
  serverHasSizes = false;
  /** Our farewell request is outstanding: greetings carry the farewell flag. */
  farewell = false;
  private framed: FramedSocket | null = null;

  constructor(private readonly me: ClientIdentity, private readonly hooks: ClientHooks,
    private readonly counters = new Counters()) {
    this.peer = new Peer({ request: (r) => { this.dispatch(r); } }, counters, true);
  }

  save(): ConnectionState {
    const { serverTerm, serverHasFileLocks, serverHasMembers, serverHasHolds, peer } = this;
    return { serverTerm, serverHasFileLocks, serverHasMembers, serverHasHolds, peer: peer.save() };
  }

  /** The next greeting is then that of a client that has lost its socket. */
  restore(state: ConnectionState): void {
    this.serverTerm = state.serverTerm;
    this.serverHasFileLocks = state.serverHasFileLocks;
    this.serverHasMembers = state.serverHasMembers;
    this.serverHasHolds = state.serverHasHolds;
    this.peer.restore(state.peer);
  }

  /** Submits a request. @throws the errno of `close` */
  request(cmd: number, payload: Uint8Array, done: ResponseFn): void {
    this.peer.request(cmd, payload, done);
  }

  /** Greets on a connected socket and serves it until it ends. `isForeign`: no extensions. */
  serve(socket: TcpSocket, isForeign = false): Promise<SocketEnd> {
    return new Promise((resolve) => {
      const greetingId = this.peer.nextId++;
      let useful = false;
      const framed = new FramedSocket(socket, 'client', this.counters, {
        message: (header, payload) => {
          if (header.cmd === F.NET_CMD_GREETING) {
            this.receiveGreeting(framed, header, payload, greetingId);
          } else {
            if (!framed.greeted) throw protocolError(`${commandName(header.cmd)} before greeting`);
            if (this.peer.receive(header, payload)) useful = true;
          }
        },
        closed: (error) => {
          this.peer.detach(framed);
          if (this.framed === framed) this.framed = null;
          resolve({ useful, error });
        },
      });
      this.framed = framed;
      this.sendGreeting(framed, greetingId, isForeign);
      framed.start();
    });
  }

  /** Closes the current socket, if any. Pending messages are resent on the next one. */
  breakSocket(reason?: ScoutfsError): void {
    this.framed?.destroy(reason);
  }

  /** Ends the connection: outstanding requests complete with `errno`, others throw `later`. */
  close(errno: ErrnoName, later: ErrnoName = errno): void {
    this.framed?.destroy();
    this.peer.close(errno, later);
  }

  private sendGreeting(framed: FramedSocket, id: number, isForeign: boolean): void {
    const payload = encode(F.NetGreeting, {
      fsid: this.me.fsid,
      fmtVers: this.me.fmtVers,
      serverTerm: this.serverTerm,
      rid: this.me.rid,
      flags: (this.farewell ? BigInt(F.NET_GREETING_FLAG_FAREWELL) : 0n)
        | (this.me.quorum ? BigInt(F.NET_GREETING_FLAG_QUORUM) : 0n)
        | (this.me.fileLocks === true && !isForeign ? GREETING_FLAG_FILE_LOCKS : 0n)
        | (this.me.members === true && !isForeign ? GREETING_FLAG_MEMBERS | GREETING_FLAG_HOLDS
          : 0n)
        | (this.me.growth === true && !isForeign ? GREETING_FLAG_GROWTH : 0n)
        | (this.me.sizes === true && !isForeign ? GREETING_FLAG_SIZES : 0n),
    });
    framed.write(encodeMessage({
      seq: this.peer.nextSeq++, recvSeq: this.peer.recvSeq, id, cmd: F.NET_CMD_GREETING,
      response: false, error: 0,
    }, payload));
  }

  private receiveGreeting(framed: FramedSocket, header: Header, payload: Uint8Array,
    greetingId: number): void {
    framed.greeted = true;
    if (header.error !== 0) throw protocolError('the server refused our greeting');
    if (header.id !== greetingId) throw protocolError('greeting response with the wrong id');
    const g = decode(F.NetGreeting, payload);
    if (g.fsid !== this.me.fsid) throw protocolError('server fsid mismatch');
    if (g.fmtVers !== this.me.fmtVers) throw protocolError('server format version mismatch');
    const newServer = g.serverTerm !== this.serverTerm;
    if (newServer) this.peer.newIncarnation();
    this.serverTerm = g.serverTerm;
    this.serverHasFileLocks = (g.flags & GREETING_FLAG_FILE_LOCKS) !== 0n;
    this.serverHasMembers = (g.flags & GREETING_FLAG_MEMBERS) !== 0n;
    this.serverHasHolds = (g.flags & GREETING_FLAG_HOLDS) !== 0n;
    this.serverHasGrowth = (g.flags & GREETING_FLAG_GROWTH) !== 0n;
    this.serverHasSizes = (g.flags & GREETING_FLAG_SIZES) !== 0n;
    this.hooks.greeted(g.serverTerm, newServer);
    this.peer.attach(framed);
  }

  private dispatch(request: NetRequest): void {
    const command = this.serverHasGrowth ? commandOf(request.cmd) : COMMANDS[request.cmd];
    if (command?.fromServer !== true) {
      this.counters.inc(C.net_unknown_request);
      throw protocolError(`${commandName(request.cmd)} request from a server`);
    }
    // LOCK_RECOVER and OPEN_INO_MAP requests from the server have fixed-size payloads too.
    if (request.payload.length !== command.requestBytes) {
      throw protocolError(`${command.name} request of ${request.payload.length} bytes`);
    }
    this.hooks.request(request);
  }
}

function protocolError(message: string): ScoutfsError {
  return new ScoutfsError('NET_PROTOCOL', 'EBADMSG', { message });
}
