/**
 * The sharing workload: processes on all mounts keep the same few files open.
 *
 * On each mount, one process extends and truncates files (size_oracle.ts), and one changes a mapped
 * page under file locks (mapped_oracle.ts). A file is at times open on one mount only, and is at
 * times replaced, so that the mounts skip work that they must do a moment later.
 *
 * Random faults seldom hit a push or an unlock. So after them, mounts are killed at those moments.
 */
import { POS_MAX } from '../../host/core/bytepos.js';
import { ROOT_INO } from '../../host/core/constants.js';
import type { Call } from '../../host/fs/vfs.js';
import { SET_SIZE } from '../../host/fs/vfs.js';
import { newAttr, newSetAttr } from '../../host/fuse/protocol.js';
import type { FileLockClient } from '../../host/mount/file_locks.js';
import type { Op } from '../../host/mount/op.js';
import { MODE_WRITE } from '../../host/mount/op.js';
import type { FileLock } from '../../host/net/file_lock_messages.js';
import { FileLockMode } from '../../host/net/file_lock_messages.js';
import { asScoutfsError, assert } from '../../host/observe/errors.js';
import type { SimMount } from '../lib/simmount.js';
import type { Cluster, Member } from './cluster.js';
import type { MappedChecks, Section } from './mapped_oracle.js';
import { MappedOracle } from './mapped_oracle.js';
import { MappedPages } from './mapped_pages.js';
import type { ModelMount } from './model.js';
import { BLOCK_BYTES } from './model.js';
import type { Handle, SizeChecks } from './size_oracle.js';
import { SizeOracle, isInUse } from './size_oracle.js';

/** How often a process opens a file at most. */
const OPENS = 5;
const FILES = 2;
/** Above the owners of file_locks.ts. */
const FIRST_OWNER = 1_000_000;
const RESIZES = ['write', 'append', 'fallocate', 'grow', 'shrink', 'shrink'] as const;
/** Who is killed, and when. */
const CRASHES = [
  'leader at push', 'writer at push', 'receiver at push', 'holder at store', 'holder at unlock',
] as const;

type Crash = (typeof CRASHES)[number];
type Resize = (typeof RESIZES)[number];

export const SHARING_FAULTS = CRASHES.map((crash) => `crash of ${crash}`);

export interface SharingChecks extends SizeChecks, MappedChecks {}

export function noSharingChecks(): SharingChecks {
  return {
    sizesPushed: 0, sizesAfterTruncate: 0, pagesAtUnlock: 0, pagesAtOpen: 0, deadLocksTested: 0,
  };
}

interface Process {
  readonly mount: SimMount;
  readonly life: ModelMount;
  readonly cache: MappedPages;
  readonly nr: number;
}

export class Sharers {
  private readonly sizes: SizeOracle;
  private readonly mapped: MappedOracle;
  private readonly caches = new Map<SimMount, MappedPages>();
  private nextOwner = FIRST_OWNER;
  /** The crash that waits for its moment. Processes stop early when it has happened. */
  private armed: Crash | 'done' | null = null;

  /** @param mustCommit only a commit makes a change durable */
  constructor(private readonly cluster: Cluster, checks: SharingChecks, mustCommit: boolean) {
    const { world, model } = cluster;
    // Only a mount that cannot lead. An older leader would void the rules for all mounts.
    const isOlder = (m: Member): boolean => m.slotNr === null && world.seed % 2 === 0;
    this.sizes = new SizeOracle({
      below: world.below, checks, violated: (what) => { model.violated(what); },
      isOlderRelease: (rid) =>
        cluster.members.some((m) => isOlder(m) && m.nr === world.processOf(rid)?.host.nr),
    });
    this.mapped = new MappedOracle(model, checks, mustCommit);
  }

  end(): void {
    this.sizes.end();
  }

  /** Starts the processes of a mount, whose earlier ones must have ended. */
  start(m: Member): void {
    const { mount, life } = m;
    if (mount === null || life === null) return;

    const cache = this.caches.getOrInsertComputed(mount, () => {
      this.sizes.watch(mount);
      return new MappedPages(mount, life);
    });
    for (const kind of ['sized', 'mapped'] as const) {
      const p = { mount, life, cache, nr: this.nextOwner++ };
      void this.run(m, p, kind).then(this.cluster.use(mount, `a ${kind} file`));
    }
  }

  /** Works without other faults in one round for each kind of crash. */
  async crashes(): Promise<void> {
    const { cluster, cluster: { members, model } } = this;
    for (const crash of CRASHES) {
      if (model.violations.length > 0) break;
      this.armed = crash;
      for (const m of members) this.start(m);
      await cluster.allReturned();
    }
    this.armed = null;
  }

  private crash(crash: Crash, victim: SimMount | null | undefined): void {
    const { cluster, cluster: { world } } = this;
    const m = cluster.members.find(({ mount }) => mount === victim);
    if (this.armed !== crash || m === undefined || world.below(3) === 0) return;

    this.armed = 'done';
    // The round must not end before the crash, which ends this use.
    m.doing.set(this, 'a crash');
    world.clock.after(world.below(4) ** 2 / 4, () => {
      world.fault(`crash of ${crash}`, m.name);
      m.left = 0;
      cluster.kill(m, world.below(2) === 0);
    });
  }

  private async run(m: Member, p: Process, kind: 'sized' | 'mapped'): Promise<void> {
    const { below } = this.cluster.world;
    for (let i = 0; i < OPENS && !m.leaving && (i === 0 || this.armed !== 'done'); i++) {
      await this.pause(p, this.armed === null ? 2500 : 500);
      const name = `${kind}${below(FILES)}`;
      await this.withFile(p, name, (h) => kind === 'sized' ? this.resizeOften(p, h)
        : this.lockOften(p, h)).catch((e: unknown) => {
        // The observer judges the errors of calls.
        this.note(p, `${name}: ${asScoutfsError(e).message}`);
      });
    }
  }

  private async withFile(p: Process, name: string, use: (h: Handle) => Promise<void>):
  Promise<void> {
    const { kernel } = p.mount;
    const found = await kernel.lookup(ROOT_INO, name);
    const { ino } = found ?? await kernel.create(ROOT_INO, name);
    using cleanup = new DisposableStack();
    cleanup.defer(() => { kernel.forget(ino); });

    if (found !== null) await kernel.open(ino);
    const handle = this.sizes.opened(p.mount, ino);
    this.note(p, `opens ${name}, inode ${ino}`);
    cleanup.defer(() => {
      this.note(p, `closes inode ${ino}`);
      this.sizes.closed(handle);
      kernel.release(ino);
    });

    await use(handle);
    if (this.cluster.world.below(5) === 0) await kernel.unlink(ROOT_INO, name);
  }

  private async resizeOften(p: Process, h: Handle): Promise<void> {
    const { below } = this.cluster.world;
    for (let left = 1 + below(6); left > 0; left--) {
      await this.resize(p, h, RESIZES[below(RESIZES.length)] ?? 'write', 1 + below(BLOCK_BYTES));
      await this.pause(p, 1000);
    }
  }

  private async resize(p: Process, h: Handle, how: Resize, lenBytes: number): Promise<void> {
    const { cluster, sizes } = this;
    const others = sizes.othersOf(h);
    const returned = await p.mount.kernel.run(async (op, call) => {
      op.lockInode(h.ino, MODE_WRITE);
      const from = cluster.model.get(h.ino)?.data.length ?? 0;
      const to = how === 'shrink' ? Math.floor(from / 3) : from + lenBytes;
      const done = setSize(h, op, call, how, from, to);
      const check = sizes.resized(h, others, from, to);
      this.note(p, `${how} of inode ${h.ino} from ${from} to ${to}`);

      if (to > from) this.crashAtPush(p.mount, others);
      await done;
      return check;
    });
    if (!p.life.dead) returned();
  }

  private crashAtPush(writer: SimMount, others: readonly Handle[]): void {
    const leader = this.cluster.leader?.mount;
    const receiver = others.find((h) => isInUse(h) && h.mount !== leader)?.mount;
    if (receiver === undefined) return;

    if (leader !== writer) this.crash('leader at push', leader);
    this.crash('writer at push', writer);
    this.crash('receiver at push', receiver);
  }

  private async lockOften(p: Process, h: Handle): Promise<void> {
    const { below } = this.cluster.world;
    const { kernel } = p.mount;
    const lock: FileLock = {
      ino: h.ino, isFlock: h.ino % 2 === 0, owner: BigInt(p.nr), mode: FileLockMode.exclusive,
      pid: p.nr, uid: 0, start: 0n, end: POS_MAX,
    };
    const gone = this.mapped.opened(h);
    const holder = await kernel.gate.call(() => locksOf(p).test(lock));
    this.mapped.tested(h, gone, holder?.owner);
    if ((await kernel.getattr(h.ino)).size === 0) await this.resize(p, h, 'append', BLOCK_BYTES);

    for (let left = 1 + below(3); left > 0; left--) {
      await setLock(p, lock);
      const section: Section =
        { ...p, handle: h, owner: lock.owner, stored: new Set(), others: null };
      this.mapped.granted(section);
      this.note(p, `locks inode ${h.ino}`);
      await this.store(p, section).finally(() => this.unlock(p, section, lock));
      await this.pause(p, 1000);
    }
    await p.cache.clean(h.ino);
  }

  private async store(p: Process, { handle: { ino }, stored }: Section): Promise<void> {
    const { below } = this.cluster.world;
    for (let left = 1 + below(2); left > 0; left--) {
      stored.add(await p.cache.store(ino, 48 + below(10)));
      if (p.mount !== this.cluster.leader?.mount) this.crash('holder at store', p.mount);
      if (below(3) === 0) await p.cache.clean(ino);
      await this.pause(p, 300);
    }
  }

  /** By F_UNLCK, by a downgrade, or by closing another descriptor. */
  private async unlock(p: Process, section: Section, lock: FileLock): Promise<void> {
    const { ino, isFlock, owner } = lock;
    const way = this.cluster.world.below(4);
    section.others = this.sizes.othersOf(section.handle);
    if (way < 2) {
      await p.mount.kernel.gate.call(
        () => isFlock ? locksOf(p).released(ino, p.nr) : locksOf(p).closed(ino, owner));
    } else {
      await setLock(p, { ...lock, mode: way === 2 ? FileLockMode.none : FileLockMode.shared });
    }

    this.note(p, `has unlocked inode ${ino}`);
    this.mapped.released(section);
    if (section.others.some(isInUse)) this.crash('holder at unlock', p.mount);
    if (way === 3) await setLock(p, { ...lock, mode: FileLockMode.none });
  }

  /** Mostly short, so that calls of different mounts overlap. */
  private pause({ mount }: Process, maxMs: number): Promise<void> {
    const { below } = this.cluster.world;
    return mount.process.env.clock.sleep(below(below(2) === 0 ? maxMs : 20));
  }

  private note({ life }: Process, text: string): void {
    this.cluster.world.note(`${life.name} ${text}`);
  }
}

/** @throws Wait */
function setSize({ mount: { client: { fs } }, ino }: Handle, op: Op, call: Call, how: Resize,
  from: number, to: number): unknown {
  if (how === 'fallocate') return fs.fallocate(op, call, ino, 0, 0, from, to - from);
  if (how === 'grow' || how === 'shrink') {
    return fs.setattr(op, call, ino, { ...newSetAttr(), valid: SET_SIZE, size: to },
      { attr: newAttr(), attrCacheable: false });
  }

  const offset = how === 'append' ? 0 : from;
  return fs.write(op, call, ino, {
    fh: 0, offset, data: new Uint8Array(to - from).fill(97 + to % 26), slot: null,
    append: how === 'append', direct: false, cached: false, killSuidgid: false, writtenAt: offset,
  });
}

function locksOf({ mount: { client: { fileLocks } } }: Process): FileLockClient {
  assert(fileLocks !== null, 'the mount has file locks');
  return fileLocks;
}

function setLock(p: Process, lock: FileLock): Promise<void> {
  const { gate } = p.mount.kernel;
  const caller = { signalled: false, onSignal: null };
  const waits = lock.mode === FileLockMode.exclusive;
  const set = (): Promise<void> => locksOf(p).set(lock, p.nr, waits, caller);
  return waits ? gate.waitForLock(caller, set) : gate.call(set);
}
