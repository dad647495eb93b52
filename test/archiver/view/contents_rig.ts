/** Reads files through `Contents` under a simulated clock, as the view's server does. */
import type { Test } from 'tap';
import { ROOT_INO } from '../../../host/archiver/catalogue/line.js';
import type { RecoveryEffects } from '../../../host/archiver/restore/recovery.js';
import { Recovery } from '../../../host/archiver/restore/recovery.js';
import type { OpenFile } from '../../../host/archiver/view/contents.js';
import { Contents } from '../../../host/archiver/view/contents.js';
import { History } from '../../../host/archiver/view/history.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import { SimClock } from '../../lib/simclock.js';
import { memoryScratch } from '../catalogue/oracle.js';
import type { MemoryTarget } from '../memory_target.js';
import type { Archive, Options } from '../restore/archive.js';
import type { Scene } from '../scene.js';

const READ_BYTES = 128 << 10;

export class Reader {
  contents: Contents;

  private constructor(readonly clock: SimClock, readonly history: History) {
    this.contents = new Contents(history);
  }

  static async start(t: Test, clock: SimClock, recovery: Promise<Recovery>): Promise<Reader> {
    const history = await clock.until(recovery.then((opened) => History.open(opened)));
    t.teardown(() => history[Symbol.asyncDispose]());
    return new Reader(clock, history);
  }

  static ofArchive(t: Test, a: Archive, o: Options = {}): Promise<Reader> {
    const clock = new SimClock();
    return Reader.start(t, clock,
      a.open({ failsOverEarly: true, ...o, effects: { clock, ...o.effects } }));
  }

  static async ofScene(t: Test, s: Scene): Promise<Reader> {
    const policy = await s.with(async (ctx) => ctx.policy);
    const effects = { ...s.effects(), scratch: memoryScratch, err: () => undefined };
    return Reader.start(t, s.clock, Recovery.open(effects, policy, null, { failsOverEarly: true }));
  }

  /** Starts again with an empty cache of this size. */
  limitCache(bytes: number): void {
    this.contents = new Contents(this.history, bytes);
  }

  /** Leaves the clock to the caller. */
  async opening(path: string, atMs?: number): Promise<OpenFile> {
    const { listing } = this.history;
    const tree = await listing.tree(await listing.select(atMs));
    let line = await tree.line(ROOT_INO);
    for (const name of path.split('/')) line &&= await tree.lookup(line.ino, Buffer.from(name));
    if (line === null) throw new Error(`the tree lacks ${path}`);
    return this.contents.open(tree, line);
  }

  async readingAll(file: OpenFile, readBytes = READ_BYTES): Promise<Buffer> {
    const chunks: Buffer[] = [];
    for (let offset = 0; chunks.at(-1)?.length !== 0; offset += readBytes) {
      chunks.push(await this.contents.read(file, offset, readBytes));
    }
    return Buffer.concat(chunks);
  }

  open(path: string, atMs?: number): Promise<OpenFile> {
    return this.clock.until(this.opening(path, atMs));
  }

  read(file: OpenFile, offset: number | bigint, length: number): Promise<Buffer> {
    return this.clock.until(this.contents.read(file, offset, length));
  }

  readAll(file: OpenFile, readBytes?: number): Promise<Buffer> {
    return this.clock.until(this.readingAll(file, readBytes));
  }

  async bytes(path: string, atMs?: number): Promise<Buffer> {
    return this.readAll(await this.open(path, atMs));
  }

  /** The text of a file, or else `open ERRNO: REASON` or `read ERRNO: REASON`. */
  async cat(path: string, atMs?: number): Promise<string> {
    let step = 'open';
    try {
      const file = await this.open(path, atMs);
      step = 'read';
      return (await this.readAll(file)).toString();
    } catch (e) {
      const { errno, message } = asScoutfsError(e);
      return `${step} ${errno}: ${message}`;
    }
  }
}

/** The counting targets take turns of the event loop, during which a simulated clock runs on. */
export const uncounted = (a: Archive): Pick<RecoveryEffects, 'openTarget'> =>
  ({ openTarget: ({ name }) => (name === 'near' ? a.near : a.far) });

/** Counts the requests for containers from now on. */
export function watch(target: MemoryTarget): { ops: string[]; gets: number; bytes: number } {
  const seen = { ops: [] as string[], gets: 0, bytes: 0 };
  target.onStep = ({ op, key, phase }) => {
    if (phase === 'begin' && key.startsWith('c/')) seen.ops.push(op);
  };

  const get = target.get.bind(target);
  target.get = (key, range) => {
    if (key.startsWith('c/')) {
      seen.gets++;
      seen.bytes += range?.length ?? Infinity;
    }
    return get(key, range);
  };
  return seen;
}

/** No two blocks of it are equal. */
export function numbered(length: number): Buffer {
  return Buffer.from(Uint32Array.from({ length: Math.ceil(length / 4) }, (_, i) => i + 1).buffer,
    0, length);
}
