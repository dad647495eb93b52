/**
 * An `Inode` that works with batch calls only (`inode_batch.ts`). Its reads answer from one
 * description, as if they had all happened at that instant.
 *
 * Invariants
 *   - a change succeeds only if the inode is still as described; the next read describes it again.
 *     A merge (`keeper/merge.ts`) can go unnoticed; it leaves a record of the same bytes.
 *   - whatever batch calls cannot do or refuse sets `needsOpen` and throws, and so does every later
 *     change. The task is then repeated from its start, so no decision outlives a wait for a slot.
 */
import { errnoError } from '../../observe/errors.js';
import type {
  DirEntry, Expected, Extent, Inode, InodeStat, InodeState, Link, PosixStat, Volume, XattrChange,
} from './volume.js';
import { ROOT_INO } from './volume.js';

const SLASH = Buffer.from('/');

export interface Described {
  state: InodeState;
  /** The path of a directory, read after `state`; undefined if it was deleted. */
  directoryPath: (ino: bigint) => Promise<Buffer | undefined>;
}

export interface SnapshotSource {
  describe(ino: bigint, withData: boolean): Promise<Described | null>;
  record(change: XattrChange): Promise<boolean>;
  release(expected: Expected): Promise<boolean>;
}

export function namesOf({ xattrs }: InodeState, hidden: boolean): string[] {
  const names: string[] = [];
  for (const [name, xattr] of xattrs) if (xattr.hidden === hidden) names.push(name);
  return names;
}

export class InodeSnapshot implements Inode {
  readonly posix: PosixStat;
  needsOpen = false;
  private described: Promise<Described>;
  private isOutdated = false;

  constructor(private readonly source: SnapshotSource, readonly ino: bigint, first: Described,
    private readonly withData: boolean) {
    this.posix = first.state.posix;
    this.described = Promise.resolve(first);
  }

  async stat(): Promise<InodeStat> {
    return (await this.current()).state.stat;
  }

  async xattrNames(): Promise<string[]> {
    return namesOf((await this.current()).state, false);
  }

  async hiddenXattrNames(): Promise<string[]> {
    return namesOf((await this.current()).state, true);
  }

  async *eachHiddenXattrName(): AsyncGenerator<string> {
    yield* await this.hiddenXattrNames();
  }

  async getXattr(name: string): Promise<Buffer | null> {
    return (await this.current()).state.xattrs.get(name)?.value ?? null;
  }

  async setXattr(name: string, value: Uint8Array, only?: 'create' | 'replace'): Promise<boolean> {
    const { state } = await this.current();
    if (only !== undefined && state.xattrs.has(name) === (only === 'create')) return false;
    const set = [{ name, value, create: only === 'create' }];
    await this.change(state, (expected) => this.source.record({ set, ...expected }));
    return true;
  }

  async removeXattr(name: string): Promise<boolean> {
    const { state } = await this.current();
    if (!state.xattrs.has(name)) return false;
    await this.change(state, (expected) => this.source.record({ remove: [name], ...expected }));
    return true;
  }

  /** Sets and removes xattrs in one transaction. @returns false if there was nothing to do */
  async changeXattrs(values: ReadonlyMap<string, Uint8Array>, unwanted: readonly string[]):
  Promise<boolean> {
    const { state } = await this.current();
    const set = [...values].map(([name, value]) => ({ name, value, create: false }));
    const remove = unwanted.filter((name) => state.xattrs.has(name));
    if (set.length + remove.length === 0) return false;
    await this.change(state, (expected) => this.source.record({ set, remove, ...expected }));
    return true;
  }

  /** See `InodeState.preallocBlocks`. */
  async preallocBlocks(): Promise<number> {
    return (await this.current()).state.preallocBlocks ?? this.refuse();
  }

  async read(offset: number, length: number): Promise<Uint8Array> {
    return (await this.current()).state.data?.subarray(offset, offset + length) ?? this.refuse();
  }

  async release(offset: number, length: number, version: bigint): Promise<void> {
    const { state } = await this.current();
    if (offset > 0 || length < state.stat.size || version !== state.stat.dataVersion) this.refuse();
    await this.change(state, (expected) => this.source.release(expected));
  }

  async readlink(): Promise<Buffer> {
    return (await this.current()).state.target ?? this.refuse();
  }

  async links(): Promise<Link[]> {
    return (await this.current()).state.links;
  }

  async paths(max: number): Promise<Buffer[]> {
    const { state, directoryPath } = await this.current();
    const paths: Buffer[] = [];
    for (const { dirIno, name } of state.links.slice(0, max)) {
      paths.push(Buffer.concat(dirIno === ROOT_INO ? [name]
        : [await directoryPath(dirIno) ?? this.refuse(), SLASH, name]));
    }
    return paths;
  }

  readInto(): Promise<number> { return this.refused(); }
  touch(): Promise<void> { return this.refused(); }
  sync(): Promise<void> { return this.refused(); }
  dropCache(): Promise<void> { return this.refused(); }
  extents(): Promise<Extent[]> { return this.refused(); }
  punch(): Promise<void> { return this.refused(); }
  stage(): Promise<void> { return this.refused(); }
  entries(): AsyncIterable<DirEntry> { return this.refuse(); }
  [Symbol.asyncDispose](): Promise<void> { return Promise.resolve(); }

  private current(): Promise<Described> {
    if (this.isOutdated) {
      this.isOutdated = false;
      this.described = this.source.describe(this.ino, this.withData)
        .then((found) => found ?? this.refuse());
    }
    return this.described;
  }

  private async change({ stat: { dataVersion, metaSeq }, posix: { ctimeNs } }: InodeState,
    call: (expected: Expected) => Promise<boolean>): Promise<void> {
    if (this.needsOpen || !await call({ ino: this.ino, dataVersion, metaSeq, ctimeNs })) {
      this.refuse();
    }
    this.isOutdated = true;
  }

  private refuse(): never {
    this.needsOpen = true;
    throw errnoError('ESTALE', `inode ${this.ino} has to be opened`);
  }

  private refused(): Promise<never> {
    return Promise.resolve().then(() => this.refuse());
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
