/**
 * Containers on a target of format 2: `gzip frames(tar)`, inside an age file if the target is
 * encrypted. Records and gaps keep their offsets in the tar file; `Encoding` in the ledger maps
 * them to stored bytes, so that a range costs one request.
 *
 * Invariants
 *   - an encoded stream ends only after it was decoded again, with this node's identity, to the
 *     bytes of its source. Nothing else would show that a cold copy can be read.
 *   - whether an object is encrypted follows from the policy, never from the object
 *   - memory is bounded by a few frames, and by the frames that fit into one encrypted chunk
 */
import { createHash } from 'node:crypto';
import type { Clock } from '../../env/clock.js';
import type { CodecIo } from '../../env/codec_io.js';
import type { Random } from '../../env/random.js';
import { assert } from '../../observe/errors.js';
import { mapAhead } from '../../util/async.js';
import type { TargetSpec } from '../policy/policy.js';
import type { Encoding } from '../state/ledger.js';
import type { Chunks, Range, Target } from '../targets/target.js';
import type { Header } from './age.js';
import {
  Decryptor, Encryptor, encodeHeader, newFileKey, newNonce, parseHeader, payloadKeyOf,
  plainBytesOf, spanOf, unwrapFileKey,
} from './age.js';
import { ByteQueue, undecodable } from './bytes.js';
import type { Frame } from './frames.js';
import {
  FRAME_BYTES, FrameSplitter, TableBuilder, decodeFrame, encodeFrame, framesOf, lengthOf,
} from './frames.js';
import { Keyring } from './keyring.js';
import { decrypted, readHeader, sliced } from './streams.js';

/** Frames in the thread pool, which has four threads unless the environment says otherwise. */
const FRAMES_PARALLEL = 4;
/** Small frames are joined to writes of about this size. */
const OUTPUT_BYTES = 1 << 20;

export interface CodecEnv {
  io: CodecIo;
  random: Random;
}

async function* inFrames(data: Chunks): AsyncGenerator<Buffer> {
  const queue = new ByteQueue();
  for await (const chunk of data) {
    queue.push(chunk);
    while (queue.length >= FRAME_BYTES) yield queue.take(FRAME_BYTES);
  }
  if (queue.length > 0) yield queue.take(queue.length);
}

async function* split(data: AsyncIterable<Uint8Array>): AsyncGenerator<Frame> {
  const splitter = new FrameSplitter();
  for await (const chunk of data) yield* splitter.update([chunk]);
  splitter.final();
}

/** Describes stored bytes as they pass. */
class Description {
  readonly table = new TableBuilder();
  age: Encoding['age'];
  private readonly hash = createHash('sha256');
  private size = 0;

  add<T extends Uint8Array>(stored: T): T {
    this.hash.update(stored);
    this.size += stored.length;
    return stored;
  }

  finish(): Encoding {
    const { size, age } = this;
    return { size, sha256: this.hash.digest('hex'), ...this.table.finish(), ...age && { age } };
  }
}

/** Decodes the output of an encoder, and compares it with the input. */
class SelfCheck {
  readonly expected: Buffer[] = [];
  private readonly splitter = new FrameSplitter();
  private readonly running: Promise<boolean>[] = [];

  constructor(private readonly io: CodecIo, private readonly decryptor: Decryptor | null) {}

  async update(stored: Buffer, isLast: boolean): Promise<void> {
    const { decryptor, running } = this;
    const plain = decryptor === null ? [stored]
      : [...decryptor.update(stored), ...isLast ? decryptor.final() : []];
    for (const frame of this.splitter.update(plain)) {
      const expected = this.expected.shift();
      running.push(
        decodeFrame(this.io, frame).then((bytes) => expected?.equals(bytes) === true, () => false));
      await this.settle(FRAMES_PARALLEL);
    }
    if (!isLast) return;
    this.splitter.final();
    await this.settle(0);
    assert(this.expected.length === 0, 'every frame was decoded');
  }

  private async settle(runningMax: number): Promise<void> {
    while (this.running.length > runningMax) {
      if (await this.running.shift() !== true) throw undecodable('an upload does not decode again');
    }
  }
}

/** Its reads throw TargetError, and BAD_ENCODING for a corrupt object. */
export class ContainerCodec {
  readonly keys: Keyring | null;
  /** Follows `.tar` in a key. */
  readonly suffix: string;

  constructor(private readonly spec: TargetSpec, readonly env: CodecEnv, clock: Clock) {
    this.keys = spec.encrypt === undefined ? null
      : new Keyring(spec.name, spec.encrypt, env.io, clock);
    this.suffix = this.keys === null ? '.gz' : '.gz.age';
    env.io.tuneHeap?.();
  }

  async *encode(data: Chunks): AsyncGenerator<Uint8Array, Encoding> {
    const { io, random } = this.env;
    const description = new Description();
    let [encryptor, decryptor] = [null as Encryptor | null, null as Decryptor | null];
    if (this.keys !== null) {
      await this.keys.writer();
      const { recipients } = this.keys.spec;
      const { fileKey, stanzas } = newFileKey(recipients, random);
      const header = encodeHeader(fileKey, stanzas, newNonce(random));
      description.age = { header: header.toString('base64'), recipients };
      encryptor = new Encryptor(payloadKeyOf(fileKey, header));
      decryptor = new Decryptor((await this.open(headerOf(description.age), recipients)).key);
      yield description.add(header);
    }
    const check = new SelfCheck(io, decryptor);
    const frames = mapAhead(inFrames(data), FRAMES_PARALLEL, async (plain) =>
      ({ plain, pieces: await encodeFrame(io, plain, this.spec.compress !== undefined) }));
    let pending: Buffer[] = [];
    const flush = async (isLast: boolean): Promise<Buffer> => {
      let stored = encryptor?.update(pending) ?? Buffer.concat(pending);
      if (isLast && encryptor !== null) stored = Buffer.concat([stored, encryptor.final()]);
      pending = [];
      await check.update(stored, isLast);
      return description.add(stored);
    };
    let pendingBytes = 0;
    for await (const { plain, pieces } of frames) {
      description.table.add(lengthOf(pieces));
      // The check lags by up to one encrypted chunk, which can hold hundreds of frames of zeros.
      check.expected.push(plain);
      pending.push(...pieces);
      pendingBytes += plain.length;
      if (pendingBytes < OUTPUT_BYTES) continue;
      pendingBytes = 0;
      const stored = await flush(false);
      if (stored.length > 0) yield stored;
    }
    const last = await flush(true);
    if (last.length > 0) yield last;
    return description.finish();
  }

  /**
   * The tar file of a whole object.
   * @param known from the ledger; without it, the result describes the object
   */
  async *decode(stored: AsyncIterable<Uint8Array>, known?: Encoding):
  AsyncGenerator<Uint8Array, Encoding> {
    const description = new Description();
    async function* source(): AsyncGenerator<Uint8Array> {
      for await (const chunk of stored) yield known === undefined ? description.add(chunk) : chunk;
    }
    const chunks = source();
    try {
      let data: AsyncIterable<Uint8Array> = chunks;
      if (this.keys !== null) {
        const { header, rest } = await readHeader(chunks);
        const text = header.bytes.toString('base64');
        // Otherwise a corrupt stanza would look like a wrong key.
        if (text !== (known?.age?.header ?? text)) throw undecodable('its age header is altered');
        const { key, recipient } = await this.open(header, known?.age?.recipients ?? []);
        description.age = { header: text, recipients: [recipient] };
        data = decrypted(rest, new Decryptor(key));
      }
      yield* mapAhead(split(data), FRAMES_PARALLEL, (frame) => {
        description.table.add(frame.storedBytes);
        return decodeFrame(this.env.io, frame);
      });
    } finally {
      await chunks.return(undefined);
    }
    return known ?? description.finish();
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
    let data = io.get(key, stored);
    if (this.keys !== null) {
      if (encoding.age === undefined || span === null) throw undecodable('it is not encrypted');
      const opened = await this.open(headerOf(encoding.age), encoding.age.recipients);
      data = sliced(decrypted(data, new Decryptor(opened.key, span)),
        { offset: span.skip, length: frames.stored.length });
    }
    const first = Math.floor(range.offset / FRAME_BYTES) * FRAME_BYTES;
    async function* needed(): AsyncGenerator<Frame> {
      let at = frames.start;
      for await (const frame of split(data)) {
        if (at >= first && at < range.offset + range.length) yield frame;
        at += FRAME_BYTES;
      }
    }
    yield* sliced(mapAhead(needed(), FRAMES_PARALLEL, (frame) => decodeFrame(this.env.io, frame)),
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
