/**
 * Containers on a target of format 2: `gzip frames(tar)`, inside an age file if the target is
 * encrypted. Records and gaps keep their offsets in the tar file; `Encoding` in the ledger maps
 * them to stored bytes, so that a range costs one request.
 *
 * Invariants
 *   - an encoded stream ends only after it was decoded again, with this node's identity, to the
 *     bytes of its source. Nothing else would show that a cold copy can be read.
 *   - whether an object is encrypted follows from the policy, never from the object
 *   - memory is bounded by a few batches of frames (`steps.ts`)
 */
import type { Clock } from '../../env/clock.js';
import type { CodecIo } from '../../env/codec_io.js';
import type { GmacCheck, StreamHash } from '../../env/pipeline.js';
import { Pipeline, lengthOf } from '../../env/pipeline.js';
import type { Random } from '../../env/random.js';
import { assert } from '../../observe/errors.js';
import type { TargetSpec } from '../policy/policy.js';
import type { Encoding } from '../state/ledger.js';
import { iteratorOf } from '../targets/chunks.js';
import type { Chunks, Range, Target } from '../targets/target.js';
import type { Header } from './age.js';
import {
  encodeHeader, newFileKey, newNonce, parseHeader, payloadKeyOf, plainBytesOf, spanOf,
  unwrapFileKey,
} from './age.js';
import { undecodable } from './undecodable.js';
import { FRAME_BYTES, TableBuilder, framesOf } from './frames.js';
import { Keyring } from './keyring.js';
import { CodecSteps } from './steps.js';
import { readHeader, sliced } from './streams.js';

export interface CodecEnv {
  io: CodecIo;
  random: Random;
}

export interface Encoded {
  encoding: Encoding;
  /** Of the stored bytes. */
  gmacCheck: GmacCheck;
}

/** Describes stored bytes as they pass. */
class Description {
  readonly table = new TableBuilder();
  age: Encoding['age'];
  private size = 0;

  constructor(private readonly hash: StreamHash<unknown>) {}

  async *passing(stored: Chunks): AsyncGenerator<Uint8Array> {
    for await (const chunk of stored) {
      this.hash.update(chunk);
      this.size += chunk.length;
      yield chunk;
      await this.hash.ready();
    }
  }

  finish(sha256: string): Encoding {
    const { size, age } = this;
    return { size, sha256, ...this.table.finish(), ...age && { age } };
  }
}

/** Its reads throw TargetError, and BAD_ENCODING for a corrupt object. */
export class ContainerCodec {
  readonly keys: Keyring | null;
  /** Follows `.tar` in a key. */
  readonly suffix: string;

  constructor(private readonly spec: TargetSpec, readonly env: CodecEnv, clock: Clock,
    private readonly pipeline = new Pipeline()) {
    this.keys = spec.encrypt === undefined ? null
      : new Keyring(spec.name, spec.encrypt, env.io, clock);
    this.suffix = this.keys === null ? '.gz' : '.gz.age';
    env.io.tuneHeap?.();
  }

  async *encode(data: Chunks, sizeHint = 0): AsyncGenerator<Uint8Array, Encoded> {
    const { pipeline, env: { random } } = this;
    const hash = pipeline.uploadHash(sizeHint);
    const description = new Description(hash);
    const steps = new CodecSteps(pipeline);
    let stored = steps.framed(data, this.spec.compress !== undefined, description.table);
    if (this.keys !== null) {
      await this.keys.writer();
      const { recipients } = this.keys.spec;
      const { fileKey, stanzas } = newFileKey(recipients, random);
      const header = encodeHeader(fileKey, stanzas, newNonce(random));
      description.age = { header: header.toString('base64'), recipients };
      const opened = await this.open(headerOf(description.age), recipients);
      stored = steps.encrypted(stored, payloadKeyOf(fileKey, header), opened.key);
      yield* description.passing([header]);
    }
    yield* description.passing(stored);
    const { sha256, gmacCheck } = await hash.digest();
    return { encoding: description.finish(sha256), gmacCheck };
  }

  /**
   * The tar file of a whole object.
   * @param known from the ledger; without it, the result describes the object
   */
  async *decode(stored: AsyncIterable<Uint8Array>, known?: Encoding):
  AsyncGenerator<Uint8Array, Encoding> {
    const hash = this.pipeline.hash(known === undefined ? Infinity : 0);
    const description = new Description(hash);
    const steps = new CodecSteps(this.pipeline);
    await using chunks = iteratorOf(known === undefined ? description.passing(stored) : stored);
    let data: AsyncIterable<Uint8Array> = chunks;
    if (this.keys !== null) {
      const { header, rest } = await readHeader(chunks);
      const text = header.bytes.toString('base64');
      // Otherwise a corrupt stanza would look like a wrong key.
      if (text !== (known?.age?.header ?? text)) throw undecodable('its age header is altered');
      const { key, recipient } = await this.open(header, known?.age?.recipients ?? []);
      description.age = { header: text, recipients: [recipient] };
      data = steps.decrypted(rest, key);
    }
    yield* steps.unframed(data, (frame) => {
      description.table.add(lengthOf(frame.stored));
      return true;
    });
    return known ?? description.finish(await hash.digest());
  }

  /** @throws UnavailableError unless this node can decrypt the object */
  async checkKeyFor(encoding: Encoding | undefined): Promise<void> {
    const { keys } = this;
    const recipients = encoding?.age?.recipients ?? [];
    // Of an object that was found without a ledger, only one recipient is known.
    await keys?.checkHasAny(recipients).catch(async (e: unknown) => {
      if (encoding?.age === undefined) throw e;
      await this.open(headerOf(encoding.age), recipients);
    });
  }

  /** The bytes of the object that `read` requests for a range of the tar file. */
  storedRange(encoding: Encoding, range: Range): Range {
    return locate(encoding, range).stored;
  }

  /** A range of the tar file. @param encoding without it, the object is read from its start */
  async *read(io: Target, key: string, encoding: Encoding | undefined, range: Range):
  AsyncGenerator<Uint8Array> {
    if (range.length === 0) return;
    if (encoding === undefined) {
      yield* sliced(this.decode(io.get(key)), range, true);
      return;
    }
    const { stored, span, frames } = locate(encoding, range);
    const steps = new CodecSteps(this.pipeline, true);
    let data = io.get(key, stored);
    if (this.keys !== null) {
      if (encoding.age === undefined || span === null) throw undecodable('it is not encrypted');
      const opened = await this.open(headerOf(encoding.age), encoding.age.recipients);
      data = sliced(steps.decrypted(data, opened.key, span),
        { offset: span.skip, length: frames.stored.length });
    }
    const first = Math.floor(range.offset / FRAME_BYTES) * FRAME_BYTES;
    let at = frames.start - FRAME_BYTES;
    const isWanted = (): boolean =>
      (at += FRAME_BYTES) >= first && at < range.offset + range.length;
    yield* sliced(steps.unframed(data, isWanted),
      { offset: range.offset - first, length: range.length });
  }

  private async open(header: Header, recipients: readonly string[]):
  Promise<{ key: Buffer; recipient: string }> {
    assert(this.keys !== null, 'only an encrypted target has age files');
    const opened = unwrapFileKey(header, await this.keys.identities());
    if (opened === null) throw this.keys.otherKey(recipients);
    const { fileKey, identity: { recipient } } = opened;
    return { key: payloadKeyOf(fileKey, header.bytes), recipient };
  }
}

function headerOf(age: NonNullable<Encoding['age']>): Header {
  const header = parseHeader(Buffer.from(age.header, 'base64'));
  if (header === null) throw undecodable('its ledger has an invalid age header');
  return header;
}

function locate(encoding: Encoding, range: Range):
{ stored: Range; frames: ReturnType<typeof framesOf>; span: ReturnType<typeof spanOf> | null } {
  const frames = framesOf(encoding, range);
  if (encoding.age === undefined) return { stored: frames.stored, frames, span: null };
  const headerBytes = Buffer.byteLength(encoding.age.header, 'base64');
  const payloadBytes = encoding.size - headerBytes;
  const { offset, length } = frames.stored;
  if (length === 0 || offset + length > plainBytesOf(payloadBytes)) {
    throw undecodable('its ledger has an invalid frame table');
  }
  const span = spanOf(frames.stored, payloadBytes);
  return { stored: { ...span.stored, offset: headerBytes + span.stored.offset }, frames, span };
}
