/**
 * A target in memory with fault injection, for simulations. It uses no clock and no randomness.
 *
 * `onStep` runs before and after every operation and between chunks. A simulation uses it to let
 * time pass, to kill the caller (never resolve, or throw), or to fail one step. A put that is
 * interrupted at a step stays behind as an unfinished upload.
 */
import type {
  Chunks, ObjectEntry, ObjectStat, PutOptions, Range, Target, TargetFailure, Upload,
} from '../../host/archiver/targets/target.js';
import {
  ExpiryError, TargetError, checkKey, checkPrefix, checkRange,
} from '../../host/archiver/targets/target.js';
import { recycle } from '../../host/env/pipeline.js';

export interface Step {
  op: 'put' | 'get' | 'stat' | 'list' | 'delete' | 'thaw' | 'unfinished' | 'abort' | 'locate';
  key: string;
  /** At `done` the operation has taken effect: a failure there is a lost reply. */
  phase: 'begin' | 'chunk' | 'done';
}

export interface StoredObject {
  bytes: Buffer;
  state: ObjectStat['state'];
}

export class MemoryTarget implements Target {
  /** Tests may inspect, change and remove entries. */
  readonly objects = new Map<string, StoredObject>();
  readonly uploads = new Map<string, Upload>();
  /** Keys that were stored more than once. An archive must never do that. */
  readonly overwritten: string[] = [];
  /** The keys of the objects that `get` has delivered whole. */
  readonly wholeReads = new Set<string>();
  /** While set, every step fails in this way. */
  failing: Extract<TargetFailure, 'down' | 'refused'> | null = null;
  /** While set, the target looks empty like an unmounted directory, and writes are lost. */
  unmounted = false;
  /** While set, puts succeed but store a flipped bit. */
  corruptPuts = false;
  /** While set, gets deliver a flipped bit. */
  corruptGets = false;
  /** While set, a lifecycle rule `r1` is announced for this time. */
  expiresMs: number | null = null;
  /** While set, the lifecycle rules cannot be read. */
  lifecycleDenial: string | null = null;
  capacityBytes = Infinity;
  /** The size of the chunks that `get` delivers. */
  chunkBytes = 64 * 1024;
  onStep: ((step: Step) => void | Promise<void>) | null = null;
  private readonly everStored = new Set<string>();
  private uploadNr = 0;

  constructor(readonly name: string, readonly cold = false) {}

  get usedBytes(): number {
    return [...this.objects.values()].reduce((sum, { bytes }) => sum + bytes.length, 0);
  }

  /** A copy without faults in which every object is warm. Using it does not disturb this one. */
  frozen(): MemoryTarget {
    const copy = new MemoryTarget(this.name);
    for (const [key, { bytes }] of this.objects) copy.objects.set(key, { bytes, state: 'warm' });
    return copy;
  }

  /** Flips one bit of a stored object. */
  corrupt(key: string, offset: number): void {
    const object = this.find(key);
    object.bytes = flipped(object.bytes, offset);
  }

  /** Completes all pending thaw requests. */
  finishThaws(): void {
    for (const object of this.objects.values()) {
      if (object.state === 'thawing') object.state = 'warm';
    }
  }

  async put(key: string, data: Chunks, options: PutOptions = {}): Promise<void> {
    checkKey(this.name, key);
    await this.step('put', key, 'begin');
    const id = String(++this.uploadNr);
    this.uploads.set(id, { key, id });
    const parts: Uint8Array[] = [];
    let free = this.capacityBytes === Infinity ? Infinity : this.capacityBytes - this.usedBytes;
    for await (const chunk of data) {
      await this.step('put', key, 'chunk');
      free -= chunk.length;
      if (free < 0) throw new TargetError('full', this.name, `${key}: no space left`);
      parts.push(chunk);
    }
    if (!this.uploads.delete(id)) throw new TargetError('down', this.name, `${key}: aborted`);
    if (!this.unmounted) {
      const bytes = Buffer.concat(parts);
      parts.forEach(recycle);
      if (this.everStored.has(key)) this.overwritten.push(key);
      this.everStored.add(key);
      this.objects.set(key, { bytes: this.corruptPuts ? flipped(bytes, bytes.length >> 1) : bytes,
        state: this.cold && options.warm !== true ? 'cold' : 'warm' });
    }
    await this.step('put', key, 'done');
  }

  async *get(key: string, range?: Range): AsyncGenerator<Uint8Array> {
    checkKey(this.name, key);
    await this.step('get', key, 'begin');
    const { bytes, state } = this.find(key);
    if (state !== 'warm') throw new TargetError('cold', this.name, `${key} must be thawed`);
    const { offset, length } = range ?? { offset: 0, length: bytes.length };
    checkRange({ offset, length });
    if (offset + length > bytes.length) {
      throw new TargetError('missing', this.name, `${key} is truncated`);
    }
    const wanted = bytes.subarray(offset, offset + length);
    const sent = this.corruptGets ? flipped(wanted, length >> 1) : wanted;
    for (let at = 0; at < length; at += this.chunkBytes) {
      await this.step('get', key, 'chunk');
      yield Buffer.from(sent.subarray(at, at + this.chunkBytes));
    }
    if (range === undefined) this.wholeReads.add(key);
  }

  async stat(key: string): Promise<ObjectStat> {
    checkKey(this.name, key);
    await this.step('stat', key, 'begin');
    const { bytes, state } = this.find(key);
    return { size: bytes.length, state };
  }

  async checkExpiry(): Promise<void> {
    if (this.expiresMs !== null) throw new ExpiryError(this.name, 'r1', this.expiresMs);
  }

  /** In descending order, so that a caller that relies on sorted listings fails. */
  async *list(prefix: string, after = ''): AsyncGenerator<ObjectEntry> {
    checkPrefix(this.name, prefix);
    await this.step('list', prefix, 'begin');
    if (this.unmounted) return;
    yield* [...this.objects].filter(([key]) => key.startsWith(prefix) && key > after)
      .map(([key, { bytes }]) => ({ key, size: bytes.length }))
      .sort((a, b) => a.key < b.key ? 1 : -1);
  }

  async delete(key: string): Promise<void> {
    checkKey(this.name, key);
    await this.step('delete', key, 'begin');
    if (!this.unmounted) this.objects.delete(key);
    await this.step('delete', key, 'done');
  }

  async thaw(key: string): Promise<void> {
    await this.step('thaw', key, 'begin');
    const object = this.find(key);
    if (object.state === 'cold') object.state = 'thawing';
    await this.step('thaw', key, 'done');
  }

  async *unfinished(prefix: string): AsyncGenerator<Upload> {
    await this.step('unfinished', prefix, 'begin');
    if (!this.unmounted) yield* [...this.uploads.values()].filter((u) => u.key.startsWith(prefix));
  }

  async abort({ key, id }: Upload): Promise<void> {
    await this.step('abort', key, 'begin');
    if (!this.unmounted) this.uploads.delete(id);
    await this.step('abort', key, 'done');
  }

  async locate(key: string): Promise<string | null> {
    await this.step('locate', key, 'begin');
    return null;
  }

  /** Does nothing: simulated agents share one instance, which outlives them. */
  close(): void {
    return;
  }

  private find(key: string): StoredObject {
    const object = this.unmounted ? undefined : this.objects.get(key);
    if (object === undefined) throw new TargetError('missing', this.name, `${key} not found`);
    return object;
  }

  private async step(op: Step['op'], key: string, phase: Step['phase']): Promise<void> {
    await this.onStep?.({ op, key, phase });
    if (this.failing !== null) {
      throw new TargetError(this.failing, this.name, `${op} ${key}: injected failure`);
    }
  }
}

export function flipped(bytes: Buffer, offset: number): Buffer {
  const copy = Buffer.from(bytes);
  if (offset < copy.length) copy.writeUInt8(copy.readUInt8(offset) ^ 1, offset);
  return copy;
}
