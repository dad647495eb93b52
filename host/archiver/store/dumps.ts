/**
 * Metadata dumps as objects on a target: their keys, encryption, listing and verified reading.
 *
 *   d/FSID-20260131T235959Z[.unchecked].SHA256.dump[.age]
 *
 * The key has the SHA-256 of the dump. On an encrypted target the seal covers the key, and thereby
 * the contents. Nothing in the volume refers to these objects, so they outlive it.
 *
 * Invariants
 *   - an encrypted target never gets, lists or returns an unencrypted dump
 *   - a reader gets the last bytes of a dump only after its SHA-256 has matched
 *   - memory does not grow with the size of a dump
 */
import { createHash } from 'node:crypto';
import { parseDate } from '../../env/calendar.js';
import type { Random } from '../../env/random.js';
import { plainBytesOf } from '../codec/age.js';
import { isUndecodable, undecodable } from '../codec/undecodable.js';
import { SEALED_HEADER_BYTES, newSeal, openSeal } from '../codec/seal.js';
import { decrypted, encrypted, readHeader } from '../codec/streams.js';
import type { HeldTarget } from '../pool/target_pool.js';
import { iteratorOf } from '../targets/chunks.js';
import type { Chunks } from '../targets/target.js';
import { TargetError } from '../targets/target.js';

export const DUMP_PREFIX = 'd/';
const KEY = /^d\/(([\da-f]{1,16})-(\d{8}T\d{6}Z)(\.unchecked)?)\.([\da-f]{64})\.dump(\.age)?$/;

type DumpTarget = Pick<HeldTarget, 'name' | 'io' | 'codec'>;

export interface DumpKey {
  key: string;
  /** As in the directory of `dump-metadata --keep`. */
  name: string;
  fsid: string;
  timeMs: number;
  checked: boolean;
  sha256: string;
}

export interface StoredDump extends DumpKey {
  /** Of the dump, and of the object. */
  bytes: number;
  storedBytes: number;
}

const isEncrypted = ({ codec }: DumpTarget): boolean => codec?.keys != null;

export function dumpKeyOf(target: DumpTarget, name: string, sha256: string): string {
  return DUMP_PREFIX + name.replace(/dump$/, `${sha256}.dump${isEncrypted(target) ? '.age' : ''}`);
}

export function parseDumpKey(target: DumpTarget, key: string): DumpKey | null {
  const [, stem = '', fsid = '', stamp = '', unchecked, sha256 = '', age] = KEY.exec(key) ?? [];
  const time = parseDate(stamp.replace(/(....)(..)(..T..)(..)/, '$1-$2-$3:$4:'));
  return time === null || isEncrypted(target) !== (age !== undefined) ? null
    : { key, name: `${stem}.dump`, fsid, timeMs: time.ms, checked: !unchecked, sha256 };
}

/** Oldest first. @throws TargetError */
export async function dumpsOn(target: DumpTarget): Promise<StoredDump[]> {
  const dumps: StoredDump[] = [];
  for await (const { key, size } of target.io.list(DUMP_PREFIX)) {
    const dump = parseDumpKey(target, key);
    const bytes = isEncrypted(target) ? plainBytesOf(size - SEALED_HEADER_BYTES) : size;
    if (dump !== null) dumps.push({ ...dump, bytes, storedBytes: size });
  }
  return dumps.sort((a, b) => a.timeMs - b.timeMs);
}

async function* verified(chunks: Chunks, sha256: string): AsyncGenerator<Uint8Array> {
  const hash = createHash('sha256');
  let last: Uint8Array | null = null;
  for await (const chunk of chunks) {
    if (chunk.length === 0) continue;
    hash.update(chunk);
    if (last !== null) yield last;
    last = chunk;
  }
  if (hash.digest('hex') !== sha256) throw undecodable('the dump has the wrong SHA-256');
  if (last !== null) yield last;
}

const sealedKey = (key: string): string => key.replace(/\.age$/, '');

/** The bytes of the object. The stream throws if `data` does not match the key. */
export async function* encodeDump({ name, codec }: DumpTarget, archive: string,
  { key, sha256 }: Pick<DumpKey, 'key' | 'sha256'>, data: Chunks, random: Random):
AsyncGenerator<Uint8Array> {
  if (codec?.keys == null) {
    yield* verified(data, sha256);
    return;
  }
  const seal = await newSeal(codec.keys, { target: name, archive, key: sealedKey(key) }, random);
  yield seal.header();
  yield* encrypted(verified(data, sha256), seal.payloadKey);
}

/** @throws TargetError, which is `missing` for a corrupt or forged dump */
export async function* readDump({ name, io, codec }: DumpTarget, archive: string,
  { key, sha256, storedBytes }: Pick<StoredDump, 'key' | 'sha256' | 'storedBytes'>):
AsyncGenerator<Uint8Array> {
  // With a range, S3 downloads in parallel, and a retry continues where the transfer has failed.
  await using chunks = iteratorOf(io.get(key, { offset: 0, length: storedBytes }));
  try {
    let plain: AsyncIterable<Uint8Array> = chunks;
    if (codec?.keys != null) {
      const { header, rest } = await readHeader(chunks);
      const address = { target: name, archive, key: sealedKey(key) };
      plain = decrypted(rest, await openSeal(codec.keys, address, header));
    }
    yield* verified(plain, sha256);
  } catch (e) {
    if (!isUndecodable(e)) throw e;
    throw new TargetError('missing', name, `${key} is corrupt: ${e.message}`);
  }
}
