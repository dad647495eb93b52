/**
 * Walks a source tree, and finds the inode that has the same path in the volume.
 *
 * Invariants
 *   - it follows no symlink, and opens only directories
 *   - a directory comes after its entries, and stays open until the caller passes it to `finish`,
 *     unless no `Pair` needs it
 *   - memory depends on the depth of the tree, not on the size of a directory, unless the mount
 *     cannot look up a name by inode number
 */
import { Filesystem } from '../../../api/filesystem.js';
import { hasOtherOwnerOrMode, isInVolume } from '../../../env/os/entry_comparison.js';
import { pathOfFd } from '../../../env/os/tree_calls.js';
import type { Directory } from '../../restore/directory.js';
import { unless } from '../../restore/directory.js';
import type { Context } from '../../store/context.js';
import type { Inode } from '../../volume/volume.js';
import type { Result, SourceEntry } from './outcome.js';
import {
  CHANGED_IN_SOURCE, MISSING, OTHER_TYPE, SAME, sourceError, sourceInVolume, unreadable,
} from './outcome.js';

/** A lookup costs more than the rest of a small file, so a listing gets this much memory. */
const LISTING_BYTES_MAX = 8 << 20;
/** An estimate of the memory for an entry of a listing, without its name. */
const ENTRY_BYTES = 80;
const SLASH = Buffer.from('/');
const TOP = Buffer.from('.');

/** An entry that both sides have, and that is no directory in the source. */
export interface Pair {
  path: Buffer;
  ino: bigint;
  parent: Directory;
  /** In latin1. */
  name: string;
}

export type Step = Pair | SourceEntry & { finished?: Directory };

/** The first entries of a directory of the volume, by their names in latin1. */
interface Listing {
  inos: Map<string, bigint>;
  isComplete: boolean;
}

export class SourceWalk implements AsyncDisposable {
  /** What the walk opens or lists. Null while the caller has a page. */
  currentPath: Buffer | null = null;
  private readonly open = new Set<Directory>();
  /** The open directories that are the parent of a pair. */
  private readonly parents = new Set<Directory>();
  private readonly page: Step[] = [];
  /** The device numbers of the file systems that are known not to be the volume. */
  private readonly otherDevs = new Set<bigint>();

  constructor(private readonly ctx: Context, private readonly volumeDev: bigint) {}

  /** Takes over `source`. */
  async *pages(source: Directory, ino: bigint): AsyncGenerator<Step[]> {
    this.currentPath = TOP;
    yield* this.directory(source, ino, TOP);
    yield this.takePage();
  }

  async finish(source: Directory): Promise<void> {
    this.open.delete(source);
    await source[Symbol.asyncDispose]();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const source of this.open) await this.finish(source);
  }

  private takePage(): Step[] {
    this.currentPath = null;
    return this.page.splice(0);
  }

  /** Another mount of the volume has its own device number, but the same fsid. */
  private async checkFsid(path: Buffer, { file }: Directory, dev: bigint): Promise<void> {
    if (this.otherDevs.has(dev)) return;

    await using fs = await Filesystem.open(pathOfFd(file.fd)).catch(sourceError);
    // Only scoutfs has this ioctl.
    const stat = await fs.stat().catch(() => null);
    if (stat?.fsid === (await this.ctx.volume.stat()).fsid) throw sourceInVolume(path);
    this.otherDevs.add(dev);
  }

  private async *directory(source: Directory, ino: bigint, path: Buffer): AsyncGenerator<Step[]> {
    this.open.add(source);
    let result: Result;
    try {
      result = yield* this.entries(source, ino, path);
    } catch (e) {
      result = unreadable(e);
    }

    const isParent = this.parents.delete(source);
    if (!isParent) await this.finish(source);
    this.page.push({ path, ino, ...result, ...isParent && { finished: source } });
  }

  private async *entries(source: Directory, ino: bigint, path: Buffer):
  AsyncGenerator<Step[], Result> {
    await using own = await this.ctx.volume.open(ino);
    if (own === null) return MISSING;
    if (own.posix.type !== 'directory') return OTHER_TYPE;

    const before = await source.file.inode().catch(sourceError);
    // A file that is compared with itself would be staged, and erasing the source would delete it.
    const { ctimeNs } = own.posix;
    if (isInVolume(before, { dev: this.volumeDev, ino, ctimeNs })) throw sourceInVolume(path);
    await this.checkFsid(path, source, before.dev);

    const lookUp = this.lookUpIn(own);
    for await (const { name, type } of this.listing(source, path)) {
      if (this.page.length >= this.ctx.tuning.callInodes) yield this.takePage();

      const below = path === TOP ? name : Buffer.concat([path, SLASH, name]);
      this.currentPath = below;
      const child = await lookUp(name);
      if (child === null) {
        this.page.push({ path: below, ino: 0n, ...MISSING });
        continue;
      }

      const opened = type === 'directory' || type === 'unknown' ? await enter(source, name) : null;
      if (opened === null) {
        this.parents.add(source);
        this.page.push({ path: below, ino: child, parent: source, name: name.toString('latin1') });
      } else if ('outcome' in opened) {
        this.page.push({ path: below, ino: child, ...opened });
      } else {
        yield* this.directory(opened, child, below);
      }
    }

    // A listing can skip an entry that is renamed meanwhile.
    const after = await source.file.inode().catch(sourceError);
    if (after.ctimeNs !== before.ctimeNs) return CHANGED_IN_SOURCE;
    return { ...SAME, hasOtherOwnerOrMode: hasOtherOwnerOrMode(after, own.posix) };
  }

  private async *listing({ file }: Directory, path: Buffer):
  AsyncGenerator<{ name: Buffer; type: string }> {
    try {
      for await (const entry of file.entries()) {
        yield entry;
        this.currentPath = path;
      }
    } catch (e) {
      sourceError(e);
    }
  }

  private lookUpIn(dir: Inode): (name: Buffer) => Promise<bigint | null> {
    let listed: Listing | undefined;
    return async (name) => {
      listed ??= await listNames(dir, LISTING_BYTES_MAX);
      const key = name.toString('latin1');
      if (!listed.isComplete && !listed.inos.has(key)) {
        const found = await this.ctx.volume.lookUp?.(dir.ino, name);
        if (found !== undefined) return found;
        listed = await listNames(dir, Infinity);
      }
      return listed.inos.get(key) ?? null;
    };
  }
}

async function listNames(dir: Inode, bytesMax: number): Promise<Listing> {
  const inos = new Map<string, bigint>();
  let bytes = 0;
  for await (const { name, ino } of dir.entries()) {
    bytes += name.length + ENTRY_BYTES;
    if (bytes > bytesMax) return { inos, isComplete: false };
    inos.set(name.toString('latin1'), ino);
  }
  return { inos, isComplete: true };
}

/** @returns null if the entry is no directory */
function enter(parent: Directory, name: Buffer): Promise<Directory | Result | null> {
  return unless(parent.openDirectory(name), 'ENOTDIR', 'ELOOP', 'ENOENT')
    .catch(sourceError).catch(unreadable);
}
