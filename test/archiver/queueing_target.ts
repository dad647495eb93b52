/**
 * A tape library behind a program that queues, on the simulated clock and with the times of LTO-9.
 *
 * A put is acknowledged, and its object visible, only after a flush. A drive stays on its medium
 * and in its direction while those have work, up to a time limit. The spool is unlimited.
 */
import { NO_FEATURES } from '../../host/archiver/targets/features.js';
import type { Features } from '../../host/archiver/targets/features.js';
import type { Chunks, PutOptions, Range } from '../../host/archiver/targets/target.js';
import { UnavailableError, collect } from '../../host/archiver/targets/target.js';
import type { Clock } from '../../host/env/clock.js';
import { MemoryTarget } from './memory_target.js';

const [BYTES_PER_MS, WRAP_BYTES] = [400e3, 64e9];
const [STOP_MS, WRAP_SEEK_MS, CHANGE_MS] = [3000, 124_000, 220_000];
const [IDLE_FLUSH_MS, LINGER_MS, TURN_MS, KEEP_ALIVE_MS] = [1000, 5000, 900_000, 30_000];
const [POLL_MS, QUEUE_PER_DRIVE] = [250, 32];

export interface LibraryOptions {
  drives?: number;
  /** One stored byte stands for so many. By default, a segment of a scene is 1 GiB. */
  scale?: number;
  /** Of the spool, for each put. */
  spoolBytesPerMs?: number;
}

interface Medium { name: string; endBytes: number; isFull: boolean }
interface Place { medium: Medium; at: number }
/** A put has no place. */
interface Request { key: string; bytes: number; place: Place | undefined; done: () => void }
interface Drive { medium: Medium | null; at: number; isBusy: boolean }

export class QueueingTarget extends MemoryTarget {
  readonly counts = { loads: 0, flushes: 0, reversals: 0, reads: 0, writes: 0, locates: 0 };
  /** `load MEDIUM`, `flush MEDIUM`, `reverse MEDIUM`, `read KEY` and `write KEY`. */
  readonly trace: string[] = [];
  readonly inFlightMax = { put: 0, get: 0 };
  /** The names of media that are not in the library. */
  readonly exported = new Set<string>();
  announced: Features;
  /** While set, the drives start nothing. A hung program also sends no keep-alive. */
  paused: 'waiting' | 'hung' | null = null;
  private readonly inFlight = { put: 0, get: 0 };
  private readonly media: Medium[] = [];
  private readonly places = new Map<string, Place>();
  private readonly requests = new Set<Request>();
  private readonly drives: Drive[];
  private spooling = 0;
  /** When a put last received data. That of a killed process never ends. */
  private spooledMs = 0;

  constructor(name: string, private readonly clock: Clock,
    private readonly options: LibraryOptions = {}) {
    super(name);
    const { drives = 1 } = options;
    this.drives = Array.from({ length: drives }, () => ({ medium: null, at: 0, isBusy: false }));
    this.announced = { ...NO_FEATURES, queue: QUEUE_PER_DRIVE * drives, drives, locateAll: true };
  }

  /** Later puts go to a new medium. */
  nextMedium(): void {
    for (const medium of this.media) medium.isFull = true;
  }

  resetCounts(): void {
    for (const name of Object.keys(this.counts)) Object.assign(this.counts, { [name]: 0 });
    this.trace.length = this.inFlightMax.put = this.inFlightMax.get = 0;
  }

  features(): Promise<Features> {
    return Promise.resolve(this.announced);
  }

  override async put(key: string, data: Chunks, options: PutOptions = {}): Promise<void> {
    const bytes = await collect(this.spooled(data));
    await this.enqueue('put', key, bytes.length, options.onProgress);
    await super.put(key, [bytes], options);
  }

  /** All objects but containers are cached on disk. */
  override async *get(key: string, range?: Range, onProgress?: () => void, signal?: AbortSignal):
  AsyncGenerator<Uint8Array> {
    const [object, name] = [this.objects.get(key), this.places.get(key)?.medium.name];
    if (key.startsWith('c/') && object !== undefined && name !== undefined) {
      if (this.exported.has(name)) throw new UnavailableError(this.name, `${name} is exported`);
      await this.enqueue('get', key, object.bytes.length, onProgress, signal);
      signal?.throwIfAborted();
    }
    yield* super.get(key, range);
  }

  override async locate(key: string): Promise<string | null> {
    return (await this.locateAll([key])).get(key) ?? null;
  }

  async locateAll(keys: readonly string[]): Promise<Map<string, string>> {
    this.counts.locates++;
    await super.locate(keys[0] ?? '');
    return new Map(keys.flatMap((key) => {
      const place = this.places.get(key);
      return place ? [[key, `${place.medium.name} ${String(place.at).padStart(16, '0')}`]] : [];
    }));
  }

  private scaled(key: string, bytes: number): number {
    return key.startsWith('c/') ? Math.round(bytes * (this.options.scale ?? 2 ** 14)) : bytes;
  }

  private async *spooled(data: Chunks): AsyncGenerator<Uint8Array> {
    const { spoolBytesPerMs = 1.5e6 } = this.options;
    this.spooling++;
    this.spooledMs = this.clock.monotonicMs();
    try {
      for await (const chunk of data) {
        await this.clock.sleep(Math.ceil(this.scaled('c/', chunk.length) / spoolBytesPerMs));
        this.spooledMs = this.clock.monotonicMs();
        yield chunk;
      }
    } finally {
      this.spooling--;
    }
  }

  private async enqueue(op: 'put' | 'get', key: string, bytes: number, onProgress?: () => void,
    signal?: AbortSignal): Promise<void> {
    const keepAlive = (): void => {
      if (this.paused !== 'hung') onProgress?.();
      timer = this.clock.after(KEEP_ALIVE_MS, keepAlive);
    };
    let timer = this.clock.after(KEEP_ALIVE_MS, keepAlive);
    this.inFlightMax[op] = Math.max(this.inFlightMax[op], ++this.inFlight[op]);
    await new Promise<void>((done) => {
      const place = op === 'get' ? this.places.get(key) : undefined;
      const request = { key, bytes: this.scaled(key, bytes), place, done };
      this.requests.add(request);
      signal?.addEventListener('abort', () => {
        this.requests.delete(request);
        done();
      });
      for (const drive of this.drives) if (!drive.isBusy) void this.run(drive);
    });
    this.inFlight[op]--;
    timer.cancel();
  }

  private async run(drive: Drive): Promise<void> {
    const isFree = (medium: Medium): boolean =>
      this.drives.every((other) => other === drive || other.medium !== medium);
    drive.isBusy = true;
    while (this.requests.size > 0) {
      const first = [...this.requests].find(({ place }) => !place || isFree(place.medium));
      if (first === undefined || this.paused !== null) {
        await this.clock.sleep(this.paused === null ? POLL_MS : LINGER_MS);
        continue;
      }
      const medium = first.place?.medium ?? this.media.find((m) => !m.isFull && isFree(m)) ??
        { name: `T${String(this.media.length).padStart(5, '0')}`, endBytes: 0, isFull: false };
      if (!this.media.includes(medium)) this.media.push(medium);
      if (drive.medium !== medium) {
        [drive.medium, drive.at] = [medium, 0];
        await this.spend('loads', `load ${medium.name}`, CHANGE_MS);
      }
      await this.turn(drive, medium, first.place === undefined);
    }
    drive.isBusy = false;
  }

  private async turn(drive: Drive, medium: Medium, isWriting: boolean): Promise<void> {
    const endMs = this.clock.monotonicMs() + TURN_MS;
    const unflushed: Request[] = [];
    const flush = async (): Promise<void> => {
      if (unflushed.length > 0) await this.spend('flushes', `flush ${medium.name}`, STOP_MS);
      for (const { done } of unflushed.splice(0)) done();
    };
    for (let idleMs = 0; idleMs < LINGER_MS && this.paused === null;) {
      const own = [...this.requests]
        .filter(({ place }) => (isWriting ? !place && !medium.isFull : place?.medium === medium))
        .sort((a, b) => (a.place?.at ?? 0) - (b.place?.at ?? 0));
      if (own.length < this.requests.size && this.clock.monotonicMs() > endMs) break;
      const next = own.find(({ place }) => !place || place.at >= drive.at) ?? own[0];
      if (next === undefined) {
        await this.clock.sleep(POLL_MS);
        const isFed = this.spooling > 0 && this.clock.monotonicMs() - this.spooledMs < KEEP_ALIVE_MS;
        if (!isWriting || !isFed) idleMs += POLL_MS;
        if (idleMs >= IDLE_FLUSH_MS) await flush();
        continue;
      }
      idleMs = 0;
      await this.transfer(drive, medium, next);
      if (isWriting && unflushed.push(next) >= QUEUE_PER_DRIVE / 2) await flush();
    }
    await flush();
  }

  private async transfer(drive: Drive, medium: Medium, request: Request): Promise<void> {
    const { key, bytes, place } = request;
    const at = place?.at ?? medium.endBytes;
    this.requests.delete(request);
    const along = (offset: number): number => Math.abs((offset / WRAP_BYTES + 1) % 2 - 1);
    const seekMs = STOP_MS + WRAP_SEEK_MS * Math.abs(along(at) - along(drive.at));
    if (at < drive.at) await this.spend('reversals', `reverse ${medium.name}`, seekMs);
    else await this.clock.sleep(Math.round(Math.min(seekMs, (at - drive.at) / BYTES_PER_MS)));
    drive.at = at + bytes;
    if (place === undefined) {
      this.places.set(key, { medium, at });
      medium.endBytes = drive.at;
      await this.spend('writes', `write ${key}`, bytes / BYTES_PER_MS);
      return;
    }
    await this.spend('reads', `read ${key}`, bytes / BYTES_PER_MS);
    // Gets of one object that are in flight together share the read.
    for (const each of [request, ...this.requests].filter((other) => other.place === place)) {
      this.requests.delete(each);
      each.done();
    }
  }

  private spend(count: keyof QueueingTarget['counts'], line: string, ms: number): Promise<void> {
    this.counts[count]++;
    this.trace.push(line);
    return this.clock.sleep(Math.round(ms));
  }
}
