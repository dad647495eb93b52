/**
 * One process's connection to a simulated target. Every call passes the process's `step`, where it
 * can be stalled or killed, and is reported to the oracles.
 */
import type { Features } from '../../../host/archiver/targets/features.js';
import { NO_FEATURES } from '../../../host/archiver/targets/features.js';
import type {
  Chunks, ObjectEntry, ObjectStat, PutOptions, Range, Target, Upload,
} from '../../../host/archiver/targets/target.js';
import { TargetError } from '../../../host/archiver/targets/target.js';
import type { MemoryTarget } from '../memory_target.js';
import type { Oracles } from './oracles.js';
import type { Process } from './site.js';

/** A host without the drive. Its program announces `drives 0`, or has no features and fails. */
export type NoDrive = 'announced' | 'failing';

export class ProcessTarget implements Target {
  readonly name: string;
  readonly cold: boolean;
  private isClosed = false;

  constructor(private readonly target: MemoryTarget, private readonly oracles: Oracles | null,
    private readonly process: Process,
    private readonly onStep: (op: string, key: string) => Promise<void>,
    private readonly noDrive?: NoDrive) {
    ({ name: this.name, cold: this.cold } = target);
  }

  async put(key: string, data: Chunks, options?: PutOptions): Promise<void> {
    await this.step('put', key);
    this.oracles?.putStarted(this.target, key, this.process);
    await this.target.put(key, this.sending(key, data), options);
    await this.step('put done', key);
  }

  async *get(key: string, range?: Range, onProgress?: () => void, signal?: AbortSignal):
  AsyncGenerator<Uint8Array> {
    await this.step('get', key);
    if (this.oracles?.refusesRead(this.target, key, range === undefined, this.process) === true) {
      throw new TargetError('down', this.name, `${key}: internal error`);
    }
    const chunks: Uint8Array[] = [];
    for await (const chunk of (this.target as Target).get(key, range, onProgress, signal)) {
      chunks.push(chunk);
      yield chunk;
      await this.step('get chunk', key);
    }
    if (range !== undefined) return;
    this.oracles?.readBack(this.target, key, Buffer.concat(chunks), this.process);
  }

  async stat(key: string): Promise<ObjectStat> {
    await this.step('stat', key);
    const stat = await this.target.stat(key);
    if (this.cold) this.oracles?.readBack(this.target, key, stat.size, this.process);
    return stat;
  }

  async *list(prefix: string, after?: string): AsyncGenerator<ObjectEntry> {
    await this.step('list', prefix);
    yield* this.target.list(prefix, after);
  }

  async delete(key: string): Promise<void> {
    await this.step('delete', key);
    if (this.target.failing === null && !this.target.unmounted) {
      this.oracles?.deleting(this.target, key, this.process);
    }
    await this.target.delete(key);
    await this.step('delete done', key);
  }

  async thaw(key: string): Promise<void> {
    await this.step('thaw', key);
    await this.target.thaw(key);
  }

  async *unfinished(prefix: string): AsyncGenerator<Upload> {
    await this.step('unfinished', prefix);
    yield* this.target.unfinished(prefix);
  }

  async abort(upload: Upload): Promise<void> {
    await this.step('abort', upload.key);
    await this.target.abort(upload);
  }

  locate(key: string): Promise<string | null> {
    return this.target.locate(key);
  }

  async locateAll(keys: readonly string[]): Promise<Map<string, string>> {
    return await (this.target as Target).locateAll?.(keys) ?? new Map<string, string>();
  }

  async features(): Promise<Features> {
    if (this.noDrive) return { ...NO_FEATURES, drives: this.noDrive === 'announced' ? 0 : null };
    return await (this.target as Target).features?.() ?? NO_FEATURES;
  }

  close(): void {
    this.isClosed = true;
  }

  private async *sending(key: string, data: Chunks): AsyncGenerator<Uint8Array> {
    const chunks: Uint8Array[] = [];
    for await (const chunk of data as AsyncIterable<Uint8Array>) {
      chunks.push(chunk);
      yield chunk;
      await this.step('put chunk', key);
    }
    this.oracles?.putDone(this.target, key, Buffer.concat(chunks), this.process);
  }

  private async step(op: string, key: string): Promise<void> {
    await this.onStep(`target ${op} ${/^[cn]\//.exec(key)?.[0] ?? 'marker'}`, key);
    if (this.isClosed) throw new TargetError('down', this.name, 'closed');
    if (this.noDrive && (op === 'put' || (op === 'get' && key.startsWith('c/')))) {
      throw new TargetError('down', this.name, 'no such device');
    }
  }
}
