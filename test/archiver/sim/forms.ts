/**
 * The settings of simulated targets, and what their objects show to a user with `age` and `gzip`.
 * The decoder follows the age specification and shares no code with the archive manager.
 */
import * as crypto from 'node:crypto';
import { gunzipSync } from 'node:zlib';
import { KEYS, syncCodec } from '../codec_rig.js';

export interface Form {
  compress: boolean;
  encrypt: boolean;
  sequential: boolean;
}

export const PLAIN: Form = { compress: false, encrypt: false, sequential: false };

/** The default run has too few seeds to get every kind of target by chance. */
export const FIRST_FORMS: Partial<Record<number, Record<string, Form>>> = {
  2: { near: { ...PLAIN, compress: true, encrypt: true } },
  3: { near: { ...PLAIN, compress: true }, far: { ...PLAIN, encrypt: true, sequential: true } },
};

const IDENTITY_PATH = '/etc/archive.age';
const [NODE_KEY, RECOVERY_KEY] = KEYS;
export const NODE_CODEC = syncCodec(new Map([[IDENTITY_PATH, NODE_KEY.identity]]));
/** Recoveries and oracles have only the identity that no agent has ever seen. */
export const RECOVERY_CODEC = syncCodec(new Map([[IDENTITY_PATH, RECOVERY_KEY.identity]]));

const AGE_HEADER = /^age-encryption\.org\/v1\n(?:-> [ -~]+\n(?:[\w+/]*\n)+)+--- [\w+/]{43}\n$/;
const NONCE_BYTES = 16;
const TAG_BYTES = 16;
const CHUNK_BYTES = 65_536 + TAG_BYTES;
/** Long enough not to occur in ciphertext by accident. */
const SAMPLE_BYTES = 12;
/** Keys consist of numbers, so they have no room for a name. */
const ENCRYPTED_KEY = new RegExp(String.raw`^(c/\d+\.[\da-f]+\.tar\.gz|n/[\da-f.-]+\.gz|`
  + String.raw`n/owner(\.([\da-f]+|none|forever|active|retired))+)\.age$`);
/** The workload's paths and contents. */
const USER_TEXT = /\b(a|b|c|one|pin|tmp)\/([fgh]\b|\xff)|(\d+;){2}/;

/** One of every four seeds. Its position rotates, because `seed % 4` also selects the phases. */
export function isMixed(seed: number): boolean {
  return seed in FIRST_FORMS || (seed + (seed >> 2)) % 4 === 2;
}

export function formName({ compress, encrypt, sequential }: Form): string {
  const encoding = ['plain', 'compressed', 'encrypted', 'compressed and encrypted'];
  return `${sequential ? 'sequential ' : ''}${encoding[Number(compress) + 2 * Number(encrypt)]}`;
}

/** The keys of a target in the policy. */
export function policyKeys(name: string, { compress, encrypt, sequential }: Form,
  location = sequential ? `command: /${name}, sequential: true` : `folder: /${name}`): string {
  return [
    location,
    ...compress ? ['compress: gzip'] : [],
    ...encrypt ? [`encrypt: [${NODE_KEY.recipient}, ${RECOVERY_KEY.recipient}]`,
      `identity: ${IDENTITY_PATH}`] : [],
  ].join(', ');
}

/** The key that a catalogue object has on a plain target. */
export function withoutAge(key: string): string {
  return key.replace(/\.age$/, '');
}

/** The 32 bytes of a key in Bech32. */
function keyBytes(text: string): Buffer {
  const digits = text.toLowerCase().slice(text.lastIndexOf('1') + 1, -6);
  const bits = digits.replace(/./g, (digit) =>
    'qpzry9x8gf2tvdw0s3jn54khce6mua7l'.indexOf(digit).toString(2).padStart(5, '0'));
  return Buffer.from((bits.match(/.{8}/g) ?? []).map((byte) => parseInt(byte, 2)));
}

const RECIPIENT = keyBytes(RECOVERY_KEY.recipient);
const jwk = (x: Buffer): crypto.webcrypto.JsonWebKey =>
  ({ kty: 'OKP', crv: 'X25519', x: x.toString('base64url') });
const PRIVATE_KEY = crypto.createPrivateKey({ format: 'jwk',
  key: { ...jwk(RECIPIENT), d: keyBytes(RECOVERY_KEY.identity).toString('base64url') } });

function hkdf(secret: Buffer, salt: Buffer, info: string): Buffer {
  return Buffer.from(crypto.hkdfSync('sha256', secret, salt, info, 32));
}

function openChunk(key: Buffer, nonce: Buffer, sealed: Buffer): Buffer {
  const cipher = crypto.createDecipheriv('chacha20-poly1305', key, nonce, { authTagLength: 16 });
  cipher.setAuthTag(sealed.subarray(-TAG_BYTES));
  return Buffer.concat([cipher.update(sealed.subarray(0, -TAG_BYTES)), cipher.final()]);
}

function fileKeyOf(header: string): Buffer {
  for (const [, first = '', body = ''] of header.matchAll(/^-> X25519 (.*)\n(.*)$/gm)) {
    const share = Buffer.from(first, 'base64');
    const secret = crypto.diffieHellman({ privateKey: PRIVATE_KEY,
      publicKey: crypto.createPublicKey({ format: 'jwk', key: jwk(share) }) });
    const key = hkdf(secret, Buffer.concat([share, RECIPIENT]), 'age-encryption.org/v1/X25519');
    try {
      return openChunk(key, Buffer.alloc(12), Buffer.from(body, 'base64'));
    } catch {
      // The stanza is for another recipient.
    }
  }
  throw new Error('the recovery identity does not decrypt it');
}

/** `age --decrypt`. Every byte of the object is either in the header or authentic ciphertext. */
function decrypt(bytes: Buffer): Buffer {
  const macAt = bytes.indexOf('\n--- ') + 4;
  const header = bytes.toString('latin1', 0, bytes.indexOf('\n', macAt) + 1);
  if (!AGE_HEADER.test(header)) throw new Error('it is not an age file');
  const fileKey = fileKeyOf(header);
  const mac = crypto.createHmac('sha256', hkdf(fileKey, Buffer.alloc(0), 'header'))
    .update(header.slice(0, macAt)).digest();
  if (!mac.equals(Buffer.from(header.slice(macAt), 'base64'))) throw new Error('wrong header MAC');
  const start = header.length + NONCE_BYTES;
  const key = hkdf(fileKey, bytes.subarray(header.length, start), 'payload');
  const chunks: Buffer[] = [];
  for (let at = start; at < bytes.length; at += CHUNK_BYTES) {
    const nonce = Buffer.alloc(12);
    nonce.writeUInt32BE(chunks.length, 7);
    nonce[11] = Number(at + CHUNK_BYTES >= bytes.length);
    chunks.push(openChunk(key, nonce, bytes.subarray(at, at + CHUNK_BYTES)));
  }
  return Buffer.concat(chunks);
}

/**
 * What a plain target would hold in the place of a container or catalogue object.
 * @throws if standard tools cannot decode it as the target's settings promise
 */
export function decode({ compress, encrypt }: Form, key: string, bytes: Buffer): Buffer {
  const decrypted = encrypt ? decrypt(bytes) : bytes;
  return key.startsWith('c/') && (compress || encrypt) ? gunzipSync(decrypted) : decrypted;
}

/**
 * Searches an object of an encrypted target for names and contents.
 * @param decoded null for the marker and the README, which are not encrypted
 * @returns what it shows
 */
export function leakOf(key: string, bytes: Buffer, decoded: Buffer | null): string | undefined {
  if (decoded === null) return USER_TEXT.exec(`${key} ${bytes.toString('latin1')}`)?.[0];
  if (!ENCRYPTED_KEY.test(key)) return key;
  // In a tar file, each name and each file's data begin at a multiple of 512.
  for (let at = 0; at + SAMPLE_BYTES <= decoded.length; at += 512) {
    const sample = decoded.subarray(at, at + SAMPLE_BYTES);
    if (sample.some((byte) => byte !== sample[0]) && bytes.includes(sample)) {
      return sample.toString('latin1');
    }
  }
  return undefined;
}
