/**
 * The age v1 file format (age-encryption.org/v1) with X25519 recipients, on Node's primitives.
 *
 *   file     header | nonce 16 | chunk ...
 *   header   version line, one stanza per recipient with the wrapped file key, HMAC of the header
 *   chunk    up to 64 KiB with ChaCha20-Poly1305, and a tag of 16 bytes; its nonce is its number
 *            and a flag for the last one, so any chunk can be decrypted by itself
 *
 * Invariants
 *   - every file has a new random file key and nonce
 *   - no byte is returned before the tag of its chunk has matched
 *   - a file that is cut off, even between two chunks, does not decrypt to its end
 */
import {
  createCipheriv, createDecipheriv, createHmac, hkdfSync, timingSafeEqual,
} from 'node:crypto';
import type { Random } from '../../env/random.js';
import { assert, errnoError } from '../../observe/errors.js';
import type { Identity } from '../policy/age_keys.js';
import { KEY_BYTES, identityOf, publicKeyOf, sharedSecret } from '../policy/age_keys.js';
import type { Batch } from '../targets/chunks.js';
import { ByteQueue } from '../targets/chunks.js';
import type { Range } from '../targets/target.js';
import { undecodable } from './undecodable.js';

const VERSION_LINE = 'age-encryption.org/v1\n';
const X25519 = 'X25519';
const CIPHER = 'chacha20-poly1305';
const FILE_KEY_BYTES = 16;
export const NONCE_BYTES = 16;
const TAG_BYTES = 16;
export const CHUNK_BYTES = 64 << 10;
export const SEALED_BYTES = CHUNK_BYTES + TAG_BYTES;
const COLUMNS = 64;
/** `--- `, the HMAC in Base64, and a newline. */
const MAC_LINE_BYTES = 48;
const HEADER_BYTES_MAX = 64 << 10;

export interface Stanza {
  args: string[];
  body: Buffer;
}

export interface Header {
  stanzas: Stanza[];
  /** Everything before the first chunk, the nonce included. */
  bytes: Buffer;
}

const base64 = (bytes: Buffer): string => bytes.toString('base64').replace(/=+$/, '');

function fromBase64(text: string): Buffer {
  const bytes = Buffer.from(text, 'base64');
  if (base64(bytes) !== text) throw undecodable('the age header has invalid Base64');
  return bytes;
}

export const hkdf = (key: Uint8Array, salt: Uint8Array, info: string): Buffer =>
  Buffer.from(hkdfSync('sha256', key, salt, info, KEY_BYTES));

function nonceOf(number: number, isLast: boolean): Buffer {
  const nonce = Buffer.alloc(12);
  nonce.writeUIntBE(number, 5, 6);
  nonce[11] = Number(isLast);
  return nonce;
}

function seal(key: Uint8Array, nonce: Buffer, pieces: readonly Buffer[]): Buffer[] {
  const cipher = createCipheriv(CIPHER, key, nonce, { authTagLength: TAG_BYTES });
  const sealed = pieces.map((piece) => cipher.update(piece));
  cipher.final();
  return [...sealed, cipher.getAuthTag()];
}

/** @returns null if the tag does not match */
function unseal(key: Uint8Array, nonce: Buffer, pieces: readonly Buffer[], tag: Buffer):
Buffer[] | null {
  const decipher = createDecipheriv(CIPHER, key, nonce, { authTagLength: TAG_BYTES });
  const plain = pieces.map((piece) => decipher.update(piece));
  try {
    decipher.setAuthTag(tag).final();
    return plain;
  } catch {
    return null;
  }
}

const wrapKey = (shared: Buffer, share: Buffer, publicKey: Buffer): Buffer =>
  hkdf(shared, Buffer.concat([share, publicKey]), 'age-encryption.org/v1/X25519');

export function stanzaText({ args, body }: Stanza): string {
  const text = base64(body);
  let lines = `-> ${args.join(' ')}\n`;
  // The last line is shorter than the others, and may be empty.
  for (let at = 0; at <= text.length; at += COLUMNS) lines += `${text.slice(at, at + COLUMNS)}\n`;
  return lines;
}

const macOf = (fileKey: Buffer, text: string): Buffer =>
  createHmac('sha256', hkdf(fileKey, Buffer.alloc(0), 'header')).update(text, 'latin1').digest();

/** A new file key, wrapped for each recipient. */
export function newFileKey(recipients: readonly string[], random: Random):
{ fileKey: Buffer; stanzas: Stanza[] } {
  const fileKey = Buffer.from(random.bytes(FILE_KEY_BYTES));
  return { fileKey, stanzas: recipients.map((recipient) => {
    const publicKey = publicKeyOf(recipient);
    const ephemeral = identityOf(random.bytes(KEY_BYTES));
    const shared = publicKey && sharedSecret(ephemeral, publicKey);
    if (publicKey === null || shared === null) {
      throw errnoError('EINVAL', `${recipient} is not a usable key; create one with age-keygen`);
    }
    const key = wrapKey(shared, ephemeral.publicKey, publicKey);
    return { args: [X25519, base64(ephemeral.publicKey)],
      body: Buffer.concat(seal(key, nonceOf(0, false), [fileKey])) };
  }) };
}

export const newNonce = (random: Random): Buffer => Buffer.from(random.bytes(NONCE_BYTES));

export function headerBytesOf(stanzas: readonly Stanza[]): number {
  return VERSION_LINE.length + stanzas.map(stanzaText).join('').length + MAC_LINE_BYTES +
    NONCE_BYTES;
}

export function encodeHeader(fileKey: Buffer, stanzas: readonly Stanza[], nonce: Buffer): Buffer {
  const text = `${VERSION_LINE}${stanzas.map(stanzaText).join('')}---`;
  return Buffer.concat([Buffer.from(`${text} ${base64(macOf(fileKey, text))}\n`), nonce]);
}

/** @returns null if `bytes` ends before the first chunk @throws BAD_ENCODING */
export function parseHeader(bytes: Buffer): Header | null {
  const text = bytes.toString('latin1', 0, HEADER_BYTES_MAX);
  if (!VERSION_LINE.startsWith(text.slice(0, VERSION_LINE.length))) {
    throw undecodable('it is not an age file');
  }
  const macAt = text.indexOf('\n--- ') + 1;
  if (macAt === 0 && text.length === HEADER_BYTES_MAX) throw undecodable('invalid age header');
  const end = macAt + MAC_LINE_BYTES + NONCE_BYTES;
  if (macAt === 0 || bytes.length < end) return null;
  const listed = text.slice(VERSION_LINE.length, macAt);
  const stanzas = listed.split(/^-> /m).slice(1).map((each) => {
    const [args = '', ...lines] = each.split('\n');
    return { args: args.split(' '), body: fromBase64(lines.join('')) };
  });
  if (stanzas.map(stanzaText).join('') !== listed || bytes[end - NONCE_BYTES - 1] !== 10) {
    throw undecodable('invalid age header');
  }
  return { stanzas, bytes: Buffer.from(bytes.subarray(0, end)) };
}

/** @returns null if no stanza is for one of the identities @throws BAD_ENCODING */
export function unwrapFileKey({ stanzas, bytes }: Header, identities: readonly Identity[]):
{ fileKey: Buffer; identity: Identity } | null {
  for (const identity of identities) {
    for (const { args, body } of stanzas.filter((stanza) => stanza.args[0] === X25519)) {
      const share = fromBase64(args[1] ?? '');
      const shared = sharedSecret(identity, share);
      if (args.length !== 2 || shared === null || body.length !== FILE_KEY_BYTES + TAG_BYTES) {
        throw undecodable('the age header has an invalid stanza');
      }
      const [fileKey] = unseal(wrapKey(shared, share, identity.publicKey), nonceOf(0, false),
        [body.subarray(0, FILE_KEY_BYTES)], body.subarray(FILE_KEY_BYTES)) ?? [];
      if (fileKey === undefined) continue;
      const [text = '', mac = ''] =
        bytes.toString('latin1', 0, bytes.length - NONCE_BYTES - 1).split(/(?<=\n---) /);
      if (!isSameMac(fromBase64(mac), macOf(fileKey, text))) {
        throw undecodable('the age header has the wrong HMAC');
      }
      return { fileKey, identity };
    }
  }
  return null;
}

export const isSameMac = (a: Buffer, b: Buffer): boolean =>
  a.length === b.length && timingSafeEqual(a, b);

/** @param nonce the nonce, or a header that ends with it */
export const payloadKeyOf = (fileKey: Buffer, nonce: Buffer): Buffer =>
  hkdf(fileKey, nonce.subarray(-NONCE_BYTES), 'payload');

/** The size of the contents, from that of all chunks. */
export const plainBytesOf = (payloadBytes: number): number =>
  Math.max(0, payloadBytes - TAG_BYTES * Math.ceil(payloadBytes / SEALED_BYTES));

/** Consecutive chunks of a payload. */
export interface Run {
  key: Uint8Array;
  first: number;
  isAtEnd: boolean;
}

/** @param span without it, the batch is from a whole payload */
export function runOf(key: Uint8Array, { first, isLast }: Batch, span?: Span): Run {
  return { key, first: (span?.first ?? 0) + first, isAtEnd: isLast && (span?.isAtEnd ?? true) };
}

export function* encryptRun({ key, first, isAtEnd }: Run, plain: readonly Buffer[]):
Generator<Buffer> {
  const queue = new ByteQueue(plain);
  for (let number = first; number === first || queue.length > 0; number++) {
    const pieces = queue.pieces(Math.min(CHUNK_BYTES, queue.length));
    yield* seal(key, nonceOf(number, isAtEnd && queue.length === 0), pieces);
  }
}

/** @throws BAD_ENCODING */
export function* decryptRun({ key, first, isAtEnd }: Run, stored: readonly Buffer[]):
Generator<Buffer> {
  const queue = new ByteQueue(stored);
  for (let number = first; number === first || queue.length > 0; number++) {
    const length = Math.min(SEALED_BYTES, queue.length) - TAG_BYTES;
    // Only the first chunk can be empty.
    if (length < Math.sign(number)) throw undecodable('it is truncated');

    const nonce = nonceOf(number, isAtEnd && queue.length <= SEALED_BYTES);
    const plain = unseal(key, nonce, queue.pieces(length), queue.take(TAG_BYTES));
    if (plain === null) throw undecodable(`encrypted chunk ${number} is altered or truncated`);
    yield* plain;
  }
}

/** Whole chunks that hold a range of the contents. */
export interface Span {
  /** Relative to the first chunk of the file. */
  stored: Range;
  first: number;
  /** The bytes of the first chunk that precede the range. */
  skip: number;
  isAtEnd: boolean;
}

export function spanOf({ offset, length }: Range, payloadBytes: number): Span {
  assert(length > 0 && offset + length <= plainBytesOf(payloadBytes), 'the file has the range');
  const first = Math.floor(offset / CHUNK_BYTES);
  const end = Math.min(payloadBytes, Math.ceil((offset + length) / CHUNK_BYTES) * SEALED_BYTES);
  return { stored: { offset: first * SEALED_BYTES, length: end - first * SEALED_BYTES }, first,
    skip: offset % CHUNK_BYTES, isAtEnd: end === payloadBytes };
}
