/**
 * Keeps the mounts below a directory that another mount has renamed.
 *
 * If a LOOKUP finds that a cached name is gone or has another inode, the kernel invalidates the
 * dentry, and detaches the mounts below it in every namespace. So does any error but EINTR and
 * ENOMEM. A lookup of the new name instead moves the dentry with its mounts.
 *
 * So the LOOKUP of the old name waits while a child process looks up the new one. It then fails
 * with EINTR: ENOENT would invalidate the moved dentry, and the old inode would be a stale result.
 *
 * The new path can lead through a name that is itself waiting, as when two directories have swapped
 * names. The dentry then first moves to a temporary name, which exists only in the kernel.
 *
 * Invariants
 *   - while a mount may be below a dentry, a LOOKUP of its name gets the same inode, EINTR or
 *     ENOMEM, unless the mount point has been removed
 *   - a waiting LOOKUP holds no cluster lock. Its caller may hold the kernel's lock of the
 *     directory, which blocks the move, so the wait for the move is limited.
 *
 * Spec: fuse.md 5.15.
 */
import { ROOT_INO } from '../core/constants.js';
import { OPEN_OFFLINE, O_NOATIME } from '../env/arch.js';
import type { Clock } from '../env/clock.js';
import type { KernelRefs } from '../env/fuse/kernel_refs.js';
import { quotedPath } from '../env/os/path_bytes.js';
import { runOrRepeat } from '../fs/context.js';
import type { Call, DirSink, OpSource, VfsOps } from '../fs/vfs.js';
import type { Op } from '../mount/op.js';
import { Wait } from '../mount/op.js';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import { withTimeout } from '../util/async.js';
import { op } from './arguments.js';
import type { Directory, DirectoryNames, Link } from './directory_names.js';
import type { NodeTable } from './nodes.js';
import { FIRST_POS } from './readdir.js';
import { keyOf } from './recent_renames.js';
import type { Request } from './request.js';

const MOVE_WAIT_MS = 1000;
/** EINTR is delayed by up to this long, so that a caller that retries does not spin. */
const THROTTLE_MS = 30;
/** Time without that delay, in which the move can get the lock that such a caller holds. */
const THROTTLE_GAP_MS = 5;
/** Time for a thread that found the dentry before the move to send its LOOKUP. */
const SETTLE_MS = 100;
/** After a failed move, LOOKUPs fail for this long before the next attempt. */
const RETRY_MS = 2000;
const ENTRIES_PER_STEP = 1024;
/** An agent's flags, with which the state directory can be listed too. */
const LIST_FLAGS = O_NOATIME | OPEN_OFFLINE;
const CALL: Call = { uid: 0, gid: 0, pid: 0, suppGid: -1, lend: () => new Uint8Array(0) };

export interface NestedMountParts {
  kernel: Pick<KernelRefs, 'mountPoints' | 'lookUp'>;
  vfs: VfsOps;
  ops: OpSource;
  nodes: NodeTable;
  clock: Clock;
  log(message: string): void;
}

export class NestedMounts {
  /** What the LOOKUPs of an outdated name wait for. It resolves if they may get their result. */
  private readonly checks = new Map<Link, Promise<void>>();
  /** The directories that are moving to a temporary name, by parent inode and that name. */
  private readonly temporary = new Map<string, number>();

  constructor(private readonly names: DirectoryNames, private readonly parts: NestedMountParts) {}

  /** Looks up the request's name into `r.entry`. @throws Wait, EINTR, ENOMEM, the lookup's error */
  lookup(r: Request): void {
    const { vfs, nodes } = this.parts;
    try {
      const moving = this.temporary.size > 0 ? this.movingTo(r) : undefined;
      if (moving === undefined) vfs.lookup(op(r), r, r.nodeid, r.name, r.entry);
      else vfs.byNumber(op(r), r, moving, r.entry);
    } catch (e) {
      throw this.harmless(r, e);
    }

    const link = this.names.drainedLink(r.nodeid, r.name);
    if (link === undefined || link.child.ino === r.entry.ino) return;

    // The lookup has set its bit in the open map. Without a reference, no FORGET clears that.
    if (r.entry.ino !== 0) nodes.settle(nodes.obtain(r.entry.ino));
    op(r).unlockAll();
    const check = this.checks.getOrInsertComputed(link, () => this.check(link));
    throw new Wait(check.catch((e: unknown) => this.throttle(e)));
  }

  private async throttle(error: unknown): Promise<never> {
    const { clock } = this.parts;
    const delayMs = THROTTLE_MS - clock.monotonicMs() % (THROTTLE_MS + THROTTLE_GAP_MS);
    if (delayMs > 0 && asScoutfsError(error).errno === 'EINTR') await clock.sleep(delayMs);
    throw error;
  }

  /** Only for root, because the name can bypass the permissions of a removed parent. */
  private movingTo(r: Request): number | undefined {
    return r.uid === 0 ? this.temporary.get(`${r.nodeid}/${keyOf(r.name)}`) : undefined;
  }

  /** Replaces an error, or that of a wait, if it would detach a mount. */
  private harmless(r: Request, thrown: unknown): unknown {
    const link = this.names.link(r.nodeid, r.name);
    if (link === undefined) return thrown;

    const replace = async (error: unknown): Promise<never> => {
      throw await this.hasMounts(link) ? this.refusal(link, error) : error;
    };
    if (thrown instanceof Wait) return new Wait(thrown.ready.catch(replace), thrown);

    op(r).unlockAll();
    return new Wait(replace(thrown));
  }

  private async check(link: Link): Promise<void> {
    // After an error, the mount tables alone decide.
    const isAtRisk = await this.isAtRisk(link.child).catch(() => this.hasMounts(link));
    if (!isAtRisk) {
      this.names.remove(link);
      this.checks.delete(link);
      return;
    }

    const moving = this.move(link).catch((e: unknown) => this.pause(link, e))
      .then(() => this.checks.delete(link));
    await withTimeout(this.parts.clock, MOVE_WAIT_MS, moving);
    throw errnoError('EINTR');
  }

  /** Also true if the dentry has moved already, because the LOOKUP may have begun before that. */
  private async isAtRisk(directory: Directory): Promise<boolean> {
    // Most removed directories need no look at the mount tables.
    if (directory.children === null && await this.parentOf(directory.ino) === null) return false;

    return await this.firstToMove((link) => link.child === directory) !== null;
  }

  private async move(old: Link): Promise<void> {
    const moved = new Set<number>();
    const displaced: string[] = [];
    for (let ino; (ino = await this.firstToMove((link) => link === old)) !== null;) {
      if (moved.has(ino)) throw errnoError('EBUSY', 'the directory has been renamed again');
      moved.add(ino);

      const path = await this.pathOf(ino);
      const isBlocked = this.names.along(path).some((link) => this.checks.has(link));
      await (isBlocked ? this.moveAside(ino, old.parent.ino) : this.parts.kernel.lookUp(path));
      if (isBlocked) displaced.push(path);
    }

    await this.parts.clock.sleep(SETTLE_MS);
    this.names.remove(old);

    // A temporary name protects its mounts like any outdated one, so a failure is harmless.
    for (const path of displaced) this.parts.kernel.lookUp(path).catch(() => undefined);
  }

  private async moveAside(ino: number, parent: number): Promise<void> {
    const name = `.scoutfs-moving-${ino}`;
    const key = `${parent}/${name}`;
    const path = await this.pathIn(parent, name);
    this.temporary.set(key, ino);
    await this.parts.kernel.lookUp(path).finally(() => this.temporary.delete(key));
  }

  private async pause(link: Link, error: unknown): Promise<void> {
    const refusal = Promise.reject(this.refusal(link, error));
    this.checks.set(link, refusal);
    await refusal.catch(() => this.parts.clock.sleep(RETRY_MS));
  }

  /** Callers repeat a call after EINTR, so a lasting failure needs the other error. */
  private refusal({ parent, name }: Link, cause: unknown): Error {
    this.parts.log(`lookups of ${quotedPath(Buffer.from(name, 'latin1'))} in directory inode ${
      parent.ino} fail with ENOMEM to keep the mounts below it: ${asScoutfsError(cause).message}`);
    return errnoError('ENOMEM');
  }

  /** True if the mount tables cannot be read. */
  private hasMounts(link: Link): Promise<boolean> {
    return this.pathsFrom((each) => each === link).then((paths) => paths.length > 0, () => true);
  }

  /** For each mount whose path has a matching link: the links from there to the mount point. */
  private async pathsFrom(matches: (link: Link) => boolean): Promise<Link[][]> {
    return (await this.parts.kernel.mountPoints())
      .map(({ path, base }) => this.names.along(path, base))
      .filter((links) => links.some(matches)).map((links) => links.slice(links.findIndex(matches)));
  }

  /** A directory may have been removed after a subdirectory with a mount was moved out of it. */
  private async firstToMove(matches: (link: Link) => boolean): Promise<number | null> {
    for (const { child } of new Set((await this.pathsFrom(matches)).flat())) {
      if (await this.parentOf(child.ino) !== null) return child.ino;
    }
    return null;
  }

  /** @throws ENOENT if a rename or removal overlaps */
  private async pathOf(ino: number): Promise<string> {
    const parent = await this.parentOf(ino);
    if (parent === null) throw errnoError('ENOENT');
    return this.pathIn(parent, await this.nameIn(parent, ino));
  }

  private async pathIn(parent: number, name: string): Promise<string> {
    return parent === ROOT_INO ? name : `${await this.pathOf(parent)}/${name}`;
  }

  /** @returns null if the directory has been removed */
  private parentOf(ino: number): Promise<number | null> {
    return this.run((op) => this.parts.vfs.parentOf(op, CALL, ino)).catch((e: unknown) => {
      if (asScoutfsError(e).errno === 'ENOENT') return null;
      throw e;
    });
  }

  private async nameIn(parent: number, ino: number): Promise<string> {
    const found: string[] = [];
    let next = FIRST_POS;
    let room = 0;
    const sink: DirSink = {
      add(entryIno, pos, _type, bytes, off, len) {
        if (entryIno === ino) found.push(keyOf({ bytes, off, len }));
        next = pos + 1;
        return --room > 0;
      },
    };

    while (found.length === 0 && room === 0) {
      room = ENTRIES_PER_STEP;
      await this.parts.clock.sleep(0);
      await this.run((op) => { this.parts.vfs.readdir(op, CALL, parent, LIST_FLAGS, next, sink); });
    }
    if (found[0] === undefined) throw errnoError('ENOENT');
    return found[0];
  }

  private async run<T>(step: (op: Op) => T): Promise<T> {
    const op = this.parts.ops.begin(false);
    try {
      return await runOrRepeat(op, () => step(op));
    } finally {
      this.parts.ops.end(op);
    }
  }
}
