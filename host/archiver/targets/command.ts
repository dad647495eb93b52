/**
 * A target that runs a program for every operation, for tape and other storage.
 *
 *   PROGRAM put KEY                   stores standard input
 *   PROGRAM get KEY [OFFSET LENGTH]   writes the object, or a range, to standard output
 *   PROGRAM list PREFIX               prints one line `KEY SIZE` per object
 *   PROGRAM delete KEY
 *   PROGRAM locate KEY                optional; prints a sort key
 *   PROGRAM features                  optional; see `features.ts`
 *   PROGRAM locate-all                if announced; prints `KEY POSITION` for the keys on its input
 *   PROGRAM health                    if announced; see `tape_health.ts`
 *   PROGRAM absent                    if announced; prints the media that are unaccounted for
 *   PROGRAM verify KEY                if announced; reads an object from its medium
 *
 * Invariants
 *   - no shell is involved, and no argument can begin with a dash
 *   - the time limit runs only while the target waits for the program. A program that queues
 *     restarts it with an empty line on standard error.
 *   - an abandoned `put` kills the program before its input is closed, so that it never takes a
 *     truncated stream for a whole one (it still can if the agent itself is killed)
 */
import type { Child } from '../../env/archive_io.js';
import { recycle } from '../../env/pipeline.js';
import type { TapeHealth } from '../../observe/archive/tape_health.js';
import { tapeHealthOf } from '../../observe/archive/tape_health.js';
import type { CommandSpec } from '../policy/policy.js';
import type { Features } from './features.js';
import { NO_FEATURES, parseFeatures } from './features.js';
import type {
  Chunks, ObjectEntry, ObjectStat, PutOptions, Range, Target, TargetEnv, TargetFailure, Upload,
} from './target.js';
import {
  TargetError, UnavailableError, checkKey, checkPrefix, checkRange, collect, isKey, unlessMissing,
} from './target.js';
import { Watchdog } from './watchdog.js';

/** From sysexits.h. Every other failure, including 75 (EX_TEMPFAIL), means down. */
const FAILURES: Readonly<Record<number, TargetFailure>> = {
  64: 'refused', 66: 'missing', 73: 'full', 77: 'refused', 78: 'refused',
};
/** EX_UNAVAILABLE from a sequential target: the object's cartridge is not in the library. */
const STATUS_UNAVAILABLE = 69;
const READING_VERBS = ['get', 'verify'];
const LINE_BYTES_MAX = 4096;
const FEATURES_TIMEOUT_MS = 10_000;
/** A changer may reply only after its current move. */
const HEALTH_TIMEOUT_MS = 300_000;
/** How long the reply to `absent` counts as present evidence. */
const INVENTORY_VALID_MS = 60_000;

interface ReadOptions {
  input?: Uint8Array;
  onProgress?: (() => void) | undefined;
  signal?: AbortSignal | undefined;
}

/** One run of the program. Its disposal kills the program. */
class Run implements Disposable {
  /** Set by a keep-alive. */
  aliveUntilMs = -Infinity;

  constructor(private readonly target: string, private readonly what: string,
    private readonly child: Child, private readonly watchdog: Watchdog,
    private readonly mayBeUnavailable: boolean, private readonly runs: Set<Run>) {
    runs.add(this);
  }

  error(kind: TargetFailure, detail: string): TargetError {
    return new TargetError(kind, this.target, `${this.what}: ${detail}`);
  }

  /** @returns false if the program stopped reading */
  async send(data: Chunks): Promise<boolean> {
    for await (const chunk of data) {
      const written = this.child.write(chunk).then(() => true, () => false);
      if (!await this.wait(written)) return false;
      recycle(chunk);
    }
    this.child.endInput();
    return true;
  }

  async *output(input?: Uint8Array): AsyncGenerator<Uint8Array> {
    // The program may print before it has read all of its input.
    if (input !== undefined) this.child.write(input).catch(() => undefined);
    this.child.endInput();
    const chunks = this.child.stdout[Symbol.asyncIterator]();
    for (;;) {
      const next = await this.wait(chunks.next().catch(() => null));
      if (next === null || next.done === true) {
        await this.finish();
        if (next === null) throw this.error('down', 'cannot read its output');
        return;
      }
      yield next.value;
    }
  }

  /** Keeps a verbose program from blocking on a full pipe. */
  discardOutput(): void {
    const chunks = this.child.stdout[Symbol.asyncIterator]();
    const drain = async (): Promise<void> => {
      while ((await chunks.next()).done !== true) continue;
    };
    drain().catch(() => undefined);
  }

  /** @param absent the class of status 66 @throws unless the program exits with status 0 */
  async finish(absent: TargetFailure = 'missing'): Promise<void> {
    const { status, signal, stderr } = await this.wait(
      this.child.exit.catch((e: unknown) => { throw startError(this.target, this.what, e); }));
    if (status === 0) return;
    if (status === STATUS_UNAVAILABLE && this.mayBeUnavailable) {
      throw new UnavailableError(this.target, stderr || `${this.what}: its medium is unavailable`);
    }
    const kind = FAILURES[status ?? -1] ?? 'down';
    throw this.error(kind === 'missing' ? absent : kind, `${signal === null
      ? `exit status ${status}` : `killed by ${signal}`}${stderr === '' ? '' : `: ${stderr}`}`);
  }

  stop(): void {
    this.child.kill();
  }

  [Symbol.dispose](): void {
    this.stop();
    this.runs.delete(this);
  }

  private wait<T>(call: Promise<T>): Promise<T> {
    return this.watchdog.wait(this.what, call, () => this.aliveUntilMs);
  }
}

function startError(target: string, what: string, e: unknown): TargetError {
  const { code = 'error' } = e as NodeJS.ErrnoException;
  return ['ENOENT', 'EACCES', 'ENOTDIR', 'ENOEXEC'].includes(code)
    ? new TargetError('refused', target, `${what}: cannot run the program (${code}); it must be ` +
      'executable, take no arguments in the policy, and have a #! line without CRLF if a script')
    : new TargetError('down', target, `${what}: cannot run the program (${code})`);
}

export class CommandTarget implements Target {
  readonly name: string;
  readonly cold = false;
  private readonly watchdog: Watchdog;
  private readonly runs = new Set<Run>();
  private hasQueue = false;
  /** The last reply to `features`, if there was one. */
  private announced: Features | null = null;
  private inventory: { untilMs: number; absent: Promise<string[]> } | null = null;

  constructor(private readonly spec: CommandSpec, private readonly env: TargetEnv) {
    this.name = spec.name;
    this.watchdog = new Watchdog(spec.name, env.clock, spec.timeoutMs);
  }

  async put(key: string, data: Chunks, options?: PutOptions): Promise<void> {
    checkKey(this.name, key);
    await this.feed('put', key, data, options?.onProgress);
  }

  async *get(key: string, range?: Range, onProgress?: () => void, signal?: AbortSignal):
  AsyncGenerator<Uint8Array> {
    checkKey(this.name, key);
    if (range === undefined) {
      yield* this.read(['get', key], { onProgress, signal });
      return;
    }
    checkRange(range);
    let left = range.length;
    const args = ['get', key, String(range.offset), String(range.length)];
    for await (const chunk of this.read(args, { onProgress, signal })) {
      left -= chunk.length;
      if (left < 0) {
        throw new TargetError('refused', this.name,
          `${this.spec.command} get ${key}: too much output; it must honour OFFSET and LENGTH`);
      }
      yield chunk;
    }
    if (left === 0) return;
    // A pipeline in a script can fail and still exit with 0. That must not condemn a good copy.
    const isShort = (await this.stat(key)).size < range.offset + range.length;
    throw new TargetError(isShort ? 'missing' : 'down', this.name,
      `${this.spec.command} get ${key}: output ends ${left} bytes early`);
  }

  async stat(key: string): Promise<ObjectStat> {
    checkKey(this.name, key);
    let size: number | undefined;
    for await (const entry of this.list(key)) if (entry.key === key) size = entry.size;
    if (size === undefined) throw new TargetError('missing', this.name, `${key} not found`);
    return { size, state: 'warm' };
  }

  /** Filters here too, so that a simple program may ignore the prefix. */
  async *list(prefix: string): AsyncGenerator<ObjectEntry> {
    checkPrefix(this.name, prefix);
    try {
      for await (const line of lines(this.read(['list', prefix]))) {
        if (line === '') continue;
        const [, key, size] = /^(.*\S)[ \t]+(\d{1,15})$/.exec(line) ?? [];
        if (key === undefined || line.length > LINE_BYTES_MAX) {
          throw new TargetError('refused', this.name, `${this.spec.command} list: expected ` +
            `lines of the form KEY SIZE, not ${JSON.stringify(line.slice(0, 80))}`);
        }
        const relative = key.replace(/^\.\//, '');
        if (isKey(relative) && relative.startsWith(prefix)) {
          yield { key: relative, size: Number(size) };
        }
      }
    } catch (e) {
      unlessMissing(e);
    }
  }

  async delete(key: string): Promise<void> {
    checkKey(this.name, key);
    await this.feed('delete', key, []).catch(unlessMissing);
  }

  /** The program has no cold state: its `get` waits for the medium, or exits with 75. */
  async thaw(key: string): Promise<void> {
    await this.stat(key);
  }

  /** The program cleans up after its own interrupted runs. */
  async *unfinished(): AsyncGenerator<Upload> {
    yield* await Promise.resolve([]);
  }

  abort(): Promise<void> {
    return Promise.resolve();
  }

  /** The order is only an optimisation, so any failure means "unknown". */
  async locate(key: string): Promise<string | null> {
    checkKey(this.name, key);
    const output = await collect(this.read(['locate', key]), LINE_BYTES_MAX).catch(() => null);
    const position = output?.toString().replace(/\p{Cc}+/gu, ' ').trim() ?? '';
    return position === '' ? null : position;
  }

  async locateAll(keys: readonly string[]): Promise<Map<string, string>> {
    const [wanted, positions] = [new Set(keys.filter(isKey)), new Map<string, string>()];
    const input = Buffer.from([...wanted].map((key) => `${key}\n`).join(''));
    for await (const line of lines(this.read(['locate-all'], { input }))) {
      const [, key = '', position = ''] =
        /^(\S+) +(.+)$/.exec(line.replace(/\p{Cc}+/gu, ' ')) ?? [];
      if (wanted.has(key)) positions.set(key, position);
    }
    return positions;
  }

  async features(): Promise<Features> {
    const features = await this.query('features', FEATURES_TIMEOUT_MS, parseFeatures);
    this.announced = features ?? this.announced ?? NO_FEATURES;
    this.hasQueue ||= this.announced.queue > 0;
    return features ?? NO_FEATURES;
  }

  async checkUploaded(key: string): Promise<void> {
    if (!await this.has('absent')) return;
    const absent = await this.absentMedia();
    if (absent.length === 0) return;

    const position = await collect(this.read(['locate', key]), LINE_BYTES_MAX);
    const [medium = ''] = position.toString().trim().split(/\s/);
    if (!absent.includes(medium)) return;
    throw new UnavailableError(this.name, `cartridge ${medium} has left the library without an `
      + `export; insert it, or run 'scoutfs tape export ${medium}' if it is in a safe place`);
  }

  async verifyMedium(key: string): Promise<string> {
    checkKey(this.name, key);
    if (!await this.has('verify')) return '';
    const output = await collect(this.read(['verify', key]), LINE_BYTES_MAX);
    return output.toString().replace(/\p{Cc}+/gu, ' ').trim();
  }

  health(): Promise<TapeHealth | null> {
    return this.query('health', HEALTH_TIMEOUT_MS, (text) => tapeHealthOf(JSON.parse(text)));
  }

  close(): void {
    this.watchdog.close();
    for (const run of this.runs) run.stop();
  }

  private async has(verb: 'absent' | 'verify'): Promise<boolean> {
    return this.spec.sequential === true && (this.announced ?? await this.features())[verb];
  }

  /** One inventory serves all the files of a release. */
  private absentMedia(): Promise<string[]> {
    const nowMs = this.env.clock.monotonicMs();
    if (this.inventory === null || nowMs >= this.inventory.untilMs) {
      const absent = Array.fromAsync(lines(this.read(['absent'])))
        .then((names) => names.filter((name) => name !== ''));
      this.inventory = { untilMs: nowMs + INVENTORY_VALID_MS, absent };
    }
    return this.inventory.absent;
  }

  /** Runs an optional verb. @returns null after any failure */
  private async query<T>(verb: string, timeoutMs: number, parse: (text: string) => T):
  Promise<T | null> {
    try {
      using run = this.start([verb]);
      return parse(String(await new Watchdog(this.name, this.env.clock, timeoutMs)
        .wait(verb, collect(run.output(), LINE_BYTES_MAX))));
    } catch {
      return null;
    }
  }

  private start(args: readonly string[], onProgress?: () => void): Run {
    this.watchdog.checkOpen();
    const what = [this.spec.command, ...args.slice(0, 2)].join(' ').trim();
    try {
      const child = this.env.io.spawn(this.spec.command, args, { SCOUTFS_TARGET: this.name });
      const run = new Run(this.name, what, child, this.watchdog,
        this.spec.sequential === true && READING_VERBS.includes(args[0] ?? ''), this.runs);
      if (this.hasQueue) {
        child.onKeepAlive(() => {
          run.aliveUntilMs = this.env.clock.monotonicMs() + this.spec.timeoutMs;
          onProgress?.();
        });
      }
      return run;
    } catch (e) {
      throw startError(this.name, what, e);
    }
  }

  private async feed(verb: string, key: string, data: Chunks, onProgress?: () => void):
  Promise<void> {
    using run = this.start([verb, key], onProgress);
    run.discardOutput();
    const isComplete = await run.send(data);
    await run.finish(verb === 'put' ? 'down' : 'missing');
    if (!isComplete) throw run.error('down', 'exited before it had read all of its input');
  }

  private async *read(args: readonly string[], { input, onProgress, signal }: ReadOptions = {}):
  AsyncGenerator<Uint8Array> {
    signal?.throwIfAborted();
    using run = this.start(args, onProgress);
    const cancel = (): void => { run.stop(); };
    // A program without a queue may be moving a cartridge itself.
    if (this.hasQueue) signal?.addEventListener('abort', cancel);
    try {
      yield* run.output(input);
    } catch (e) {
      if (this.hasQueue) signal?.throwIfAborted();
      throw e;
    } finally {
      signal?.removeEventListener('abort', cancel);
    }
  }
}

/** Trimmed lines. A line above the limit is delivered in pieces. */
async function* lines(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<string> {
  let rest = '';
  for await (const chunk of chunks) {
    const parts = (rest + Buffer.from(chunk).toString('latin1')).split('\n');
    rest = (parts.at(-1)?.length ?? 0) > LINE_BYTES_MAX ? '' : parts.pop() ?? '';
    for (const line of parts) yield line.trim().slice(0, LINE_BYTES_MAX + 1);
  }
  yield rest.trim();
}
