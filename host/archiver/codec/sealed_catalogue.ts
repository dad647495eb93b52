/**
 * Encrypts the catalogue of a target. Its users see the keys, sizes and bytes of a plain target;
 * the target holds sealed age files (`seal.ts`) with the suffix `.age`.
 *
 * Invariants
 *   - no object below `n/` is written unencrypted, and an unencrypted one is never listed or read
 *   - a corrupt or forged object is `missing`. One for other keys is an UnavailableError, because
 *     it may well be intact.
 */
import { createHash, hash as hashOnce } from 'node:crypto';
import type { Random } from '../../env/random.js';
import { BoundedCache } from '../../util/bounded_cache.js';
import { PART_BYTES_MAX, PART_PREFIX, parsePartKey } from '../catalogue/part.js';
import { recipientOf } from '../policy/age_keys.js';
import { iteratorOf } from '../targets/chunks.js';
import type { Chunks, Range, Target } from '../targets/target.js';
import { TargetError, UnavailableError, collect } from '../targets/target.js';
import type { Header } from './age.js';
import { parseHeader, plainBytesOf, spanOf } from './age.js';
import { isUndecodable, undecodable } from './undecodable.js';
import type { Keyring } from './keyring.js';
import type { Address } from './seal.js';
import { SEALED_HEADER_BYTES, newSeal, openSeal, sealOf } from './seal.js';
import { decrypted, encrypted, readHeader, sliced } from './streams.js';

const SUFFIX = '.age';
/** Index tables whose header is remembered between range requests. */
const OPEN_MAX = 256;

const isSealed = (key: string): boolean => key.startsWith(PART_PREFIX);
export const storedKey = (key: string): string => (isSealed(key) ? key + SUFFIX : key);
const plainSize = (key: string, size: number): number =>
  (isSealed(key) ? plainBytesOf(Math.max(0, size - SEALED_HEADER_BYTES)) : size);

/** @returns null for an unencrypted object in the catalogue's place */
export function plainKey(key: string): string | null {
  if (!isSealed(key)) return key;
  return key.endsWith(SUFFIX) ? key.slice(0, -SUFFIX.length) : null;
}

/** The payload of a part. The stream throws at its end if the seal has another SHA-256. */
async function* hashed(header: Header, payload: AsyncIterable<Uint8Array>):
AsyncGenerator<Uint8Array> {
  const { payloadSha256 } = sealOf(header);
  const hash = createHash('sha256');
  for await (const chunk of payload) {
    hash.update(chunk);
    yield chunk;
  }
  if (!hash.digest().equals(payloadSha256)) throw undecodable('SHA-256 mismatch');
}

export class SealedCatalogue {
  private readonly opened =
    new BoundedCache<string, { payloadKey: Buffer; payloadBytes: number }>(OPEN_MAX);

  constructor(private readonly target: Target, private readonly keys: Keyring,
    private readonly archive: string, private readonly random: Random) {}

  get io(): Target {
    const { target } = this;
    return {
      ...target,
      put: async (key, data, options) =>
        target.put(storedKey(key), isSealed(key) ? await this.encrypt(key, data) : data, options),
      get: (key, range) => (isSealed(key) ? this.get(key, range) : target.get(key, range)),
      checkStored: (key) => this.checkStored(key).catch((e: unknown) => this.fail(key, e)),
      async stat(key) {
        const stat = await target.stat(storedKey(key));
        return { ...stat, size: plainSize(key, stat.size) };
      },
      async *list(prefix, after, options) {
        for await (const entry of target.list(prefix, after, options)) {
          const key = plainKey(entry.key);
          if (key !== null) yield { key, size: plainSize(key, entry.size) };
        }
      },
      delete: (key, options) => {
        this.opened.delete(key);
        return target.delete(storedKey(key), options);
      },
      thaw: (key, purpose) => target.thaw(storedKey(key), purpose),
      async *unfinished(prefix) {
        for await (const { key: stored, id } of target.unfinished(prefix)) {
          const key = plainKey(stored);
          if (key !== null) yield { key, id };
        }
      },
      abort: ({ key, id }) => target.abort({ key: storedKey(key), id }),
    };
  }

  /**
   * What the header of an object states. Needs no identity.
   * @returns `problem`: why this node cannot decrypt the object, or does not trust it
   */
  async describe(key: string):
  Promise<{ recipients: string[]; writer: string; problem: string | null }> {
    try {
      const header = await this.header(key);
      const { macs, writer } = sealOf(header);
      const problem = await openSeal(this.keys, this.address(key), header).then(() => null,
        (e: unknown) => (e instanceof UnavailableError ? e.message : this.fail(key, e)));
      return { recipients: [...macs.keys()], writer: recipientOf(writer), problem };
    } catch (e) {
      return this.fail(key, e);
    }
  }

  private address(key: string): Address {
    return { target: this.target.name, archive: this.archive, key };
  }

  private fail(key: string, e: unknown): never {
    throw isUndecodable(e)
      ? new TargetError('missing', this.target.name, `${storedKey(key)} is corrupt: ${e.message}`)
      : e;
  }

  private async encrypt(key: string, data: Chunks): Promise<Chunks> {
    const { payloadKey, header } = await newSeal(this.keys, this.address(key), this.random);
    // A part is in memory anyway. Its hash lets `verify` check it without a key.
    if (parsePartKey(key) !== null) {
      const payload = await collect(encrypted([await collect(data, PART_BYTES_MAX)], payloadKey));
      return [header(hashOnce('sha256', payload, 'buffer')), payload];
    }
    return (async function* () {
      yield header();
      yield* encrypted(data, payloadKey);
    })();
  }

  private async header(key: string): Promise<Header> {
    const header = parseHeader(
      await collect(this.target.get(storedKey(key), { offset: 0, length: SEALED_HEADER_BYTES })));
    if (header === null) throw undecodable('it has no seal, so it is forged or corrupt');
    return header;
  }

  private async *get(key: string, range?: Range): AsyncGenerator<Uint8Array> {
    try {
      yield* range === undefined ? this.getWhole(key) : this.getRange(key, range);
    } catch (e) {
      this.opened.delete(key);
      this.fail(key, e);
    }
  }

  private async *getWhole(key: string): AsyncGenerator<Uint8Array> {
    await using chunks = iteratorOf(this.target.get(storedKey(key)));
    const { header, rest } = await readHeader(chunks);
    const payloadKey = await openSeal(this.keys, this.address(key), header);
    yield* decrypted(parsePartKey(key) === null ? rest : hashed(header, rest), payloadKey);
  }

  private async *getRange(key: string, range: Range): AsyncGenerator<Uint8Array> {
    const { payloadKey, payloadBytes } = this.opened.get(key) ?? {
      payloadKey: await openSeal(this.keys, this.address(key), await this.header(key)),
      payloadBytes: (await this.target.stat(storedKey(key))).size - SEALED_HEADER_BYTES,
    };
    this.opened.set(key, { payloadKey, payloadBytes });
    if (range.offset + range.length > plainBytesOf(payloadBytes)) {
      throw undecodable('it is truncated');
    }
    if (range.length === 0) return;
    const span = spanOf(range, payloadBytes);
    const stored = this.target.get(storedKey(key),
      { ...span.stored, offset: SEALED_HEADER_BYTES + span.stored.offset });
    yield* sliced(decrypted(stored, payloadKey, span), { offset: span.skip, length: range.length });
  }

  private async checkStored(key: string): Promise<void> {
    await using chunks = iteratorOf(this.target.get(storedKey(key)));
    const { header, rest } = await readHeader(chunks);
    // A node with its identity does not vouch for a part that it cannot open: it may be forged.
    if (await this.keys.writer().then(() => true, () => false)) {
      await openSeal(this.keys, this.address(key), header).catch((e: unknown) => {
        // A part that names a trusted writer may only need an earlier identity.
        const isTrusted = this.keys.trusts(recipientOf(sealOf(header).writer));
        if (isTrusted || !(e instanceof UnavailableError)) throw e;
        throw undecodable(e.message.replace(/^.*?: /, ''));
      });
    }
    for (const payload = hashed(header, rest); (await payload.next()).done !== true;);
  }
}
