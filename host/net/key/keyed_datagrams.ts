/**
 * Quorum datagrams that are encrypted, authenticated and protected against replay.
 *
 *   ╒═══════╤══════════╤════════╤═════════╤════════╤═══════════════════════════════════╕
 *   │magic 8│ from   16│ to   16│counter 8│length 2│ per key: id 8, ciphertext, tag 16 │
 *   ╘═══════╧══════════╧════════╧═════════╧════════╧═══════════════════════════════════╛
 *
 * Each socket draws a random session id. A datagram is delivered only if it is addressed to the
 * receiver's session, and its counter exceeds all earlier ones of the sender's session. A restarted
 * receiver has a new session, so it needs neither stored state nor a clock. Sessions are learned
 * from hellos (empty messages), which a socket sends when it is bound, when a peer addresses
 * another session, and when a peer's session changes. Until then messages are lost, as UDP allows.
 *
 * Invariants
 *   - a datagram is delivered at most once, and only between the two endpoints it was sealed for
 *   - no (key, nonce) pair repeats: each session has its own AES key, and the nonce is its counter
 *   - only a datagram that could not be a replay changes any state
 *
 * Spec: cluster-key.md 3.
 */
import { createCipheriv, createDecipheriv, createHmac } from 'node:crypto';
import type { Endpoint, UdpSocket } from '../../env/net.js';
import { endpointString } from '../../env/net.js';
import type { Random } from '../../env/random.js';
import { ScoutfsError } from '../../observe/errors.js';
import type { VolumeKey } from './cluster_key.js';
import {
  KEYED_MAGIC, KEYS_MAX, KEY_ID_BYTES, isKeyed, keyMismatch, noCommonKey, peerLacksKey,
} from './cluster_key.js';
import type { KeyRing } from './key_ring.js';

const SESSION_BYTES = 16;
const FROM_AT = KEYED_MAGIC.length;
const TO_AT = FROM_AT + SESSION_BYTES;
const COUNTER_AT = TO_AT + SESSION_BYTES;
const LENGTH_AT = COUNTER_AT + 8;
const HEADER_BYTES = LENGTH_AT + 2;
const TAG_BYTES = 16;
const NONCE_BYTES = 12;
const CIPHER = 'aes-256-gcm';
const HELLO = new Uint8Array(0);

interface DatagramPeer {
  at: Endpoint;
  /** The session that we address; zeros until the peer has sent a datagram to ours. */
  session: Buffer;
  /** The last counter of each of its sessions. Only a restart of a key holder adds an entry. */
  counters: Map<string, bigint>;
}

export interface DatagramDeps {
  ring: KeyRing;
  random: Random;
  /** The quorum slots. */
  peers: readonly Endpoint[];
  received(bytes: Uint8Array, from: Endpoint): void;
  refused(from: Endpoint, why: string, isKeyMismatch?: boolean): void;
}

/** The AES key and the nonce for a datagram with this header. */
function cipherInput(key: VolumeKey, header: Buffer): [key: Buffer, nonce: Buffer] {
  return [createHmac('sha256', key.udpSecret).update(header.subarray(FROM_AT, TO_AT)).digest(),
    Buffer.concat([header.subarray(COUNTER_AT, LENGTH_AT)], NONCE_BYTES)];
}

function associatedData(header: Buffer, from: Endpoint, to: Endpoint): Buffer {
  return Buffer.concat([header, Buffer.from(`${endpointString(from)} ${endpointString(to)}`)]);
}

/** The per-key records of a datagram; empty if it is malformed. */
function recordsOf(datagram: Buffer): Buffer[] {
  if (datagram.length < HEADER_BYTES) return [];
  const recordBytes = KEY_ID_BYTES + datagram.readUInt16LE(LENGTH_AT) + TAG_BYTES;
  const count = (datagram.length - HEADER_BYTES) / recordBytes;
  if (!Number.isInteger(count) || count > KEYS_MAX) return [];
  return Array.from({ length: count }, (_, i) => HEADER_BYTES + i * recordBytes)
    .map((at) => datagram.subarray(at, at + recordBytes));
}

export class KeyedDatagrams implements UdpSocket {
  readonly local: Endpoint;
  private readonly session: Buffer;
  private readonly peers = new Map<string, DatagramPeer>();
  private counter = 0n;

  constructor(private readonly socket: UdpSocket, private readonly d: DatagramDeps) {
    this.local = socket.local;
    this.session = Buffer.from(d.random.bytes(SESSION_BYTES));
    for (const at of d.peers) {
      if (endpointString(at) === endpointString(this.local)) continue;
      this.peers.set(endpointString(at),
        { at, session: Buffer.alloc(SESSION_BYTES), counters: new Map() });
      this.send(HELLO, at);
    }
  }

  send(bytes: Uint8Array, to: Endpoint, failed?: (error: ScoutfsError) => void): void {
    const peer = this.peers.get(endpointString(to));
    if (peer !== undefined) this.socket.send(this.seal(bytes, to, peer.session), to, failed);
  }

  close(): Promise<void> {
    return this.socket.close();
  }

  /** Handles a datagram from the network. */
  receive(bytes: Uint8Array, from: Endpoint): void {
    const datagram = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
    const peer = this.peers.get(endpointString(from));
    const message = peer === undefined ? 'not the address of another quorum slot'
      : this.open(datagram, from);
    if (typeof message === 'string') this.d.refused(from, message);
    else if (message instanceof ScoutfsError) this.d.refused(from, message.message, true);
    else if (peer !== undefined) this.accept(peer, datagram, message);
  }

  /** Delivers an authentic message unless it may be a replay. */
  private accept(peer: DatagramPeer, datagram: Buffer, message: Buffer): void {
    const theirs = datagram.subarray(FROM_AT, TO_AT);
    if (!this.session.equals(datagram.subarray(TO_AT, COUNTER_AT))) {
      // Normal after a restart of either side, so it is not logged.
      this.socket.send(this.seal(HELLO, peer.at, theirs), peer.at);
      return;
    }
    const counter = datagram.readBigUInt64LE(COUNTER_AT);
    if (counter <= (peer.counters.get(theirs.toString('hex')) ?? 0n)) {
      this.d.refused(peer.at, 'a replayed or reordered datagram');
      return;
    }
    peer.counters.set(theirs.toString('hex'), counter);
    if (!peer.session.equals(theirs)) {
      peer.session = Buffer.from(theirs);
      this.send(HELLO, peer.at);
    }
    if (message.length > 0) this.d.received(message, peer.at);
  }

  private seal(message: Uint8Array, to: Endpoint, toSession: Buffer): Buffer {
    const header = Buffer.concat([KEYED_MAGIC, this.session, toSession], HEADER_BYTES);
    this.counter += 1n;
    header.writeBigUInt64LE(this.counter, COUNTER_AT);
    header.writeUInt16LE(message.length, LENGTH_AT);
    return Buffer.concat([header, ...this.d.ring.keys.flatMap((key) => {
      const cipher = createCipheriv(CIPHER, ...cipherInput(key, header));
      cipher.setAAD(associatedData(header, this.local, to));
      return [Buffer.from(key.id, 'hex'), cipher.update(message), cipher.final(),
        cipher.getAuthTag()];
    })]);
  }

  /** The message of an authentic datagram, or why it is refused: an error for a key mismatch. */
  private open(datagram: Buffer, from: Endpoint): Buffer | ScoutfsError | string {
    const { ring } = this.d;
    if (!isKeyed(datagram)) return peerLacksKey();
    const records = recordsOf(datagram);
    if (records.length === 0) return `an invalid datagram of ${datagram.length} bytes`;
    const ids = records.map((record) => record.toString('hex', 0, KEY_ID_BYTES));
    const key = ring.keys.findLast(({ id }) => ids.includes(id));
    const record = records[ids.indexOf(key?.id ?? '')];
    if (key === undefined || record === undefined) return noCommonKey(ids, ring.ids);
    const header = datagram.subarray(0, HEADER_BYTES);
    const decipher = createDecipheriv(CIPHER, ...cipherInput(key, header));
    decipher.setAAD(associatedData(header, from, this.local));
    decipher.setAuthTag(record.subarray(-TAG_BYTES));
    const message = decipher.update(record.subarray(KEY_ID_BYTES, -TAG_BYTES));
    try {
      decipher.final();
      return message;
    } catch {
      return keyMismatch(`a datagram failed authentication with key ${key.id
      }: it belongs to another volume or was altered`);
    }
  }
}
