/**
 * A cluster connection that is authenticated and encrypted with a cluster key.
 *
 *   client                               server
 *     | offer: magic, its key ids ---------> |
 *     | <--------- offer: magic, its key ids |     also if there is no common key
 *     | TLS 1.3 with the newest common key   |
 *
 * The offers only select the key and let both sides name a mismatch; nothing in them is trusted.
 * The socket is usable at once, like a plain one whose peer has not read yet: writes wait for the
 * handshake, and a failure arrives as `closed`.
 *
 * Invariants
 *   - no byte is sent for the user or delivered to the user outside TLS
 *   - the handshake succeeds only with the server that the client has dialled. Otherwise a process
 *     on an idle slot's port could relay clients, which would then be fenced at the relay's address
 *   - a connection is closed when its key leaves the ring
 *
 * Spec: cluster-key.md 2.
 */
import { createHmac } from 'node:crypto';
import type { Endpoint, TcpEvents, TcpSocket } from '../../env/net.js';
import { endpointString } from '../../env/net.js';
import type { TlsRole } from '../../env/tls_psk.js';
import { ScoutfsError, errnoError } from '../../observe/errors.js';
import type { Side } from '../messages.js';
import type { VolumeKey } from './cluster_key.js';
import {
  KEYED_MAGIC, KEYS_MAX, KEY_ID_BYTES, KEY_NOT_OFFERED, isKeyed, keyMismatch, noCommonKey,
  peerLacksKey,
} from './cluster_key.js';
import type { KeyRing } from './key_ring.js';

/** More than a message header, so that a node without a key rejects it at once. */
const OFFER_BYTES = KEYED_MAGIC.length + KEYS_MAX * KEY_ID_BYTES;

function encodeOffer(ids: readonly string[]): Buffer {
  return Buffer.concat([KEYED_MAGIC, Buffer.from(ids.join(''), 'hex')], OFFER_BYTES);
}

function offeredIds(offer: Buffer): string[] {
  return Array.from({ length: KEYS_MAX }, (_, i) => KEYED_MAGIC.length + i * KEY_ID_BYTES)
    .map((at) => offer.toString('hex', at, at + KEY_ID_BYTES)).filter((id) => /[^0]/.test(id));
}

function presharedKey(key: VolumeKey, server: Endpoint): Buffer {
  return createHmac('sha256', key.tcpSecret).update(endpointString(server)).digest();
}

/** Called once: with null when the peer is authenticated, else with why it is not. */
type Settled = (error: ScoutfsError | null) => void;

export class KeyedSocket implements TcpSocket {
  readonly remote: Endpoint;
  private state: 'offer' | 'handshake' | 'open' | 'closed' = 'offer';
  private offer = Buffer.alloc(0);
  private unsent: Uint8Array[] = [];
  private events: TcpEvents | null = null;
  private isPaused = false;
  private keyId = '';
  /** Why we closed the socket; after `closed`, why it ended. */
  private fault: ScoutfsError | null = null;
  private settled: Settled | undefined;
  private readonly unsubscribe: () => void;

  /** @param server the endpoint that the client has dialled, or that the server listens on */
  constructor(private readonly socket: TcpSocket, private readonly side: Side,
    private readonly server: Endpoint, private readonly ring: KeyRing) {
    this.remote = socket.remote;
    this.unsubscribe = ring.onChange(() => { this.checkKey(); });
  }

  /** Starts the exchange of offers and the handshake. */
  authenticate(settled?: Settled): void {
    this.settled = settled;
    if (this.side === 'client') this.socket.write(encodeOffer(this.ring.ids));
    this.socket.start({
      data: (bytes) => { this.received(bytes); },
      closed: (error) => { this.closed(error); },
    });
  }

  start(events: TcpEvents): void {
    this.events = events;
    if (this.state === 'closed') events.closed(this.fault);
    else this.updateFlow();
  }

  write(bytes: Uint8Array): void {
    if (this.state === 'open') this.socket.write(bytes);
    else if (this.state !== 'closed') this.unsent.push(bytes);
  }

  get queuedBytes(): number {
    return this.unsent.reduce((sum, bytes) => sum + bytes.length, this.socket.queuedBytes);
  }

  pause(): void {
    this.isPaused = true;
    this.updateFlow();
  }

  resume(): void {
    this.isPaused = false;
    this.updateFlow();
  }

  end(): void {
    if (this.state === 'open') this.socket.end();
    else this.destroy();
  }

  destroy(): void {
    if (this.state === 'open') this.socket.destroy();
    else this.abort(errnoError('ECONNABORTED', 'closed locally'));
  }

  /** Closes at once, and reports `why` as the cause. */
  abort(why: ScoutfsError): void {
    if (this.state === 'closed') return;
    this.fault ??= why;
    this.socket.destroy();
  }

  private updateFlow(): void {
    if (this.state !== 'open') return;
    if (this.isPaused || this.events === null) this.socket.pause();
    else this.socket.resume();
  }

  private received(bytes: Uint8Array): void {
    if (this.fault !== null) return;
    if (this.state === 'open') {
      this.events?.data(bytes);
      return;
    }
    this.offer = Buffer.concat([this.offer, bytes]);
    if (this.offer.length < OFFER_BYTES) return;
    if (this.side === 'server') this.socket.write(encodeOffer(this.ring.ids));
    // Each side waits for the other after its offer, so nothing may follow it.
    if (this.offer.length > OFFER_BYTES || !isKeyed(this.offer)) {
      this.refuse(peerLacksKey());
      return;
    }
    const theirs = offeredIds(this.offer);
    const key = this.ring.keys.findLast(({ id }) => theirs.includes(id));
    if (key === undefined) {
      this.refuse(noCommonKey(theirs, this.ring.ids));
      return;
    }
    this.keyId = key.id;
    this.handshake(this.side === 'client'
      ? { side: 'client', key: { identity: key.id, secret: presharedKey(key, this.server) } }
      : { side: 'server', secretOf: (id) => this.secretOf(id) });
  }

  /** The client chooses among the common keys. */
  private secretOf(id: string): Uint8Array | null {
    const key = this.ring.find(id);
    if (key === undefined) return null;
    this.keyId = id;
    return presharedKey(key, this.server);
  }

  /** Closes after our offer has been sent, from which the peer learns the reason. */
  private refuse(why: ScoutfsError): void {
    this.fault = why;
    this.socket.end();
  }

  private handshake(role: TlsRole): void {
    if (this.socket.startTls === undefined) {
      this.abort(errnoError('EOPNOTSUPP', 'cluster_key needs sockets that support TLS'));
      return;
    }
    this.state = 'handshake';
    this.socket.startTls(role, () => {
      if (this.fault !== null) return;
      this.state = 'open';
      for (const bytes of this.unsent.splice(0)) this.socket.write(bytes);
      this.updateFlow();
      this.settled?.(null);
    });
  }

  private checkKey(): void {
    if (this.keyId === '' || this.ring.find(this.keyId) !== undefined) return;
    this.abort(errnoError('ECONNABORTED', `cluster key ${this.keyId} was retired`));
  }

  private closed(error: ScoutfsError | null): void {
    const wasOpen = this.state === 'open';
    this.fault ??= wasOpen ? error : this.failure(error);
    this.state = 'closed';
    this.unsent = [];
    this.unsubscribe();
    if (!wasOpen) this.settled?.(this.fault);
    this.events?.closed(this.fault);
  }

  /** Why the connection ended before the peer was authenticated. Never null. */
  private failure(error: ScoutfsError | null): ScoutfsError {
    if (error?.code === 'TLS') {
      return keyMismatch(`${error.message} with key ${this.keyId
      }: the peer belongs to another volume or lacks that key, or the connection is relayed`);
    }
    if (this.side === 'client' && this.state === 'offer' && error?.errno !== 'ETIMEDOUT') {
      return new ScoutfsError(KEY_NOT_OFFERED, 'ECONNRESET',
        { message: 'closed by the server before the handshake' });
    }
    return error ?? errnoError('ECONNRESET', 'closed before the key handshake was complete');
  }
}
