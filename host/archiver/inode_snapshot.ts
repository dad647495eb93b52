/**
 * An `Inode` that answers from one description by a batch call (`inode_batch.ts`). To its user it
 * is an open inode whose reads all happened at one instant, followed by a pause.
 *
 * Invariants
 *   - after a change or a single call, the next read describes the inode again, so no answer is
 *     older than an earlier one
 *   - what a batch call refuses is done with the single call
 *
 * `removeXattr` returns whether the last description had the xattr, so it cannot decide a race.
 */
import { errnoError } from '../observe/errors.js';
import type {
  DirEntry, Expected, Extent, Inode, InodeStat, InodeState, Link, PosixStat, Volume, XattrChange,
} from './volume.js';
import { ROOT_INO } from './volume.js';

const SLASH = Buffer.from('/');

export interface Described {
  state: InodeState;
  /** The paths of directories, which are read after `state`. */
  directories: Map<bigint, Promise<Buffer[]>>;
}

export interface SnapshotSource {
  readonly volume: Volume;
  describe(ino: bigint, withData: boolean): Promise<Described | null>;
  record(change: XattrChange): Promise<boolean>;
  release(expected: Expected): Promise<boolean>;
  single<T>(task: () => Promise<T>): Promise<T>;
}

function namesOf({ xattrs }: InodeState, hidden: boolean): string[] {
  const names: string[] = [];
  for (const [name, xattr] of xattrs) if (xattr.hidden === hidden) names.push(name);
  return names;
}

export class InodeSnapshot implements Inode {
  readonly posix: PosixStat;
  private isOutdated = false;
  private opened: Promise<Inode | null> | null = null;

  constructor(private readonly source: SnapshotSource, readonly ino: bigint,
    private last: Described, private readonly withData: boolean) {
    this.posix = last.state.posix;
  }

  async stat(): Promise<InodeStat> {
    return (await this.current())?.stat ?? await this.call((file) => file.stat());
  }

  async xattrNames(): Promise<string[]> {
    const state = await this.current();
    return state === null ? await this.call((file) => file.xattrNames()) : namesOf(state, false);
  }

  async hiddenXattrNames(): Promise<string[]> {
    const state = await this.current();
    return state === null ? await this.call((f) => f.hiddenXattrNames()) : namesOf(state, true);
  }

  async *eachHiddenXattrName(): AsyncGenerator<string> {
    yield* await this.hiddenXattrNames();
  }

  async getXattr(name: string): Promise<Buffer | null> {
    const state = await this.current();
    return state === null ? await this.call((file) => file.getXattr(name))
      : state.xattrs.get(name)?.value ?? null;
  }

  async setXattr(name: string, value: Uint8Array, only?: 'create' | 'replace'): Promise<boolean> {
    const set = [{ name, value, create: only === 'create' }];
    return (only !== 'replace' && await this.change({ set })) ||
      await this.call((file) => file.setXattr(name, value, only));
  }

  async removeXattr(name: string): Promise<boolean> {
    return await this.change({ remove: [name] }) ? this.last.state.xattrs.has(name)
      : await this.call((file) => file.removeXattr(name));
  }

  async read(offset: number, length: number): Promise<Uint8Array> {
    return (await this.current())?.data?.subarray(offset, offset + length) ??
      await this.call((file) => file.read(offset, length));
  }

  async release(offset: number, length: number, dataVersion: bigint): Promise<void> {
    const { size, metaSeq } = this.last.state.stat;
    const isDone = offset === 0 && length >= size &&
      await this.source.release({ ino: this.ino, dataVersion, metaSeq });
    this.isOutdated = true;
    if (!isDone) await this.call((file) => file.release(offset, length, dataVersion));
  }

  async readlink(): Promise<Buffer> {
    return this.last.state.target ?? await this.call((file) => file.readlink());
  }

  async links(): Promise<Link[]> {
    const { source } = this;
    return (await this.current())?.links ??
      await source.single(() => source.volume.links(this.ino));
  }

  async paths(max?: number): Promise<Buffer[]> {
    const { source, source: { volume } } = this;
    const state = await this.current();
    if (state === null) return await source.single(() => volume.paths(this.ino, max));
    const { directories } = this.last;
    const paths: Buffer[] = [];
    for (const { dirIno, name } of state.links.slice(0, max)) {
      if (dirIno === ROOT_INO) {
        paths.push(Buffer.from(name));
        continue;
      }
      const reading = directories.get(dirIno) ?? source.single(() => volume.paths(dirIno, 1));
      directories.set(dirIno, reading);
      const [directory] = await reading;
      // The file has left a directory that was deleted since.
      if (directory === undefined) return await source.single(() => volume.paths(this.ino, max));
      paths.push(Buffer.concat([directory, SLASH, name]));
    }
    return paths;
  }

  touch(): Promise<void> { return this.call((file) => file.touch()); }
  sync(): Promise<void> { return this.call((file) => file.sync()); }
  dropCache(): Promise<void> { return this.call((file) => file.dropCache()); }
  extents(): Promise<Extent[]> { return this.call((file) => file.extents()); }

  stage(bytes: Uint8Array, offset: number, version: bigint): Promise<void> {
    return this.call((file) => file.stage(bytes, offset, version));
  }

  async *entries(from?: bigint): AsyncGenerator<DirEntry> {
    yield* await this.call((dir) => Promise.resolve(dir.entries(from)));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    if (this.opened !== null) await (await this.opened.catch(() => null))?.[Symbol.asyncDispose]();
  }

  /** @returns null if the batch call refuses the inode by now */
  private current(): InodeState | Promise<InodeState | null> {
    if (!this.isOutdated) return this.last.state;
    return this.source.describe(this.ino, this.withData).then((found) => {
      if (found !== null) [this.last, this.isOutdated] = [found, false];
      return found?.state ?? null;
    });
  }

  private async change(change: Pick<XattrChange, 'set' | 'remove'>): Promise<boolean> {
    const { dataVersion } = this.last.state.stat;
    try {
      return await this.source.record({ ino: this.ino, dataVersion, ...change });
    } finally {
      this.isOutdated = true;
    }
  }

  private call<T>(use: (file: Inode) => Promise<T>): Promise<T> {
    return this.source.single(async () => {
      const file = await (this.opened ??= this.source.volume.open(this.ino));
      if (file === null) throw errnoError('ESTALE', `inode ${this.ino} was deleted`);
      return await use(file);
    }).finally(() => { this.isOutdated = true; });
  }
}

/** `Volume.links` of an open inode, which a snapshot answers without a call. */
export function linksOf(volume: Volume, file: Inode): Promise<Link[]> {
  return file instanceof InodeSnapshot ? file.links() : volume.links(file.ino);
}

/** Likewise `Volume.paths`. */
export function pathsOf(volume: Volume, file: Inode, max: number): Promise<Buffer[]> {
  return file instanceof InodeSnapshot ? file.paths(max) : volume.paths(file.ino, max);
}
