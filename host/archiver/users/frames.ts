/**
 * The framing of the connection between a user's command and the agent. Both ends are of this
 * program, so it is no public protocol; after an upgrade, `PROTOCOL` detects an older agent.
 *
 *   frame    type (1 byte), length (4 bytes, little-endian), payload
 *   agent    json {protocol} or error; after the request any json and bytes; then end or error
 *   client   json {kind, ...} after the greeting; then any json and bytes that the handler receives
 *
 * Invariant: one frame is read ahead, so memory is bounded and a disconnect is noticed at once.
 */
import type { LocalConnection } from '../../env/os/agent_socket.js';
import { assert } from '../../observe/errors.js';

export const PROTOCOL = 1;
export const REQUEST_BYTES_MAX = 2 << 20;
/** Parsing blocks the agent's event loop. */
export const REQUEST_JSON_BYTES_MAX = 256 << 10;
export const REPLY_BYTES_MAX = 256 << 20;
const HEADER_BYTES = 5;
const TYPES = ['json', 'bytes', 'end', 'error'] as const;

export interface Frame {
  type: (typeof TYPES)[number];
  payload: Buffer;
}

export class Frames {
  private rest: Uint8Array = Buffer.alloc(0);
  private ahead: Promise<Frame | null>;

  /** @param onEnd called when the peer has closed, or has sent an invalid frame */
  constructor(private readonly connection: Pick<LocalConnection, 'chunks' | 'write'>,
    private readonly bytesMax: number, private readonly onEnd?: () => void) {
    this.ahead = this.readAhead();
  }

  /** @returns null at the end */
  read(): Promise<Frame | null> {
    const next = this.ahead;
    this.ahead = next.then((frame) => frame && this.readAhead());
    return next;
  }

  /** Copies the payload at once, so the caller may reuse it. */
  write(type: Frame['type'], payload: Uint8Array = Buffer.alloc(0)): Promise<void> {
    assert(payload.length <= REPLY_BYTES_MAX, 'a frame is within its size limit');
    const header = Buffer.alloc(HEADER_BYTES, TYPES.indexOf(type));
    header.writeUInt32LE(payload.length, 1);
    return this.connection.write(Buffer.concat([header, payload]));
  }

  private async readAhead(): Promise<Frame | null> {
    const frame = await this.readFrame().catch(() => null);
    if (frame === null) this.onEnd?.();
    return frame;
  }

  private async readFrame(): Promise<Frame | null> {
    const header = await this.take(HEADER_BYTES);
    if (header === null) return null;
    const [type, length] = [TYPES[header.readUInt8(0)], header.readUInt32LE(1)];
    if (type === undefined || length > this.bytesMax) return null;
    const payload = await this.take(length);
    return payload && { type, payload };
  }

  private async take(length: number): Promise<Buffer | null> {
    const bytes = Buffer.allocUnsafe(length);
    for (let at = 0; at < length;) {
      if (this.rest.length === 0) {
        const chunk = await this.connection.chunks.next();
        if (chunk.done === true) return null;
        this.rest = chunk.value;
      }
      const piece = this.rest.subarray(0, length - at);
      bytes.set(piece, at);
      at += piece.length;
      this.rest = this.rest.subarray(piece.length);
    }
    return bytes;
  }
}
