/**
 * X25519 keys in the text form of age: Bech32 recipients (`age1...`), and identity files as
 * `age-keygen` writes them.
 *
 * Invariant: no error quotes its input, and an `Identity` does not show its secret when printed.
 */
import type { KeyObject } from 'node:crypto';
import { createPrivateKey, createPublicKey, diffieHellman } from 'node:crypto';
import type { Random } from '../../env/random.js';
import { errnoError } from '../../observe/errors.js';

export const KEY_BYTES = 32;
const RECIPIENT_PREFIX = 'age';
const IDENTITY_PREFIX = 'age-secret-key-';
/** Post-quantum identities, those of plugins, and later types. */
const OTHER_IDENTITY = /^age-(?:secret-key|plugin)-[\w.+-]+-1[a-z\d]+$/;
const ALPHABET = 'qpzry9x8gf2tvdw0s3jn54khce6mua7l';
const GENERATOR = [0x3b6a57b2, 0x26508e6d, 0x1ea119fa, 0x3d4233dd, 0x2a1462b3];
const CHECKSUM_CHARS = 6;
const KEY_CHARS = 52;
/** The DER encoding of an X25519 private key (RFC 8410), up to the key itself. */
const PKCS8_PREFIX = Buffer.from('302e020100300506032b656e04220420', 'hex');

export interface Identity {
  readonly secret: KeyObject;
  readonly publicKey: Buffer;
  readonly recipient: string;
}

/** The remainder of BIP 173, which is 1 for a valid string. */
function remainder(prefix: string, values: readonly number[]): number {
  const codes = [...Buffer.from(prefix)];
  return [...codes.map((c) => c >> 5), 0, ...codes.map((c) => c & 31), ...values]
    .reduce((sum, value) => GENERATOR.reduce((next, term, bit) =>
      ((sum >> (25 + bit)) & 1 ? next ^ term : next), ((sum & 0x1ffffff) << 5) ^ value), 1);
}

function encode(prefix: string, key: Uint8Array): string {
  const digits = (n: bigint, count: number): number[] =>
    Array.from({ length: count }, (_, i) => Number((n >> BigInt(5 * (count - 1 - i))) & 31n));
  const values = digits(BigInt(`0x${Buffer.from(key).toString('hex')}0`), KEY_CHARS);
  const checksum = remainder(prefix, [...values, ...digits(0n, CHECKSUM_CHARS)]) ^ 1;
  return `${prefix}1${[...values, ...digits(BigInt(checksum), CHECKSUM_CHARS)]
    .map((value) => ALPHABET.charAt(value)).join('')}`;
}

/** @returns null unless `text` is exactly the encoding of a key */
function decode(prefix: string, text: string): Buffer | null {
  const values = Array.from(text.slice(prefix.length + 1, prefix.length + 1 + KEY_CHARS),
    (char) => ALPHABET.indexOf(char));
  if (values.length !== KEY_CHARS || values.includes(-1)) return null;
  const bits = values.reduce((n, value) => (n << 5n) | BigInt(value), 0n) >> 4n;
  const key = Buffer.from(bits.toString(16).padStart(2 * KEY_BYTES, '0'), 'hex');
  return encode(prefix, key) === text ? key : null;
}

export const recipientOf = (publicKey: Uint8Array): string => encode(RECIPIENT_PREFIX, publicKey);

/** @returns null if the text is no X25519 recipient */
export const publicKeyOf = (recipient: string): Buffer | null =>
  decode(RECIPIENT_PREFIX, recipient);

/** Whether a text contains what looks like a private key. */
export const hasIdentity = (text: string): boolean =>
  /AGE-(?:SECRET-KEY|PLUGIN)-(?:[\w.+-]{1,64}-)?1\w{20}/i.test(text);

export function identityOf(scalar: Uint8Array): Identity {
  const secret =
    createPrivateKey({ key: Buffer.concat([PKCS8_PREFIX, scalar]), format: 'der', type: 'pkcs8' });
  const { x = '' } = createPublicKey(secret).export({ format: 'jwk' });
  const publicKey = Buffer.from(x, 'base64url');
  return { secret, publicKey, recipient: recipientOf(publicKey) };
}

/** A key pair in the text form of `age-keygen`. */
export function newIdentity(random: Random): { secret: string; recipient: string } {
  const scalar = random.bytes(KEY_BYTES);
  return { secret: encode(IDENTITY_PREFIX, scalar).toUpperCase(),
    recipient: identityOf(scalar).recipient };
}

/** @returns null for a point of low order, whose shared secret would be zero */
export function sharedSecret({ secret }: Identity, publicKey: Buffer): Buffer | null {
  try {
    return diffieHellman({ privateKey: secret, publicKey: createPublicKey(
      { key: { kty: 'OKP', crv: 'X25519', x: publicKey.toString('base64url') }, format: 'jwk' }) });
  } catch {
    return null;
  }
}

/** @param warn gets each identity of another type @throws EINVAL with the line number */
export function parseIdentities(text: string, path: string, warn?: (text: string) => void):
Identity[] {
  if (/^(?:age-encryption\.org\/|-----BEGIN )/.test(text.trimStart())) {
    throw errnoError('EINVAL', `${path}: SSH keys and identities with a passphrase are not `
      + 'supported; use a file that age-keygen has written');
  }
  const identities = text.split('\n').flatMap((each, i) => {
    const line = each.replace(/#.*/s, '').trim().toLowerCase();
    if (line === '') return [];
    const scalar = decode(IDENTITY_PREFIX, line);
    if (scalar !== null) return identityOf(scalar);
    if (OTHER_IDENTITY.test(line)) {
      warn?.(`${path}:${i + 1}: this identity is ignored, because only X25519 keys are supported`);
      return [];
    }
    throw errnoError('EINVAL', `${path}:${i + 1}: ${publicKeyOf(line) === null
      ? 'not a valid identity' : 'this is a public key'}; expected the line AGE-SECRET-KEY-1... `
      + 'as age-keygen writes it');
  });
  if (identities.length > 0) return identities;
  throw errnoError('EINVAL', `${path}: has no identity of the type X25519; create one with `
    + 'age-keygen, without -pq');
}
