/**
 * The age header of a catalogue object, with a *seal* that shows who wrote it. Anyone who has a
 * recipient can make a valid age file, so decryption alone proves nothing.
 *
 *   -> scoutfs-seal     writer 32 | (recipient 32 | HMAC 32) ... | payload SHA-256 | checksum 32
 *   -> scoutfs-pad-...  makes all headers the same size, so that a listing gives the plain sizes
 *
 * As in NaCl's box, writer and recipient derive a key from their two static X25519 keys. The HMAC
 * covers the archive, the object's key, the file key and the payload's SHA-256. The file key alone
 * would not do, because former recipients know it. An index table is streamed and has no such hash,
 * but its key has the root of a hash tree. `age` ignores both stanzas.
 *
 * It is no signature: a recipient's identity can compute that recipient's HMAC for any writer. It
 * also discloses the public keys. docs/encryption.md states what follows from both.
 *
 * Invariants
 *   - a file key is returned only with a valid HMAC from a trusted writer
 *   - the checksum tells a corrupt header from one for other keys. It proves nothing else.
 */
import { createHash, createHmac } from 'node:crypto';
import type { Random } from '../../env/random.js';
import { assert } from '../../observe/errors.js';
import type { Identity } from '../policy/age_keys.js';
import { KEY_BYTES, publicKeyOf, recipientOf, sharedSecret } from '../policy/age_keys.js';
import { UnavailableError } from '../targets/target.js';
import type { Header, Stanza } from './age.js';
import {
  NONCE_BYTES, encodeHeader, headerBytesOf, hkdf, isSameMac, newFileKey, newNonce, payloadKeyOf,
  stanzaText, unwrapFileKey,
} from './age.js';
import { undecodable } from './undecodable.js';
import type { Keyring } from './keyring.js';

/** With the nonce. It has room for RECIPIENTS_MAX. */
export const SEALED_HEADER_BYTES = 4096;
const SEAL = 'scoutfs-seal';
const PAD = 'scoutfs-pad-';
const HASH_BYTES = 32;

/** The place of an object. A sealed object is valid nowhere else. */
export interface Address {
  target: string;
  archive: string;
  key: string;
}

export interface Seal {
  writer: Buffer;
  macs: Map<string, Buffer>;
  /** Zeros for an object that was streamed. */
  payloadSha256: Buffer;
}

function macOf(own: Identity, writer: Buffer, reader: Buffer, { archive, key }: Address,
  fileKey: Buffer, payloadSha256: Buffer): Buffer {
  const shared = sharedSecret(own, own.publicKey.equals(writer) ? reader : writer);
  if (shared === null) throw undecodable('its seal has an invalid key');
  return createHmac('sha256', hkdf(shared, Buffer.concat([writer, reader]), 'scoutfs/seal/v1'))
    .update(`${archive}\n${key}\n`).update(fileKey).update(payloadSha256).digest();
}

const checksumOf = (before: readonly Stanza[], body: Buffer, nonce: Buffer): Buffer =>
  createHash('sha256').update(before.map(stanzaText).join('')).update(body).update(nonce).digest();

function padOf(stanzas: readonly Stanza[]): Stanza {
  const body = Buffer.alloc(0);
  const left = SEALED_HEADER_BYTES - headerBytesOf([...stanzas, { args: [PAD], body }]);
  assert(left >= 0, 'the recipients fit into the header');
  return { args: [PAD + '0'.repeat(left)], body };
}

/** @returns the key of the payload, and a function that makes the header once that is encrypted */
export async function newSeal(keys: Keyring, address: Address, random: Random):
Promise<{ payloadKey: Buffer; header: (payloadSha256?: Buffer) => Buffer }> {
  const writer = await keys.writer();
  const { fileKey, stanzas } = newFileKey(keys.spec.recipients, random);
  const nonce = newNonce(random);
  return {
    payloadKey: payloadKeyOf(fileKey, nonce),
    header(payloadSha256 = Buffer.alloc(HASH_BYTES)) {
      const macs = keys.spec.recipients.map((recipient) => publicKeyOf(recipient) as Buffer)
        .flatMap((reader) =>
          [reader, macOf(writer, writer.publicKey, reader, address, fileKey, payloadSha256)]);
      const body = Buffer.concat([writer.publicKey, ...macs, payloadSha256]);
      const sealed = [...stanzas,
        { args: [SEAL], body: Buffer.concat([body, checksumOf(stanzas, body, nonce)]) }];
      return encodeHeader(fileKey, [...sealed, padOf(sealed)], nonce);
    },
  };
}

/** Needs no key, and authenticates nothing. @throws BAD_ENCODING */
export function sealOf({ stanzas, bytes }: Header): Seal {
  const [seal, pad] = stanzas.slice(-2);
  if (seal?.args.join() !== SEAL || pad === undefined || bytes.length !== SEALED_HEADER_BYTES) {
    throw undecodable('it has no seal, so it is forged or corrupt');
  }
  const body = seal.body.subarray(0, -HASH_BYTES);
  const entryBytes = KEY_BYTES + HASH_BYTES;
  const checksum = checksumOf(stanzas.slice(0, -2), body, bytes.subarray(-NONCE_BYTES));
  if (body.length % entryBytes !== 0 || body.length === 0 ||
    !checksum.equals(seal.body.subarray(-HASH_BYTES)) ||
    !/^scoutfs-pad-0*$/.test(pad.args.join())) {
    throw undecodable('its age header is altered');
  }
  const macs = new Map<string, Buffer>();
  for (let at = KEY_BYTES; at < body.length - HASH_BYTES; at += entryBytes) {
    macs.set(recipientOf(body.subarray(at, at + KEY_BYTES)),
      body.subarray(at + KEY_BYTES, at + entryBytes));
  }
  return { writer: body.subarray(0, KEY_BYTES), macs, payloadSha256: body.subarray(-HASH_BYTES) };
}

/** @returns the key of the payload @throws BAD_ENCODING, UnavailableError */
export async function openSeal(keys: Keyring, address: Address, header: Header): Promise<Buffer> {
  const { writer, macs, payloadSha256 } = sealOf(header);
  await keys.checkHasAny([...macs.keys()]);
  const opened =
    unwrapFileKey(header, (await keys.identities()).filter(({ recipient }) => macs.has(recipient)));
  if (opened === null || !isSameMac(macs.get(opened.identity.recipient) as Buffer,
    macOf(opened.identity, writer, opened.identity.publicKey, address, opened.fileKey,
      payloadSha256))) {
    throw undecodable('its seal is invalid, so it is forged or was renamed');
  }
  if (!keys.trusts(recipientOf(writer))) {
    throw new UnavailableError(address.target, 'the catalogue has objects that were written with '
      + `the key ${recipientOf(writer)}, which the policy does not name; they are forged unless `
      + 'that is a former key of yours: only then add it to trust');
  }
  return payloadKeyOf(opened.fileKey, header.bytes);
}
