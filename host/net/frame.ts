/**
 * Message framing on a TCP byte stream.
 *
 * A framed socket splits the stream of one TCP socket into messages, validates each header before
 * reading its payload, and delivers the messages one by one. The receiver can pause it between
 * messages, because a greeting must be fully processed before anything after it. The first error
 * closes the socket, and nothing is delivered afterwards. A failed socket is never reused: the
 * connection (peer.ts) continues on a new one.
 *
 * Source: net.md 2, 6.
 */
import type { Endpoint, TcpSocket } from '../env/net.js';
import { C, type Counters } from '../observe/counters.js';
import { ScoutfsError, asScoutfsError, assert } from '../observe/errors.js';
import { viewOf } from '../util/bytes.js';
import { KEY_MISMATCH, PEER_HAS_KEY, isKeyed } from './key/cluster_key.js';
import type { Header, Side } from './messages.js';
import { HEADER_BYTES, headerFault, readHeader } from './messages.js';

export interface FrameEvents {
  /** A valid message; throwing closes the socket. The receiver owns `payload`. */
  message(header: Header, payload: Uint8Array): void;
  /** Called once, as the last event. */
  closed(error: ScoutfsError | null): void;
}

/** The socket is closed when more than this many bytes are queued for sending. */
const UNSENT_BYTES_MAX = 256 * 1024 * 1024;

export class FramedSocket {
  readonly remote: Endpoint;
  /** A greeting was received on this socket. */
  greeted = false;
  private pending: Uint8Array = new Uint8Array(0);
  private paused = false;
  private fault: ScoutfsError | null = null;
  private done = false;
  private draining = false;

  constructor(private readonly socket: TcpSocket, private readonly side: Side,
    private readonly counters: Counters, private readonly events: FrameEvents) {
    this.remote = socket.remote;
  }

  /** Starts delivery. */
  start(): void {
    this.socket.start({
      data: (bytes) => { this.received(bytes); },
      closed: (error) => {
        if (this.done) return;
        this.done = true;
        if (error !== null) this.counters.inc(C.net_recv_error);
        this.events.closed(this.fault ?? error);
      },
    });
  }

  get isOpen(): boolean {
    return !this.done && this.fault === null;
  }

  write(message: Uint8Array): void {
    if (!this.isOpen) return;
    if (this.socket.queuedBytes > UNSENT_BYTES_MAX) {
      this.fail('ENOBUFS', 'send queue overflow: the peer is not reading');
      return;
    }
    this.counters.inc(C.net_send_messages);
    this.counters.add(C.net_send_bytes, message.length);
    this.socket.write(message);
  }

  /** Pauses delivery. Messages already received stay queued in order. */
  pause(): void {
    this.paused = true;
    this.socket.pause();
  }

  resume(): void {
    this.paused = false;
    this.drain();
    if (this.mayDeliver) this.socket.resume();
  }

  private get mayDeliver(): boolean {
    return !this.paused && this.isOpen;
  }

  /** Closes after what was written has been sent. */
  end(): void {
    this.fault ??= new ScoutfsError('NET_CLOSED', 'ECONNABORTED', { message: 'closed locally' });
    this.socket.end();
  }

  /** Closes at once. `closed` follows. */
  destroy(reason?: ScoutfsError): void {
    this.fault ??= reason ??
      new ScoutfsError('NET_CLOSED', 'ECONNABORTED', { message: 'closed locally' });
    this.socket.destroy();
  }

  private fail(errno: 'EBADMSG' | 'ENOBUFS', message: string, code = 'NET_PROTOCOL'): void {
    if (errno === 'EBADMSG') this.counters.inc(C.net_recv_invalid_message);
    this.fault ??= new ScoutfsError(code, errno, { message });
    this.socket.destroy();
  }

  private received(bytes: Uint8Array): void {
    if (!this.isOpen) return;
    assert(!this.draining, 'no data arrives while messages are being delivered');
    this.counters.add(C.net_recv_bytes, bytes.length);
    if (this.pending.length === 0) {
      this.pending = bytes;
    } else {
      const joined = new Uint8Array(this.pending.length + bytes.length);
      joined.set(this.pending);
      joined.set(bytes, this.pending.length);
      this.pending = joined;
    }
    this.drain();
  }

  /** Delivers whole messages until paused, closed or out of bytes. */
  private drain(): void {
    if (this.draining) return;
    this.draining = true;
    const bytes = this.pending;
    const view = viewOf(bytes);
    let at = 0;
    while (this.mayDeliver && bytes.length - at >= HEADER_BYTES) {
      const fault = headerFault(view, at, this.side, this.greeted);
      if (fault !== null) {
        if (!this.greeted && isKeyed(bytes)) this.fail('EBADMSG', PEER_HAS_KEY, KEY_MISMATCH);
        else this.fail('EBADMSG', `invalid message: ${fault}`);
        break;
      }
      const header = readHeader(view, at);
      const end = at + HEADER_BYTES + header.dataLen;
      if (end > bytes.length) break;
      const payload = bytes.subarray(at + HEADER_BYTES, end);
      at = end;
      this.deliver(header, payload);
    }
    this.pending = bytes.subarray(at);
    this.draining = false;
  }

  private deliver(header: Header, payload: Uint8Array): void {
    assert(this.mayDeliver && payload.length === header.dataLen,
      'only whole messages are delivered, and none while paused or after an error');
    this.counters.inc(C.net_recv_messages);
    try {
      this.events.message(header, payload);
    } catch (e) {
      this.fail('EBADMSG', asScoutfsError(e).message);
    }
  }
}
